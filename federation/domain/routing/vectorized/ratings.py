"""Columns of what does not depend on the class of a task: how regions keep, how wide their way is.

All candidate sets share them, so that a set of a new class asks for no region by its name.
"""

import numpy as np

from federation.domain.routing.duration import bandwidth_of
from federation.domain.routing.facts import Facts
from federation.domain.routing.history import FRESH_MS
from federation.domain.routing.loss import NEAR, lost
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.vectorized.columns import Columns
from federation.domain.routing.weights import Floats
from intertie.model.spec import Kind

_NOTHING: Floats = np.zeros((4, 0))


class Ratings:
    """See the module's text."""

    def __init__(self, columns: Columns) -> None:
        self._columns = columns
        self._known: dict[Kind, tuple[Floats, int, int]] = {}
        self._lost: dict[tuple[Kind, int, int], Floats | None] = {}
        self._bandwidth: Floats = np.zeros(0)
        self._of_latencies: object = None

    def success(self, kind: Kind, facts: Facts) -> Floats:
        """S of every region for a kind of work."""
        found: Floats = self._of(kind, facts)[0]
        return found

    def lost(self, scheduling_class: SchedulingClass, facts: Facts) -> Floats | None:
        """P(lost) of a class at every region; None = it is nearly the same at all."""
        known = self._of(scheduling_class.kind, facts)
        key = (scheduling_class.kind, scheduling_class.work.ms, scheduling_class.attempts)
        if key not in self._lost:
            _, share, failures, hours = known
            found = lost(
                share, failures, hours, scheduling_class.work.ms, scheduling_class.attempts
            )
            is_alike = not len(found) or found.max() - found.min() <= NEAR
            self._lost[key] = None if is_alike else found
        return self._lost[key]

    def _of(self, kind: Kind, facts: Facts) -> Floats:
        """Four rows: S, and what `lost` takes. A region that learned is in the journal."""
        columns, history, now_ms = self._columns, facts.history, facts.now.utc_ms
        assert now_ms >= 0, "an instant in UTC"
        known, position, since_ms = self._known.get(kind, (_NOTHING, -1, 0))
        changed = columns.since(position) if now_ms - since_ms < FRESH_MS else None
        if changed == []:
            return known
        if changed is None or known.shape[1] < len(columns):
            changed, since_ms = list(range(len(columns))), now_ms
            known = np.zeros((4, len(columns)))
        for row in changed:
            known[:, row] = history.keeps(columns.regions[row], kind, now_ms)[:4]
        self._known[kind] = known, columns.position, since_ms
        self._lost.clear()
        return known

    def bandwidths(self, facts: Facts) -> Floats:
        """Bytes a second towards every region."""
        revision = facts.latencies.revision
        count = len(self._columns)
        if self._of_latencies != revision or len(self._bandwidth) != count:
            found = [bandwidth_of(region, facts)[0] for region in self._columns.regions]
            self._bandwidth, self._of_latencies = np.array(found), revision
        return self._bandwidth
