"""The router finds regions for scheduling classes (docs/reference/routing.md).

It owns the history, the rejection penalties and the cached candidate sets. It reads regions from
the fleet and does not change tasks.
"""

import random
from collections.abc import Collection, Mapping, Sequence

import numpy as np

from federation.domain.regions.fleet import Fleet, FleetMember
from federation.domain.routing import fitting, sampling
from federation.domain.routing.duration import TimeEstimate
from federation.domain.routing.errors import RoutingErrors
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.filters import FilterInput, usual_price_check
from federation.domain.routing.history import RunHistory, counts_against
from federation.domain.routing.latency import Latencies
from federation.domain.routing.lookups import RoutingLookups
from federation.domain.routing.loss import class_loss_probability, risk_wait_ms
from federation.domain.routing.off_peak import (
    StartTimes,
    best_regions,
    may_wait,
)
from federation.domain.routing.penalties import RegionPenalties
from federation.domain.routing.price_limit import PriceLimits
from federation.domain.routing.prices import Prices
from federation.domain.routing.quote import quote_class
from federation.domain.routing.ranking import REROUTE_MS
from federation.domain.routing.refusals import RegionRefusals
from federation.domain.routing.scheduling_class import SchedulingClass, SchedulingClasses, work_name
from federation.domain.routing.speeds import UsualModels, finished_run
from federation.domain.routing.variants import (
    acceptable,
    estimate_variant,
    rank_variants,
    waits_for_best,
)
from federation.domain.routing.vectorized.candidates import Candidates, CandidateSet
from federation.domain.routing.vectorized.columns import Columns
from federation.domain.routing.vectorized.slices import BIT, Rows
from federation.domain.routing.verdicts import verdict, why_waiting
from federation.domain.routing.what_if import NO_WHAT_IF, WhatIf
from federation.domain.timing import Timing
from intertie.base.interfaces import Now
from intertie.base.values import Value, changed
from intertie.model.decision import Candidate, OfferPart
from intertie.model.federation_session import Offer
from intertie.model.inputs import FEDERATION, items_of, volume_requirements
from intertie.model.pool import NodeClass
from intertie.model.spec import Objective, Placement, TaskSpec
from intertie.model.states import Outcome, RegionState, WaitReason
from intertie.model.task import CheckpointRef, Task, Verdict
from intertie.model.units import HOUR_MS, MINUTE_MS
from intertie.model.validate.defaults import MAX_NOTICE_MS
from intertie.rules.capability.sizing import deciding_classes, has_unstated_sizes, with_sizes
from intertie.rules.capability.software import installed_version
from intertie.rules.residency import Hop, Policy, check_egress, constraints_of, day_of
from intertie.rules.residency.trust import ANYWHERE, destination_refusal
from intertie.rules.scheduling.settings import DEFAULT_WEIGHTS

_MAX_EXPLAINED_REGIONS = 8
_MAX_COMPARISONS, _MIN_COMPARED_VARIANTS = 600, 3
"""Bounds variants times regions in a pass over all regions, because that blocks other requests."""
MAX_STORED_CANDIDATES = 64
"""A decision stores up to this many candidates. With more, it stores only the sampled ones."""
_LASTING_FILTERS = BIT["placement"] | BIT["residency"] | BIT["capability"]
_TEARDOWN_MS = 30_000
"""How long after the end of its notice a guest may still hold a node."""
_MAX_RECLAIM_WAIT_MS = HOUR_MS
"""Other parties feed the rate of reclaims, so it must not keep a task waiting for long."""
_MAX_SIZING_REGIONS = 64
"""Bounds the work for each submitted task."""


