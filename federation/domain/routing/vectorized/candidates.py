"""Candidate sets: the filter results and weights of all regions for one scheduling class.

A set is cached and follows the journal of the columns, so only changed rows are evaluated again. A
property test checks that the results equal those of `verdicts.py`.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import reduce

import numpy as np

from federation.domain.routing import weights
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.filters import link_residency, within_budget
from federation.domain.routing.history import CACHE_MS
from federation.domain.routing.latency import Estimated, round_trip
from federation.domain.routing.lending import is_home, lending_rejection
from federation.domain.routing.links import failed_latency
from federation.domain.routing.price_limit import typical_nanos
from federation.domain.routing.quote import quote
from federation.domain.routing.scheduling_class import (
    SchedulingClass,
    bytes_to_move,
    staging_ms,
    unavailable_inputs,
)
from federation.domain.routing.speeds import stated_run_ms
from federation.domain.routing.vectorized.columns import BEFORE_JOURNAL, NO_KIND, Columns
from federation.domain.routing.vectorized.ratings import Ratings
from federation.domain.routing.vectorized.slices import (
    BIT,
    PASSED,
    Bits,
    Fit,
    Flags,
    Rows,
    Slice,
    either_fit,
)
from federation.domain.routing.weights import Floats
from intertie.base.values import changed
from intertie.model.meters import CU_METER
from intertie.model.project import TRUST_ALL
from intertie.rules.residency import Constraints, day_of, decide
from intertie.rules.residency.trust import destination_refusal

MAX_CACHED_CELLS = 8_000_000
"""The cache limit, as regions times classes. The least recently used set is evicted first."""
MAX_CACHED_SLICES = 32
"""Each slice copies part of the columns, so this keeps memory linear in the number of regions."""
_NO_FLAGS: Flags = np.zeros(0, bool)


class CandidateSet:
    """The results for one scheduling class, with one row per region.

    `fails` has one bit per failed filter.
    """

    def __init__(self, scheduling_class: SchedulingClass) -> None:
        self.scheduling_class = scheduling_class
        self.position = BEFORE_JOURNAL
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
        """Grow the arrays to `count` regions, keeping their contents."""
        for name in ("fails", "factor", "free", "capacity"):
            old = getattr(self, name)
            new = np.zeros(count, old.dtype)
            new[: len(old)] = old
            setattr(self, name, new)

    def update_weights(self, columns: Columns) -> None:
        """Recompute the weights, the rows that can be sampled, and their cumulative weights."""
        count = len(self.factor)
        assert count <= len(columns), "more rows than regions"
        fit = weights.available_units(self.free, columns.inflight[:count], self.capacity)
        self.weight = fit * self.factor
        self.loads = columns.loads
        self.rows = (self.weight > 0.0).nonzero()[0]
        self.ends = self.weight[self.rows].cumsum().data


class Candidates:
    """An LRU cache of candidate sets."""

    def __init__(self, columns: Columns) -> None:
        self._columns = columns
        self._sets: OrderedDict[SchedulingClass, CandidateSet] = OrderedDict()
        self._places: dict[Constraints, Flags] = {}
        self._policy_key = ("", "")
        self.ratings = Ratings(columns)
        self._shared: dict[int, Slice] = {}
        self._shared_at: tuple[object, ...] = ()
        self.hits = 0
        self.lookups = 0

    def __len__(self) -> int:
        return len(self._sets)

    def of(self, scheduling_class: SchedulingClass, facts: RoutingInputs) -> CandidateSet:
        """Return the up-to-date candidate set of a scheduling class."""
        columns = self._columns
        columns.advance(facts.now)
        self.lookups += 1
        result = self._sets.get(scheduling_class)
        if result is None:
            result = self._sets[scheduling_class] = CandidateSet(scheduling_class)
            while len(self._sets) > max(64, MAX_CACHED_CELLS // max(1, len(columns))):
                self._sets.popitem(last=False)
        else:
            self._sets.move_to_end(scheduling_class)
        minute = facts.now.utc_ms // CACHE_MS  # Policy rules expire and the history decays.
        uses_latencies = (
            scheduling_class.latency is not None
            or scheduling_class.inputs
            or scheduling_class.links
        )  # Latencies change often, so other classes ignore them.
        known = (facts.latencies.revision if uses_latencies else 0, facts.prices.revision)
        limits = facts.prices.by_region and [
            facts.price_limit(scheduling_class.of_variant(variant), facts.prices, facts.now)
            for variant in scheduling_class.variants
        ]
        revisions = (*known, facts.policy.sha256, minute, limits)
        start = result.position if result.revisions == revisions else BEFORE_JOURNAL
        if start == columns.position:
            self.hits += 1
            if result.loads != columns.loads:
                result.update_weights(columns)
            return result
        if len(result.fails) < len(columns):
            result.resize(len(columns))
        self._evaluate(result, self._slice(start, facts), facts)
        result.update_weights(columns)
        result.position, result.revisions = columns.position, revisions
        return result

    def _slice(self, start: int, facts: RoutingInputs) -> Slice:
        """Return the rows that changed since a journal position.

        Sets at the same position share the slice. Slices are cached until the next change.
        """
        columns = self._columns
        at = (
            columns.position,
            facts.latencies.revision,
            facts.now.utc_ms // CACHE_MS,
        )
        if at != self._shared_at:
            self._shared_at = at
            self._shared.clear()
        result = self._shared.get(start)
        if result is None:
            if len(self._shared) >= MAX_CACHED_SLICES:
                self._shared.pop(next(iter(self._shared)))
            since = columns.since(start)
            few = since is not None and len(since) * 2 <= len(columns)
            rows = np.array(since, np.int64) if few else np.arange(len(columns))
            result = self._shared[start] = Slice(columns, rows, facts)
        return result

    def _evaluate(self, into: CandidateSet, part: Slice, facts: RoutingInputs) -> None:
        scheduling_class, rows = into.scheduling_class, part.rows
        variants = map(scheduling_class.of_variant, scheduling_class.variants)
        fit = reduce(either_fit, (self._variant_fit(single, part, facts) for single in variants))
        assert len(fit.free) == len(rows), "every row needs a result"
        fails = fit.fails
        for name, passes in self._optional_filters(into, rows, facts):
            fails = fails | np.where(passes, PASSED, BIT[name])
        into.fails[rows] = fails
        into.free[rows] = fit.free
        into.capacity[rows] = fit.capacity
        into.factor[rows] = np.where(fails == 0, self._factor(scheduling_class, part, facts), 0.0)

    def _factor(
        self, scheduling_class: SchedulingClass, part: Slice, facts: RoutingInputs
    ) -> Floats:
        """Return the weight factors. Classes with equal data and work share them."""
        key = (
            scheduling_class.kind,
            scheduling_class.inputs,
            scheduling_class.work.ms,
            scheduling_class.uses_devices,
        )
        result = part.factors.get(key)
        if result is None:
            rows = part.rows
            success = self.ratings.success(scheduling_class.kind, facts)[rows]
            gravity = self._gravity(scheduling_class, rows, facts)
            result = success * self._columns.health[rows] * gravity
            result *= weights.headroom(
                self._columns.saturation[rows, int(scheduling_class.uses_devices)]
            )
            part.factors[key] = result
        return result

    def _optional_filters(
        self,
        into: CandidateSet,
        rows: Rows,
        facts: RoutingInputs,
    ) -> list[tuple[str, Flags]]:
        """Run the filters that few classes use, each only if this class needs it."""
        scheduling_class, columns = into.scheduling_class, self._columns
        result: list[tuple[str, Flags]] = []

        def by_name(name: str, passes: Callable[[str], bool]) -> None:
            result.append(
                (name, np.array([passes(columns.regions[r]) for r in rows.tolist()], bool))
            )

        if (
            scheduling_class.placement.only
            or scheduling_class.barred
            or scheduling_class.only_nodes
        ):
            by_name("placement", scheduling_class.is_placement_allowed)
        if scheduling_class.residency.is_restricted:
            places = self._allowed(scheduling_class.residency, facts)
            result.append(("residency", places[columns.place[rows]]))
        if scheduling_class.trust != TRUST_ALL:
            by_name("residency", lambda r: self._is_trusted(scheduling_class, r, facts))
        if links := scheduling_class.links:
            by_name("latency", lambda r: not failed_latency(links, r, facts.latencies))
            by_name("residency", lambda r: self._may_link(scheduling_class, r, facts))
        if any(not item.has_uri for item in scheduling_class.inputs):
            by_name("data", lambda r: not unavailable_inputs(scheduling_class.inputs, r))
        if scheduling_class.own_region_need:
            by_name("lending", lambda r: not columns.hellos[r].only_lends)
        if scheduling_class.needs_gateway:
            by_name("data", lambda r: columns.hellos[r].gateway is not None)
        if needed := scheduling_class.stored_bytes:
            by_name("data", lambda r: not 0 < columns.hellos[r].max_project_bytes < needed)
        if scheduling_class.latency is not None:
            by_name("latency", lambda r: _is_near(scheduling_class, r, facts))
        return result

    def _variant_fit(self, single: SchedulingClass, part: Slice, facts: RoutingInputs) -> Fit:
        """Return the fit of a class with one variant, after the filters that depend on it."""
        columns = self._columns
        home_row = columns.index.get(single.home, -1)
        if not is_home(single, single.home, columns.lending.get(home_row)):
            home_row = -1
        fit = part.fit(single.requests[0], home_row)
        filters: dict[str, Callable[[int, int], bool]] = {}
        if lending := columns.lending:
            filters["lending"] = lambda row, _: (
                row not in lending
                or not lending_rejection(single, columns.regions[row], lending[row])
            )
        limit = facts.price_limit(single, facts.prices, facts.now)
        if (
            single.budget.total is not None
            or single.budget.per_hour is not None
            or limit is not None
        ):
            filters["budget"] = _BudgetFilter(single, columns, facts, limit).passes
        if single.deadline_ms and single.work.source == "estimate":
            filters["deadline"] = lambda row, slot: self._in_time(single, row, slot)
        for name, passes in filters.items():
            passed = list(map(passes, part.rows.tolist(), fit.slot.tolist(), strict=True))
            fit = changed(fit, fails=fit.fails | np.where(passed, PASSED, BIT[name]))
        return fit

    def _is_trusted(
        self, scheduling_class: SchedulingClass, region: str, facts: RoutingInputs
    ) -> bool:
        columns = self._columns
        path = columns.places[columns.place[columns.index[region]]]
        return not destination_refusal(facts.policy, scheduling_class.trust, region, path)

    def _may_link(
        self, scheduling_class: SchedulingClass, region: str, facts: RoutingInputs
    ) -> bool:
        columns = self._columns
        path = columns.places[columns.place[columns.index[region]]]
        return link_residency(scheduling_class, region, path, facts) is None

    def _in_time(self, scheduling_class: SchedulingClass, row: int, slot: int) -> bool:
        columns = self._columns
        node = columns.kinds[int(columns.kind[row, slot])] if slot >= 0 else None
        return stated_run_ms(scheduling_class, node) <= scheduling_class.deadline_ms

    def _gravity(
        self, scheduling_class: SchedulingClass, rows: Rows, facts: RoutingInputs
    ) -> Floats:
        if not scheduling_class.inputs:
            return np.ones(len(rows))
        inputs = scheduling_class.inputs
        bandwidths = self.ratings.bandwidths(facts)
        times_ms = bytes_to_move(inputs, "") / bandwidths * 1000.0
        times_ms += sum(item.install_ms for item in inputs)
        for region in {region for item in inputs for region in (*item.at, *dict(item.cached))}:
            row = self._columns.index.get(region)
            if row is not None:
                times_ms[row] = staging_ms(inputs, region, bandwidths[row])
        return weights.gravity(times_ms[rows], float(scheduling_class.work.ms))

    def _allowed(self, residency: Constraints, facts: RoutingInputs) -> Flags:
        """Return which of the numbered jurisdictions the constraints allow under today's policy."""
        policy, day = facts.policy, day_of(facts.now.utc_ms)
        if (policy.sha256, day) != self._policy_key:
            self._policy_key = (policy.sha256, day)
            self._places.clear()
        known = self._places.get(residency, _NO_FLAGS)
        if len(known) < len(self._columns.places):
            new = self._columns.places[len(known) :]
            added = np.array([decide(policy, residency, path, day).allowed for path in new], bool)
            known = self._places[residency] = np.concatenate([known, added])
        return known


