"""The router finds regions for scheduling classes (docs/reference/routing.md).

It owns the history, the rejection penalties and the cached candidate sets. It reads regions from
the fleet and does not change tasks.
"""

import heapq
import random
from collections.abc import Collection, Mapping, Sequence
from functools import partial

import numpy as np

from federation.domain.membership.fleet import Fleet
from federation.domain.membership.what_if import NO_WHAT_IF, WhatIf
from federation.domain.routing import sampling
from federation.domain.routing.default_sizes import SizingClasses
from federation.domain.routing.errors import RoutingErrors
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.filters import FilterInput, usual_price_check
from federation.domain.routing.history import RunHistory, counts_against
from federation.domain.routing.latency import Latencies, round_trip
from federation.domain.routing.lookups import RoutingLookups
from federation.domain.routing.off_peak import (
    StartTimes,
    best_regions,
    may_wait,
)
from federation.domain.routing.penalties import RegionPenalties
from federation.domain.routing.price_limit import PriceLimits
from federation.domain.routing.prices import Prices
from federation.domain.routing.refusals import RegionRefusals
from federation.domain.routing.scheduling_class import (
    SchedulingClass,
    SchedulingClasses,
    bytes_to_move,
    work_name,
)
from federation.domain.routing.score import Scorer
from federation.domain.routing.speeds import UsualModels, finished_run, speed_of
from federation.domain.routing.variants import (
    acceptable,
    rank_variants,
    waits_for_best,
)
from federation.domain.routing.vectorized.candidates import Candidates, CandidateSet
from federation.domain.routing.vectorized.columns import Columns
from federation.domain.routing.vectorized.slices import BIT, Rows, compatible_kinds
from federation.domain.routing.verdicts import verdict, why_waiting
from federation.domain.timing import Timing
from intertie.base.interfaces import Now
from intertie.base.values import Value
from intertie.model.decision import Candidate
from intertie.model.inputs import FEDERATION, items_of, volume_requirements
from intertie.model.pool import NodeClass
from intertie.model.spec import Objective, Placement, TaskSpec
from intertie.model.states import Outcome, RegionState, WaitReason
from intertie.model.task import CheckpointRef, Task, Verdict
from intertie.rules.residency import Hop, Policy, check_egress, constraints_of, day_of
from intertie.rules.residency.trust import ANYWHERE, destination_refusal
from intertie.rules.scheduling.settings import DEFAULT_WEIGHTS
from serverlib.rules.capability.sizing import has_unstated_sizes, with_sizes
from serverlib.rules.capability.software import installed_version

_MAX_EXPLAINED_REGIONS = 8
_MAX_COMPARISONS, _MIN_COMPARED_VARIANTS = 600, 3
"""Bounds variants times regions in a pass over all regions, because that blocks other requests."""
MAX_STORED_CANDIDATES = 64
"""A decision stores up to this many candidates. With more, it stores only the sampled ones."""
MAX_ASKED = 8
"""With up to this many possible regions, a round asks them all."""
_SAMPLE_SIZE, _MAX_DATA_REGIONS = 2, 2
"""Above `MAX_ASKED`: how many regions are sampled, and how many are asked for their data."""


class RegionSample(Value, frozen=True):
    """The regions to ask in a round, with the candidates and the seed needed for a replay.

    `regions` were sampled. `favorites` are asked in any case: the project's home, and the regions
    with the task's data or its best hardware. `feasible` counts the regions that could have been
    asked. `deferred` of them were left out for now because they have refused runs. With
    `is_preferred`, only the regions that the task prefers were considered.
    """

    seed: int
    regions: tuple[str, ...]
    candidates: tuple[Candidate, ...]
    deferred: int = 0
    feasible: int = 0
    favorites: tuple[str, ...] = ()
    is_preferred: bool = False

    @property
    def asked(self) -> tuple[str, ...]:
        """The regions to ask for an offer."""
        return tuple(dict.fromkeys((*self.favorites, *self.regions)))