class RegionSample(Value, frozen=True):
    """The regions sampled for a round, with the candidates and the seed needed for a replay.

    `feasible` counts the regions that could have been asked. `deferred` of them were left out for
    now because runs fail or are refused there too often. `home` is the project's home if it goes
    first. It is asked in addition to the sampled `regions`.
    """

    seed: int
    regions: tuple[str, ...]
    candidates: tuple[Candidate, ...]
    deferred: int = 0
    feasible: int = 0
    home: str = ""

    @property
    def asked(self) -> tuple[str, ...]:
        """The regions to ask for an offer."""
        return (self.home, *self.regions) if self.home else self.regions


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

    def regions_with_volumes(self, project: str, spec: TaskSpec, now: Now) -> list[str]:
        """Return the regions that offer all volumes of a spec, and where it is allowed to run.

        An unreachable region and an unavailable volume count, because they can return.
        """
        volumes = volume_requirements(spec, project)
        fails = self.candidate_set(self.classes.of(spec, (), project), now).fails

        def has_volumes(node: NodeClass) -> bool:
            return all(installed_version(volume, node.software) is not None for volume in volumes)

        return sorted(
            region
            for region, member in self._fleet.members.items()
            if member.state is not RegionState.REMOVED
            and not fails[self._columns.index[region]] & (BIT["placement"] | BIT["residency"])
            and any(map(has_volumes, member.classes))
        )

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

    def alternatives(self, task: Task, region: str, now: Now) -> dict[str, bool]:
        """Return the other regions that a task may use, and whether each is known to suit it.

        A region that is only unreachable or cordoned still suits it.
        """
        scheduling_class = self.classes.of_task(task)
        fails = self.candidate_set(scheduling_class, now).fails
        others = set(scheduling_class.only or self.places) & self.places.keys()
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
        members = self._fleet.members
        named = {region, *spec.placement.only, *spec.placement.prefer}
        if not spec.placement.only and (home := self.home_of(project)) not in spec.placement.never:
            named.add(home)
        if spec.service is not None:
            named.update(each.name for each in spec.service.replicas.regions)
        fails = self.candidate_set(scheduling_class, now).fails
        rows = np.flatnonzero((fails & _LASTING_FILTERS) == 0)
        allowed = {self.regions[row] for row in rows[:_MAX_SIZING_REGIONS]}
        rows = np.flatnonzero(fails == 0)
        feasible = {self.regions[row] for row in rows[:_MAX_SIZING_REGIONS]}

        def classes_of(variant: int) -> list[NodeClass]:
            request = scheduling_class.requests[variant]
            suitable = {
                name: [c for c in members[name].classes if fitting.fits(request, c)]
                for name in (allowed | feasible | named) & members.keys()
            }
            return deciding_classes(request, suitable, feasible, named)

        sized = with_sizes(spec, classes_of)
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
        waited_ms: int = 0,
        among: Collection[str] = (),
    ) -> RegionSample:
        """Sample the regions to ask for offers.

        Args:
            scheduling_class: The class to route.
            now: The current time.
            preferred: Sample only preferred regions, if any of them is feasible.
            busy: Regions that have too many open offer requests.
            waited_ms: How long the oldest task of the scheduling class has waited.
            among: If not empty, sample only from these regions.
        """
        candidates, index = self.candidate_set(scheduling_class, now), self._columns.index
        rows, ends = candidates.rows, candidates.ends
        seed = self._rng.getrandbits(sampling.SEED_BITS)
        if not len(rows):
            return RegionSample(seed, (), ())
        factors = dict(self.penalties.factors(scheduling_class, now.boot_ns))
        factors |= dict.fromkeys(busy, 0.0)
        rows = self._without_avoided(scheduling_class, rows, now)
        avoided = len(candidates.rows) - len(rows)
        preferred_set = self._preferred(scheduling_class, rows.tolist(), now) if preferred else []
        home = self._first_home(scheduling_class, rows, preferred_set)
        if home:
            factors[home] = 0.0
        if preferred_set:
            rows = np.array(preferred_set, np.int64)
        feasible = len(rows) + avoided
        rows = self.low_risk_rows(scheduling_class, rows, now, waited_ms)
        deferred = feasible - len(rows)
        if among:
            rows = rows[np.isin(rows, [index[region] for region in among])]
        if factors or rows is not candidates.rows:
            weight = candidates.weight.copy()
            for region, factor in factors.items():
                if region in index and index[region] < len(weight):
                    weight[index[region]] *= factor
            rows = rows[weight[rows] > 0.0]
            ends = weight[rows].cumsum().data
        picked = sampling.sample_cumulative(ends, seed, scheduling_class.sample_size)
        names = tuple(self.regions[rows[at]] for at in picked)
        stored = self._stored_candidates(rows.tolist(), ends, picked)
        return RegionSample(seed, names, stored, deferred, feasible, home)

    def first_home(
        self, scheduling_class: SchedulingClass, usable: Collection[str], now: Now
    ) -> str:
        """Return the home if it is among the `usable` regions and goes first, otherwise ""."""
        if not scheduling_class.home:
            return ""
        self.candidate_set(scheduling_class, now)  # This adds the rows of new regions.
        rows = [self._columns.index[region] for region in usable]
        preferred = self._preferred(scheduling_class, rows, now)
        return self._first_home(scheduling_class, np.array(rows, np.int64), preferred)

    def _first_home(
        self, scheduling_class: SchedulingClass, rows: Rows, preferred: Sequence[int]
    ) -> str:
        """The task's own `placement` and objective win. A checkpoint or a speed does not."""
        home = scheduling_class.home and self.home_of(scheduling_class.project)
        if not home or scheduling_class.has_failed_at_home:
            return ""
        row = self._columns.index[home]
        if row in preferred:
            return home
        has_own_regions = scheduling_class.prefer and not scheduling_class.prefers_checkpoint
        if preferred and (has_own_regions or scheduling_class.spill_after_ms):
            return ""
        is_by_tariff = scheduling_class.objective in (Objective.COST, Objective.CARBON)
        return home if row in rows and not is_by_tariff else ""

    def _without_avoided(self, scheduling_class: SchedulingClass, rows: Rows, now: Now) -> Rows:
        """Leave out the regions that have recently refused runs, unless no other is left."""
        avoided = self.refusals.avoided(scheduling_class, now.boot_ns)
        if not avoided:
            return rows
        others = [row for row in rows.tolist() if self.regions[row] not in avoided]
        return np.array(others, np.int64) if others else rows

    def low_risk_rows(
        self, scheduling_class: SchedulingClass, rows: Rows, now: Now, waited_ms: int = 0
    ) -> Rows:
        """Return the rows of the regions whose risk of losing the task is acceptable.

        A risk is acceptable if it is close to the lowest, or if the task has already waited for as
        long as the extra risk is expected to cost. A task with links accepts any, because its peers
        are billed while it waits, and may be what fills the safer regions.
        """
        chances = self.candidates.ratings.loss_probabilities(scheduling_class, self.facts(now))
        if chances is None or not len(rows) or scheduling_class.links:
            return rows
        extra_risk = chances[rows] - chances[rows].min()
        accepted: Rows = rows[risk_wait_ms(extra_risk, scheduling_class.work.ms) <= waited_ms]
        return accepted

    def has_preference(self, scheduling_class: SchedulingClass) -> bool:
        """Return whether a scheduling class tries some regions before the others."""
        is_by_tariff = scheduling_class.objective in (Objective.COST, Objective.CARBON)
        is_by_speed = len({*scheduling_class.speeds}) > 1 and scheduling_class.pinned is None
        return bool(scheduling_class.prefer) or is_by_tariff or is_by_speed

    def _preferred(
        self, scheduling_class: SchedulingClass, rows: Sequence[int], now: Now
    ) -> list[int]:
        regions = self._columns.regions
        if scheduling_class.prefer:
            preferred_set = frozenset(scheduling_class.prefer)
            return [row for row in rows if regions[row] in preferred_set]
        if not self.has_preference(scheduling_class):
            return []
        if scheduling_class.objective in (Objective.SUCCESS, Objective.TIME):
            # A faster variant is no reason to prefer a region in which runs often fail.
            rows = self.low_risk_rows(scheduling_class, np.array(rows, np.int64), now).tolist()
        members = (self._fleet.members[regions[row]] for row in rows)
        best = best_regions(scheduling_class, members, self.facts(now))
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

    def rate_offer(
        self, scheduling_class: SchedulingClass, member: FleetMember, offer: Offer, now: Now
    ) -> list[OfferPart]:
        """Split an offer into units that start now and units that would be queued, and rate both.

        If the region reports no wait for the queued units, assume the duration of one run.
        """
        if offer.units <= 0:
            return []
        region, facts = member.hello.region, self.facts(now)
        variant = max(offer.variant, 0)
        _, estimate = estimate_variant(scheduling_class, variant, member, facts)
        hours = estimate.run_ms / HOUR_MS * scheduling_class.relative_size(variant)
        price = quote_class(scheduling_class, variant, member, facts, estimate.run_ms)
        grid = price.grid_g_per_kwh
        over = _over_budget_nanos(scheduling_class, price.nanos)
        reliability = self.history.reliability(region, scheduling_class.kind, now.utc_ms)
        queued_ms = offer.expected_wait_ms or round(estimate.run_ms)
        parts = ((min(offer.units_now, offer.units), 0), (offer.units - offer.units_now, queued_ms))
        return [
            OfferPart(
                region=region,
                units=units,
                wait_ms=wait_ms,
                expected_ms=round(estimate.total_ms(wait_ms)),
                success=reliability.share,
                failure_probability=class_loss_probability(reliability, scheduling_class, member),
                deadline_miss_probability=estimate.miss_probability(
                    wait_ms, scheduling_class.deadline_ms
                ),
                cost_nanos=price.nanos,
                over_budget_nanos=over,
                preempts=wait_ms > 0 and offer.preempts > 0,
                saturated=bool(offer.saturated),
                saturation=member.pressure(devices=scheduling_class.uses_devices).saturation,
                carbon_g_per_kw=None if grid is None else grid * hours,
            )
            for units, wait_ms in parts
            if units > 0
        ]

    def resume_ms(self, scheduling_class: SchedulingClass, region: str, now: Now) -> float:
        """Return the expected time to bring a task's checkpoint to the nodes of a region."""
        return self._estimate(scheduling_class, region, now).resume_ms

    def leaving_ms(self, scheduling_class: SchedulingClass, now: Now) -> float:
        """Return how much longer a task takes to resume outside its checkpoint's region."""
        source = scheduling_class.checkpoint_region
        rows = self.candidate_set(scheduling_class, now).rows[:_MAX_EXPLAINED_REGIONS].tolist()
        others = [self.regions[row] for row in rows if self.regions[row] != source]
        if not others:
            return 0.0
        elsewhere_ms = min(self.resume_ms(scheduling_class, other, now) for other in others)
        return elsewhere_ms - self.resume_ms(scheduling_class, source, now)

    def max_home_wait_ms(
        self, scheduling_class: SchedulingClass, home: str, other: str, now: Now
    ) -> float:
        """Return how long a task waits at home although the region `other` could start it.

        That is the home's notice, plus the time that borrowing would cost. The result is negative
        if `other` stores a checkpoint that takes longer to fetch.
        """
        terms = self._fleet.members[home].terms
        notice_ms = min(max(terms.notice_ms if terms else 0, MINUTE_MS), MAX_NOTICE_MS)
        here = self._estimate(scheduling_class, home, now)
        there = self._estimate(scheduling_class, other, now)
        # A region reports its own caches, so they must not draw a task away from its home.
        cost_ms = max(0.0, there.transfer_ms - here.transfer_ms) + there.resume_ms - here.resume_ms
        if other != scheduling_class.checkpoint_region:
            cost_ms += min(there.reclaim_ms, _MAX_RECLAIM_WAIT_MS)
        return notice_ms + _TEARDOWN_MS + cost_ms

    def soon_at_home(
        self,
        scheduling_class: SchedulingClass,
        home: str,
        parts: Sequence[OfferPart],
        others: Collection[str],
        now: Now,
        waited_ms: int = 0,
    ) -> list[OfferPart]:
        """Return the first of the home's offer parts if it is better than borrowing, or nothing.

        `others` are the regions that it is compared with. Estimates can be wrong, so a task that
        has already waited for the limit no longer accepts one.
        """
        part = next((part for part in parts if part.region == home), None)
        if part is None:
            return []
        if not (part.wait_ms or scheduling_class.checkpoint_region):
            return [part]
        max_wait_ms = min(
            self.max_home_wait_ms(scheduling_class, home, other, now) for other in others or [home]
        )
        if part.wait_ms > max_wait_ms:
            return []
        if part.preempts or not part.wait_ms:
            return [part]
        if waited_ms > max_wait_ms:
            return []
        # The wait is that of the first unit.
        return [part if part.wait_ms <= REROUTE_MS else changed(part, units=1)]

    def _estimate(self, scheduling_class: SchedulingClass, region: str, now: Now) -> TimeEstimate:
        variant, member = scheduling_class.variants[0], self._fleet.members[region]
        _, estimate = estimate_variant(scheduling_class, variant, member, self.facts(now))
        return estimate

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
        is_measured = run.outcome is Outcome.SUCCEEDED and spec.name
        if is_measured and (finished := finished_run(task, self._fleet)):
            name = work_name(task.project, spec.name)
            self.history.record_time(spec.kind, name, finished, now.utc_ms)
        if counts_against(run):  # Try the task's next run in another region first.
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


def _over_budget_nanos(scheduling_class: SchedulingClass, nanos: int) -> int:
    return (
        max(0, nanos - scheduling_class.total.total_nanos)
        if scheduling_class.total is not None
        else 0
    )