def _is_near(scheduling_class: SchedulingClass, region: str, facts: RoutingInputs) -> bool:
    bound = scheduling_class.latency
    assert bound is not None, "the class has no latency limit"
    known = round_trip(bound, region, facts.latencies)
    if known is None or known.p95_ms > bound.max_rtt:
        return False
    return bound.allow_estimated or not isinstance(known, Estimated)


class _BudgetFilter:
    """The budget filter of one variant, cached by price list and node kind.

    `limit` is the highest hourly price in nanos, for a class without `budget.per_hour`.
    """

    def __init__(
        self,
        scheduling_class: SchedulingClass,
        columns: Columns,
        facts: RoutingInputs,
        limit: int | None,
    ) -> None:
        self._limit = limit
        self._scheduling_class = scheduling_class
        self._columns = columns
        self._facts = facts
        self._known: dict[tuple[str, int], bool] = {}

    def passes(self, row: int, slot: int) -> bool:
        """Return whether a region's quote is within the budget."""
        region = self._columns.regions[row]
        kind = int(self._columns.kind[row, slot]) if slot >= 0 else NO_KIND
        prices = self._facts.prices.of(region, self._scheduling_class.price_epoch)
        # The price of compute units and of device models depends on all classes of the region.
        key = (prices.version, row if CU_METER in prices.meters or prices.models else kind)
        if key in self._known:
            return self._known[key]
        passes = True
        if self._limit is not None:
            asked = typical_nanos(self._scheduling_class, prices, self._columns.classes[row])
            passes = asked <= self._limit
        if passes and (self._limit is None or self._scheduling_class.budget.total is not None):
            node = self._columns.kinds[kind] if kind != NO_KIND else None
            run_ms = stated_run_ms(self._scheduling_class, node)
            request = self._scheduling_class.requests[0]
            classes, priority = self._columns.classes[row], self._scheduling_class.priority
            result = quote(request, prices, run_ms, classes, priority)
            passes = within_budget(self._scheduling_class, result)
        self._known[key] = passes
        return passes