class Router:
    """Evaluates, samples and prices regions. `places` maps regions to jurisdiction paths."""

    def __init__(
        self,
        fleet: Fleet,
        timing: Timing,
        rng: random.Random,
        lookups: RoutingLookups,
        prices: Prices,
        latencies: Latencies,
        policy: Policy,
    ) -> None:
        self.history = RunHistory()
        self.latencies = latencies
        self.prices = prices
        self.price_limits = PriceLimits(fleet, lookups.records)
        self._usual_models = UsualModels(fleet)
        self._sizing_classes = SizingClasses(fleet)
        self.policy = policy
        self.weights = DEFAULT_WEIGHTS
        self.device_quota = lookups.device_quota
        self.approval_error = lookups.approval_error
        self.penalties = RegionPenalties()
        self.refusals = RegionRefusals()
        self.errors = RoutingErrors(lookups.count_writes)
        self.places: dict[str, str] = {}
        self.classes = SchedulingClasses(self.history, lookups, self.places, fleet.cached)
        self._fleet = fleet
        self._timing = timing
        self._rng = rng
        self._columns = Columns(timing.summary_max_age_ms)
        self.candidates = Candidates(self._columns)

    # --- queries ---

    @property
    def regions(self) -> list[str]:
        """The region IDs, in the row order of candidate sets."""
        return self._columns.regions

    def facts(self, now: Now, what_if: WhatIf = NO_WHAT_IF) -> RoutingInputs:
        """Return the current inputs for verdicts, with a what-if scenario applied."""
        return RoutingInputs(
            now=now,
            timing=self._timing,
            history=self.history,
            latencies=self.latencies,
            prices=self.prices,
            policy=what_if.policy or self.policy,
            down=what_if.regions_down,
            device_quota=self.device_quota,
            price_limit=self.price_limits.of,
            usual_model=self._usual_models.of,
            max_variants=max(
                _MIN_COMPARED_VARIANTS, _MAX_COMPARISONS // (len(self._fleet.members) or 1)
            ),
        )

    def verdicts(self, scheduling_class: SchedulingClass, now: Now) -> list[Verdict]:
        """Return the verdict of every region, sorted by region ID."""
        facts = self.facts(now)
        return [
            verdict(scheduling_class, member, facts)
            for _, member in sorted(self._fleet.members.items())
        ]

    def explain_no_match(
        self, scheduling_class: SchedulingClass, now: Now
    ) -> tuple[WaitReason, str]:
        """Return why no region takes a scheduling class, as a reason and a message.

        To stay fast in a large federation, this evaluates only the regions that fail the fewest
        filters.
        """
        members, facts = self._fleet.members, self.facts(now)
        with self.errors.contain():
            candidates = self.candidate_set(scheduling_class, now)
            fails = zip(candidates.fails.tolist(), self._columns.regions, strict=False)
            order = sorted((bits.bit_count(), name) for bits, name in fails if name in members)
            closest = [members[region] for _, region in order[:_MAX_EXPLAINED_REGIONS]]
            return why_waiting([verdict(scheduling_class, member, facts) for member in closest])
        return WaitReason.NO_MATCHING_REGION, "an internal error hides the reason"

    def candidate_set(self, scheduling_class: SchedulingClass, now: Now) -> CandidateSet:
        """Return the up-to-date candidate set of a scheduling class."""
        modified, loaded = self._fleet.take_changes()
        if modified:
            self._columns.update(self._fleet.members, modified)
        if loaded:
            self._columns.update_load(self._fleet.members, loaded)
        return self.candidates.of(scheduling_class, self.facts(now))

    def home_of(self, project: str) -> str:
        """Return the region that a project has named as its home if that region agrees, or ""."""
        region = self.classes.home_of(project)
        member = self._fleet.members.get(region)
        return region if member and member.terms and project in member.terms.home_projects else ""

    def places_of(self, task: Task) -> dict[str, str]:
        """Return the known jurisdictions of the places that have copies of a task's data."""
        assert task.spec is not None, "a live task has its spec"
        locations = [place for _, item in items_of(task.spec) for place in (*item.at, FEDERATION)]
        locations += task.spec.payload.regions if task.spec.payload else ()
        return {name: self.places[name] for name in locations if name in self.places}

    def refusal(self, project: str, region: str, placement: Placement = ANYWHERE) -> str:
        """Return why a region may receive no data now, or "". See `destination_refusal`."""
        trust, path = self.classes.trust_of(project), self.places.get(region, "")
        return destination_refusal(self.policy, trust, region, path, placement)

    def allowed_regions(self, project: str, spec: TaskSpec, now: Now) -> list[str]:
        """Return the members that the placement and the residency of a spec allow."""
        fails = self.candidate_set(self.classes.of(spec, (), project), now).fails
        return sorted(
            region
            for region, member in self._fleet.members.items()
            if member.state is not RegionState.REMOVED
            and not fails[self._columns.index[region]] & (BIT["placement"] | BIT["residency"])
        )

    def regions_with_volumes(self, project: str, spec: TaskSpec, now: Now) -> list[str]:
        """Return the regions that offer all volumes of a spec, and where it is allowed to run.

        An unreachable region and an unavailable volume count, because they can return.
        """
        volumes = volume_requirements(spec, project)

        def has_volumes(node: NodeClass) -> bool:
            return all(installed_version(volume, node.software) is not None for volume in volumes)

        return [
            region
            for region in self.allowed_regions(project, spec, now)
            if any(map(has_volumes, self._fleet.members[region].classes))
        ]

    def is_outside_residency(self, project: str, spec: TaskSpec, region: str, now: Now) -> bool:
        """Return whether a region is a member, and fails the residency filter for a spec."""
        if region not in self._fleet.members:
            return False
        fails = self.candidate_set(self.classes.of(spec, (), project), now).fails
        return bool(fails[self._columns.index[region]] & BIT["residency"])

    def checkpoint_for(self, task: Task, region: str, now: Now) -> CheckpointRef | None:
        """Return the task's checkpoint if the residency policy allows it in the region."""
        assert task.spec is not None, "a live task has its spec"
        ref = task.checkpoint
        if ref is None:
            return None
        origin = task.checkpoint_origin
        source = origin.region if origin is not None else ""
        if source == region:
            return ref
        hops = (Hop("region", self.places.get(region, "")),)
        constraints, day = constraints_of(task.spec, self.places), day_of(now.utc_ms)
        ruling = check_egress(self.policy, constraints, self.places.get(source, ""), hops, day)
        return ref if ruling.allowed else None

    def is_feasible(self, scheduling_class: SchedulingClass, region: str, now: Now) -> bool:
        """Return whether a region passes all filters for a scheduling class."""
        with self.errors.contain():
            return not self.candidate_set(scheduling_class, now).fails[self._columns.index[region]]
        return False

    def has_feasible(self, scheduling_class: SchedulingClass, now: Now) -> bool:
        """Return whether any region passes all filters for a scheduling class."""
        with self.errors.contain():
            return bool(len(self.candidate_set(scheduling_class, now).rows))
        return False

    def free_regions(self, scheduling_class: SchedulingClass, now: Now) -> list[str]:
        """Return the feasible regions whose summaries show free resources, by falling weight."""
        candidates = self.candidate_set(scheduling_class, now)
        rows = candidates.rows[candidates.free[candidates.rows] > 0]
        return [self.regions[row] for row in rows[np.argsort(-candidates.weight[rows])].tolist()]

    def alternatives(self, task: Task, region: str, now: Now) -> dict[str, bool]:
        """Return the other regions that a task may use, and whether each is known to suit it.

        A region that is only unreachable or cordoned still suits it.
        """
        scheduling_class = self.classes.of_task(task)
        fails = self.candidate_set(scheduling_class, now).fails
        others = set(scheduling_class.placement.only or self.places) & self.places.keys()
        result = {}
        for other in others - {region, FEDERATION, *scheduling_class.barred}:
            member = self._fleet.members.get(other)
            if member is None:
                result[other] = False
            elif member.state in (RegionState.ACTIVE, RegionState.CORDONED):
                failed = fails[self._columns.index[other]] & ~(BIT["reachable"] | BIT["state"])
                if not failed & BIT["residency"]:
                    result[other] = not failed
        return result

    def has_usual_price(self, single: SchedulingClass, region: str, now: Now) -> bool:
        """Return whether a class with one variant has a budget, or is within the default limit."""
        subject = FilterInput(single, self._fleet.members[region], self.facts(now), None)
        return usual_price_check(subject).passed

    def count_overpriced(self, scheduling_class: SchedulingClass, now: Now) -> int:
        """Return how many regions only their price keeps from running a scheduling class."""
        return int((self.candidate_set(scheduling_class, now).fails == BIT["budget"]).sum())

    def may_store(self, task: Task, region: str, now: Now) -> bool:
        """Return whether placement and residency allow a task, with its checkpoint, in a region."""
        fails = self.candidate_set(self.classes.of_task(task), now).fails
        row = self._columns.index.get(region)
        return row is not None and not fails[row] & (BIT["placement"] | BIT["residency"])

    def with_default_sizes(
        self, spec: TaskSpec, project: str, now: Now, region: str = ""
    ) -> TaskSpec:
        """Set the unstated sizes of a task with accelerators. They suit `region` in any case."""
        if not has_unstated_sizes(spec):
            return spec
        smallest = with_sizes(spec, lambda _: ())
        scheduling_class = self.classes.of(smallest, (), project)
        named = {region, *spec.placement.only, *spec.placement.prefer}
        if not spec.placement.only and (home := self.home_of(project)) not in spec.placement.never:
            named.add(home)
        if spec.service is not None:
            named.update(each.name for each in spec.service.replicas.regions)
        fails = self.candidate_set(scheduling_class, now).fails
        classes = self._sizing_classes.of(spec, scheduling_class, self.regions, fails, named)
        sized = with_sizes(spec, classes.__getitem__)
        if spec.budget is None or self.could_ever(self.classes.of(sized, (), project), now):
            return sized
        return smallest if self.could_ever(scheduling_class, now) else sized

    def could_ever(self, scheduling_class: SchedulingClass, now: Now) -> bool:
        """Return whether any region, if reachable and empty, could run the scheduling class."""
        return bool(
            ((self.candidate_set(scheduling_class, now).fails & ~BIT["reachable"]) == 0).any()
        )

    # --- sampling ---

    def sample(
        self,
        scheduling_class: SchedulingClass,
        now: Now,
        *,
        preferred: bool = False,
        busy: Collection[str] = (),
        also: Collection[str] = (),
    ) -> RegionSample:
        """Choose the regions to ask for offers.

        Args:
            scheduling_class: The class to route.
            now: The current time.
            preferred: Consider only preferred regions, if any of them is feasible.
            busy: Regions that are not sampled, because they have too many open offer requests.
            also: Regions to ask in any case, if they are feasible.
        """
        candidates, index = self.candidate_set(scheduling_class, now), self._columns.index
        ends = candidates.ends
        seed = self._rng.getrandbits(sampling.SEED_BITS)
        if not len(candidates.rows):
            return RegionSample(seed, (), ())
        rows = self._without_avoided(scheduling_class, candidates.rows, now)
        deferred = len(candidates.rows) - len(rows)
        preferred_rows = self._preferred(scheduling_class, rows.tolist(), now) if preferred else []
        if preferred_rows:
            rows = np.array(preferred_rows, np.int64)
        feasible = len(rows) + deferred
        count = len(rows) if len(rows) <= MAX_ASKED else _SAMPLE_SIZE
        named = [self.home_of(scheduling_class.project), *_data_regions(scheduling_class)]
        if count < len(rows):
            named += [*also, *self._leaders(scheduling_class, candidates, rows, now)]
        favorites = tuple(r for r in named if r in index and index[r] in rows)
        factors = dict(self.penalties.factors(scheduling_class, now.boot_ns))
        factors |= dict.fromkeys(busy, 0.0)
        if factors or rows is not candidates.rows:
            weight = candidates.weight.copy()
            for region, factor in factors.items():
                if region in index and index[region] < len(weight):
                    weight[index[region]] *= factor
            rows = rows[weight[rows] > 0.0]
            ends = weight[rows].cumsum().data
        picked = sampling.sample_cumulative(ends, seed, count)
        names = tuple(self.regions[rows[at]] for at in picked)
        stored = self._stored_candidates(rows.tolist(), ends, picked)
        return RegionSample(
            seed, names, stored, deferred, feasible, favorites, is_preferred=bool(preferred_rows)
        )

    def _leaders(
        self, scheduling_class: SchedulingClass, candidates: CandidateSet, rows: Rows, now: Now
    ) -> list[str]:
        """Return the regions, among many, that their summaries show to be best for a class."""
        free = rows[candidates.free[rows] > 0]
        free = free[np.argsort(-candidates.weight[free])] if len(free) else rows
        facts = self.facts(now)
        leaders = []
        has_speeds = len({*scheduling_class.speeds}) > 1
        if has_speeds or scheduling_class.objective in (Objective.COST, Objective.CARBON):
            members = (self._fleet.members[self.regions[row]] for row in free.tolist())
            best = best_regions(scheduling_class, members, facts)
            leaders += [self.regions[row] for row in free.tolist() if self.regions[row] in best][:2]
        if origin := scheduling_class.origin:
            trips = {
                self.regions[r]: round_trip(origin, self.regions[r], self.latencies)
                for r in free.tolist()
            }
            known = {region: trip.p95_ms for region, trip in trips.items() if trip is not None}
            leaders += heapq.nsmallest(1, known, key=known.__getitem__)
        if scheduling_class.uses_devices:
            single = scheduling_class.of_variant(scheduling_class.variants[0])
            kinds = self._columns.kinds
            speeds = np.zeros(len(kinds))
            by_model: dict[str, float] = {}
            for at in np.flatnonzero(compatible_kinds(self._columns, single.requests[0])).tolist():
                if kinds[at].model not in by_model:
                    by_model[kinds[at].model], _ = speed_of(single, kinds[at], facts)
                speeds[at] = by_model[kinds[at].model]
            for among in (free, np.concatenate((free, rows))):  # The fastest may be worth a wait.
                fastest = speeds[self._columns.kind[among]].max(1).argmax()
                leaders.append(self.regions[among[fastest]])
        return leaders

    def _without_avoided(self, scheduling_class: SchedulingClass, rows: Rows, now: Now) -> Rows:
        """Leave out the regions that have recently refused runs, unless no other is left."""
        avoided = self.refusals.avoided(scheduling_class, now.boot_ns)
        if not avoided:
            return rows
        others = [row for row in rows.tolist() if self.regions[row] not in avoided]
        return np.array(others, np.int64) if others else rows

    def _preferred(
        self, scheduling_class: SchedulingClass, rows: Sequence[int], now: Now
    ) -> list[int]:
        regions = self._columns.regions
        best = set(scheduling_class.placement.prefer)
        if waits_for_best(scheduling_class):
            members = (self._fleet.members[regions[row]] for row in rows)
            best = best_regions(scheduling_class, members, self.facts(now))
        # Otherwise a region that only promises to start a task would get it back for ever.
        best = {region for region in best if not scheduling_class.has_left_twice(region)}
        return [row for row in rows if regions[row] in best]

    def start_times(self, scheduling_class: SchedulingClass, now: Now) -> StartTimes | None:
        """Return the possible starts of a class, or None if it does not wait for better hours."""
        if not may_wait(scheduling_class, facts := self.facts(now)):
            return None
        rows = self.candidate_set(scheduling_class, now).rows.tolist()
        members = (self._fleet.members[self.regions[row]] for row in rows)
        return StartTimes(scheduling_class, members, facts)

    def _stored_candidates(
        self, rows: Sequence[int], ends: Sequence[float], picked: Sequence[int]
    ) -> tuple[Candidate, ...]:
        """Return the candidates to store. With many, merge the unsampled ones into unnamed gaps."""
        stored: list[Candidate] = []
        positions = range(len(rows)) if len(rows) <= MAX_STORED_CANDIDATES else sorted(picked)
        covered = 0.0
        for at in positions:
            before = ends[at - 1] if at else 0.0
            if before > covered:
                stored.append(Candidate(region="", weight=before - covered))
            stored.append(self._candidate(rows[at], ends[at] - before))
            covered = ends[at]
        if ends and ends[-1] > covered:
            stored.append(Candidate(region="", weight=ends[-1] - covered))
        return tuple(stored)

    def _candidate(self, row: int, weight: float) -> Candidate:
        region = self._columns.regions[row]
        summary = self._fleet.members[region].summary
        return Candidate(
            region=region,
            weight=weight,
            incarnation=summary.incarnation if summary is not None else "",
            revision=summary.revision if summary is not None else 0,
        )

    # --- offers ----------------------------------------------------------------------------------

    def variants_to_ask(
        self,
        scheduling_class: SchedulingClass,
        region: str,
        facts: RoutingInputs,
        *,
        preferred: bool = True,
    ) -> tuple[int, ...]:
        """Return the variants that a region may offer, best first. `preferred` as in `sample`."""
        if len(scheduling_class.variants) == 1:
            return tuple(scheduling_class.variants)
        ranked = rank_variants(scheduling_class, self._fleet.members[region], facts)
        if preferred and waits_for_best(scheduling_class):
            return (ranked[0].variant,)
        return tuple(option.variant for option in acceptable(ranked))

    def scorer(self, scheduling_class: SchedulingClass, facts: RoutingInputs) -> Scorer:
        """Return what scores the offers for a class."""
        free, index = self.candidate_set(scheduling_class, facts.now).free, self._columns.index
        members = self._fleet.members
        return Scorer(scheduling_class, members, facts, self.weights, lambda r: free[index[r]])

    def input_revisions(self) -> str:
        """Describe the revisions of all decision inputs other than summaries."""
        return (
            f"prices {self.prices.revision}; latencies {self.latencies.revision};"
            f" history {self.history.revision}; policy {self.policy.sha256[:12]}"
        )

    # --- history ---

    def record_run(self, task: Task, now: Now) -> None:
        """Add a task's last run, which has ended, to the history."""
        run, spec = task.run, task.spec
        if run is None or run.outcome is None or spec is None:
            return
        self.history.record_run(run, kind=spec.kind, now_ms=now.utc_ms)
        is_measured = run.outcome is Outcome.SUCCEEDED and work_name(task)
        if is_measured and (finished := finished_run(task, self._fleet)):
            self.history.record_time(spec.kind, work_name(task), finished, now.utc_ms)
        if counts_against(run):  # Among many regions, sample others for its next run.
            self.penalties.record(self.classes.of_task(task), run.region, now.boot_ns)
        self._fleet.mark_changed(run.region)

    def stats(self) -> Mapping[str, int]:
        """Return cache statistics for metrics and benchmarks."""
        return {
            "classes": self.classes.created,
            "sets": len(self.candidates),
            "asked": self.candidates.lookups,
            "hits": self.candidates.hits,
        }


def _data_regions(scheduling_class: SchedulingClass) -> list[str]:
    """Return the region with the checkpoint, and those that have most of the inputs."""
    inputs = scheduling_class.inputs
    holders = sorted({region for item in inputs for region in (*item.at, *dict(item.cached))})
    fullest = heapq.nsmallest(_MAX_DATA_REGIONS, holders, key=partial(bytes_to_move, inputs))
    return [scheduling_class.checkpoint_region, *fullest]
