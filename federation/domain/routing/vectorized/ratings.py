"""Reliability and bandwidth of all regions, as arrays that all candidate sets share."""

import numpy as np

from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.history import CACHE_MS
from federation.domain.routing.transfers import bandwidth_of
from federation.domain.routing.vectorized.columns import Columns
from federation.domain.routing.weights import Floats
from intertie.model.spec import Kind

_EMPTY: Floats = np.zeros(0)


class Ratings:
    """Caches the arrays, so that a new class needs no lookup per region."""

    def __init__(self, columns: Columns) -> None:
        self._columns = columns
        self._known: dict[Kind, tuple[Floats, int, int]] = {}
        self._bandwidth: Floats = np.zeros(0)
        self._latency_revision: object = None

    def success(self, kind: Kind, facts: RoutingInputs) -> Floats:
        """Return the share of runs that succeed in each region. The journal covers the history."""
        columns = self._columns
        history = facts.history
        now_ms = facts.now.utc_ms
        assert now_ms >= 0, "a UTC time cannot be negative"
        cached, position, since_ms = self._known.get(kind, (_EMPTY, -1, 0))
        changed = columns.since(position) if now_ms - since_ms < CACHE_MS else None
        if changed == []:
            return cached
        if changed is None or len(cached) < len(columns):
            changed, since_ms = list(range(len(columns))), now_ms
            cached = np.zeros(len(columns))
        for row in changed:
            cached[row] = history.reliability(columns.regions[row], kind, now_ms).share
        self._known[kind] = cached, columns.position, since_ms
        return cached

    def bandwidths(self, facts: RoutingInputs) -> Floats:
        """Return the bandwidth to every region in bytes per second."""
        revision = facts.latencies.revision
        count = len(self._columns)
        if self._latency_revision != revision or len(self._bandwidth) != count:
            result = [bandwidth_of(region, facts)[0] for region in self._columns.regions]
            self._bandwidth, self._latency_revision = np.array(result), revision
        return self._bandwidth
