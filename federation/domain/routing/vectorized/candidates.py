"""Candidate sets: the filters and the weight of all regions for one class of tasks, in columns.

A set is made once and then follows the journal of the columns: only rows that changed are judged
again. It says the same as `verdicts` says of each region alone (a property test holds them
together); what is here and not there is speed.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence

import numpy as np

from federation.domain.routing import weights
from federation.domain.routing.duration import expected, in_time
from federation.domain.routing.facts import Facts
from federation.domain.routing.filters import within_budget
from federation.domain.routing.history import FRESH_MS
from federation.domain.routing.latency import Estimated, round_trip
from federation.domain.routing.lending import refusal
from federation.domain.routing.quote import quote
from federation.domain.routing.scheduling_class import SchedulingClass, bytes_to_move, unreachable
from federation.domain.routing.vectorized.columns import NO_KIND, NOWHERE, Columns
from federation.domain.routing.vectorized.ratings import Ratings
from federation.domain.routing.vectorized.slices import BIT, HOLDS, Bits, Flags, Rows, Slice
from federation.domain.routing.weights import Floats
from intertie.residency import Constraints, day_of, decide

KEPT_CELLS = 8_000_000
"""Regions times classes whose sets are kept; the set that was used longest ago goes first."""
KEPT_SLICES = 32
"""Each has a part of the columns: their memory must stay linear in regions."""
_NO_FLAGS: Flags = np.zeros(0, bool)


class CandidateSet:
    """All regions for one class: `fails` has a bit for each filter that does not hold."""

    def __init__(self, scheduling_class: SchedulingClass) -> None:
        self.scheduling_class = scheduling_class
        self.position = NOWHERE
        self.revisions: tuple[object, ...] = ()
        self.fails: Bits = np.zeros(0, np.uint16)
        self.loads = -1
        self.weight: Floats = np.zeros(0)
        self.factor: Floats = np.zeros(0)
        self.capacity: Floats = np.zeros(0)
        self.free: Floats = np.zeros(0)
        self.rows: Rows = np.zeros(0, np.int64)
        self.ends: Sequence[float] = ()

    def resize(self, count: int) -> None:
        """Room for so many regions; what is there is kept."""
        for name in ("fails", "factor", "free", "capacity"):
            old = getattr(self, name)
            new = np.zeros(count, old.dtype)
            new[: len(old)] = old
            setattr(self, name, new)

    def close(self, columns: Columns) -> None:
        """After rows were judged or tasks sent: who can be drawn, and the sums of their weights."""
        count = len(self.factor)
        assert count <= len(columns), "a row of no region"
        room = weights.room(self.free, columns.inflight[:count], self.capacity)
        self.weight = room * self.factor
        self.loads = columns.loads
        self.rows = (self.weight > 0.0).nonzero()[0]
        self.ends = self.weight[self.rows].cumsum().data


class Candidates:
    """The sets of all classes that were asked for lately."""

    def __init__(self, columns: Columns) -> None:
        self._columns = columns
        self._sets: OrderedDict[SchedulingClass, CandidateSet] = OrderedDict()
        self._places: dict[Constraints, Flags] = {}
        self._placed_by = ("", "")
        self.ratings = Ratings(columns)
        self._shared: dict[int, Slice] = {}
        self._shared_at = (-1, -1, -1)
        self.hits = 0
        self.asked = 0

    def __len__(self) -> int:
        return len(self._sets)

    def of(self, scheduling_class: SchedulingClass, facts: Facts) -> CandidateSet:
        """The set of a class, true at this moment."""
        columns = self._columns
        columns.advance(facts.now)
        self.asked += 1
        found = self._sets.get(scheduling_class)
        if found is None:
            found = self._sets[scheduling_class] = CandidateSet(scheduling_class)
            while len(self._sets) > max(64, KEPT_CELLS // max(1, len(columns))):
                self._sets.popitem(last=False)
        else:
            self._sets.move_to_end(scheduling_class)
        minute = facts.now.utc_ms // FRESH_MS  # rules expire, and what history says grows old
        is_far = (
            scheduling_class.latency is not None or scheduling_class.inputs
        )  # others mind no distance: it changes
        known = (facts.latencies.revision if is_far else 0, facts.prices.revision)
        revisions = (*known, facts.policy.sha256, minute)
        start = found.position if found.revisions == revisions else NOWHERE
        if start == columns.position:
            self.hits += 1
            if found.loads != columns.loads:
                found.close(columns)
            return found
        if len(found.fails) < len(columns):
            found.resize(len(columns))
        self._judge(found, self._slice(start, facts), facts)
        found.close(columns)
        found.position, found.revisions = columns.position, revisions
        return found

    def _slice(self, start: int, facts: Facts) -> Slice:
        """The rows that changed since a position; all sets that stood there share it.

        Sets are asked in any order, so slices from several positions are kept, until rows change.
        """
        columns = self._columns
        at = (columns.position, facts.latencies.revision, facts.now.utc_ms // FRESH_MS)
        if at != self._shared_at:
            self._shared_at = at
            self._shared.clear()
        found = self._shared.get(start)
        if found is None:
            if len(self._shared) >= KEPT_SLICES:
                self._shared.pop(next(iter(self._shared)))
            changed = columns.since(start)
            few = changed is not None and len(changed) * 2 <= len(columns)
            rows = np.array(changed, np.int64) if few else np.arange(len(columns))
            found = self._shared[start] = Slice(columns, rows, facts)
        return found

    def _judge(self, into: CandidateSet, part: Slice, facts: Facts) -> None:
        scheduling_class, rows = into.scheduling_class, part.rows
        room = part.room(scheduling_class.shapes)
        assert len(room.free) == len(rows), "room is counted for every row"
        fails = room.fails
        for name, holds in self._slow(into, rows, room.variant, room.slot, facts):
            fails = fails | np.where(holds, HOLDS, BIT[name])
        into.fails[rows], into.free[rows], into.capacity[rows] = fails, room.free, room.capacity
        into.factor[rows] = np.where(fails == 0, self._factor(scheduling_class, part, facts), 0.0)

    def _factor(self, scheduling_class: SchedulingClass, part: Slice, facts: Facts) -> Floats:
        """What room is multiplied by; classes with the same bound, data and work share it."""
        key = (
            scheduling_class.kind,
            scheduling_class.latency,
            scheduling_class.inputs,
            scheduling_class.work.ms,
        )
        found = part.factors.get(key)
        if found is None:
            rows = part.rows
            success = self.ratings.success(scheduling_class.kind, facts)[rows]
            near, pull = (
                self._near(scheduling_class, rows, facts),
                self._pull(scheduling_class, rows, facts),
            )
            found = weights.factor(success, self._columns.health[rows], near, pull)
            part.factors[key] = found
        return found

    def _slow(
        self,
        into: CandidateSet,
        rows: Rows,
        variant: Rows,
        slot: Rows,
        facts: Facts,
    ) -> list[tuple[str, Flags]]:
        """The filters that most demands do not have: each costs only those that have it."""
        scheduling_class, columns = into.scheduling_class, self._columns
        found: list[tuple[str, Flags]] = []

        def by_name(name: str, holds: Callable[[str], bool]) -> None:
            found.append((name, np.array([holds(columns.regions[r]) for r in rows.tolist()], bool)))

        if scheduling_class.only or scheduling_class.barred:
            only = frozenset(scheduling_class.only)
            by_name(
                "placement", lambda r: (not only or r in only) and r not in scheduling_class.barred
            )
        if scheduling_class.want.is_restricted:
            places = self._allowed(scheduling_class.want, facts)
            found.append(("residency", places[columns.place[rows]]))
        lending = columns.lending
        if lending:
            terms = [lending.get(row) for row in rows.tolist()]
            lent = [t is None or not refusal(scheduling_class, t) for t in terms]
            found.append(("lending", np.array(lent, bool)))
        if any(not item.has_uri for item in scheduling_class.inputs):
            by_name("data", lambda r: not unreachable(scheduling_class.inputs, r))
        if scheduling_class.latency is not None:
            by_name("latency", lambda r: _is_near(scheduling_class, r, facts))
        if scheduling_class.total is not None or scheduling_class.per_hour is not None:
            affordable = _Affordable(scheduling_class, columns, facts)
            places_ = zip(rows.tolist(), variant.tolist(), slot.tolist(), strict=True)
            found.append(("budget", np.array([affordable.holds(*p) for p in places_], bool)))
        if scheduling_class.deadline_ms and not scheduling_class.work.is_guess:
            pairs = zip(rows.tolist(), variant.tolist(), slot.tolist(), strict=True)
            found.append(
                ("deadline", np.array([self._in_time(scheduling_class, *p, facts) for p in pairs]))
            )
        return found

    def _in_time(
        self, scheduling_class: SchedulingClass, row: int, variant: int, slot: int, facts: Facts
    ) -> bool:
        columns = self._columns
        node = columns.kinds[int(columns.kind[row, slot])] if variant >= 0 else None
        terms = columns.lending.get(row)
        ends_ms = terms.closes_in_ms if terms is not None else 0
        return in_time(
            scheduling_class, expected(scheduling_class, columns.regions[row], node, facts, ends_ms)
        )

    def _near(self, scheduling_class: SchedulingClass, rows: Rows, facts: Facts) -> Floats:
        bound = scheduling_class.latency
        if bound is None:
            return np.ones(len(rows))
        regions = self._columns.regions
        found = (round_trip(bound, regions[row], facts.latencies) for row in rows.tolist())
        p95 = np.array([bound.max_rtt if known is None else known.p95_ms for known in found])
        return weights.nearness(p95, float(bound.max_rtt))

    def _pull(self, scheduling_class: SchedulingClass, rows: Rows, facts: Facts) -> Floats:
        if not scheduling_class.inputs:
            return np.ones(len(rows))
        moved = np.full(len(self._columns), float(bytes_to_move(scheduling_class.inputs, "")))
        for region in {region for item in scheduling_class.inputs for region in item.at}:
            row = self._columns.index.get(region)
            if row is not None:
                moved[row] = bytes_to_move(scheduling_class.inputs, region)
        bandwidth = self.ratings.bandwidths(facts)[rows]
        return weights.gravity(moved[rows], bandwidth, float(scheduling_class.work.ms))

    def _allowed(self, want: Constraints, facts: Facts) -> Flags:
        """Which of the numbered places a want allows, by the policy of now and on this day."""
        policy, day = facts.policy, day_of(facts.now.utc_ms)
        if (policy.sha256, day) != self._placed_by:
            self._placed_by = (policy.sha256, day)
            self._places.clear()
        known = self._places.get(want, _NO_FLAGS)
        if len(known) < len(self._columns.places):
            new = self._columns.places[len(known) :]
            more = np.array([decide(policy, want, path, day).allowed for path in new], bool)
            known = self._places[want] = np.concatenate([known, more])
        return known


def _is_near(scheduling_class: SchedulingClass, region: str, facts: Facts) -> bool:
    bound = scheduling_class.latency
    assert bound is not None, "asked only where there is a bound"
    known = round_trip(bound, region, facts.latencies)
    if known is None or known.p95_ms > bound.max_rtt:
        return False
    return bound.allow_estimated or not isinstance(known, Estimated)


class _Affordable:
    """The budget filter; regions with the same prices and the same kind of nodes cost the same."""

    def __init__(self, scheduling_class: SchedulingClass, columns: Columns, facts: Facts) -> None:
        self._demand = scheduling_class
        self._columns = columns
        self._facts = facts
        self._known: dict[tuple[str, int, int], bool] = {}

    def holds(self, row: int, variant: int, slot: int) -> bool:
        """Whether the quote of a region is within the budget."""
        region = self._columns.regions[row]
        kind = int(self._columns.kind[row, slot]) if variant >= 0 else NO_KIND
        prices = self._facts.prices.of(region)
        key = (prices.version, variant, kind)
        if key not in self._known:
            node = self._columns.kinds[kind] if kind != NO_KIND else None
            run_ms = expected(self._demand, region, node, self._facts).run_ms
            found = quote(self._demand.shapes[max(variant, 0)], prices, run_ms)
            self._known[key] = within_budget(self._demand, found)
        return self._known[key]
