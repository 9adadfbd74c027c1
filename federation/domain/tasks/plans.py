"""Answer `plan` requests: predict where a spec would run, with the code that routes real tasks.

Feasible regions are asked for offers that reserve nothing. A region that a what-if scenario changes
is evaluated from its summary only, because its offer would describe its real state.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from federation.domain.billing.projects import Projects
from federation.domain.effects import EffectBuffer
from federation.domain.events import PlanTask
from federation.domain.membership.fleet import Fleet, FleetMember
from federation.domain.membership.registry import RegionRegistry
from federation.domain.membership.what_if import WhatIf
from federation.domain.offers.rounds import clamp_offer, offer_request
from federation.domain.routing.checkpoint_limits import region_warnings
from federation.domain.routing.conclusion import with_scores
from federation.domain.routing.device_notes import describe_drivers, describe_sizes, tcp_warnings
from federation.domain.routing.duration import describe_length
from federation.domain.routing.fitting import format_request
from federation.domain.routing.lending import guest_terms, run_time_warnings
from federation.domain.routing.move_time import with_move_pause
from federation.domain.routing.off_peak import StartTimes, may_wait
from federation.domain.routing.remedies import price_warnings, remedy_for
from federation.domain.routing.router import Router
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.score import Scorer, assumed_offer
from federation.domain.routing.verdicts import verdict
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.admission import origin_error
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.dependencies import with_input_locations
from intertie.model.queueing import UNKNOWN_WAIT_MS
from intertie.model.report_limits import MAX_DETAIL_BYTES
from intertie.model.spec import Replicas, TaskSpec
from intertie.model.states import WaitReason
from intertie.model.task import Check, Plan, Verdict
from intertie.model.texts import shortened
from intertie.model.units import format_millis
from serverlib.model.federation_session import Offer


@dataclass(slots=True)
class _PendingPlan:
    """A plan that waits for the offers of `regions` until `until_ns`."""

    correlation_id: int
    spec: TaskSpec
    scheduling_class: SchedulingClass
    what_if: WhatIf
    verdicts: list[Verdict]
    regions: set[str]
    until_ns: int
    offers: dict[str, Offer] = field(default_factory=dict)
    variants: dict[str, tuple[int, ...]] = field(default_factory=dict)


class Planner:
    """Collects offers for plans. `request_ids` is shared with the offer rounds."""

    def __init__(
        self,
        effects: EffectBuffer,
        timing: Timing,
        fleet: Fleet,
        router: Router,
        registry: RegionRegistry,
        tasks: TaskStore,
        projects: Projects,
        request_ids: Iterator[int],
        service_regions: Callable[[TaskSpec, SchedulingClass, Replicas], list[str]],
    ) -> None:
        self._effects = effects
        self._timing = timing
        self._fleet = fleet
        self._router = router
        self._registry = registry
        self._tasks = tasks
        self._projects = projects
        self._request_ids = request_ids
        self._service_regions = service_regions
        self._pending: dict[str, _PendingPlan] = {}

    @property
    def deadline(self) -> int | None:
        """When the next plan stops waiting for offers (boot_ns)."""
        return min(plan.until_ns for plan in self._pending.values()) if self._pending else None

    def plan(self, event: PlanTask) -> None:
        """Evaluate every region, and ask the feasible ones for an offer."""
        if rejection := self._validate(event):
            self._effects.fail(event.correlation_id, rejection)
            return
        what_if, now = event.what_if, self._effects.now
        event = changed(event, spec=self._router.with_default_sizes(event.spec, event.project, now))
        # This is the class of a task that is submitted now, so the plan sees its rejections.
        scheduling_class = self._router.classes.of(
            with_input_locations(event.spec, event.producers),
            (),
            event.project,
            price_epoch=self._router.prices.epoch,
            source_digests=event.source_digests,
        )
        scheduling_class = self._router.classes.of_user(
            scheduling_class, event.principal, event.user
        )
        scheduling_class = scheduling_class.with_features(event.payload_features)
        facts = self._router.facts(now, what_if)
        members = sorted(what_if.members(self._fleet.members).items())
        verdicts = [verdict(scheduling_class, member, facts) for _, member in members]
        pending = _PendingPlan(
            event.correlation_id,
            event.spec,
            scheduling_class,
            what_if,
            verdicts,
            {v.region for v in verdicts if v.feasible and not what_if.affects(v.region)},
            now.boot_ns + self._timing.offer_wait_ms * NS_PER_MS,
        )
        if not pending.regions:
            self._reply(pending)
            return
        request_id = f"p{next(self._request_ids)}"
        self._pending[request_id] = pending
        work_ms = scheduling_class.work.ms
        info = self._projects.queue_info_of_spec(
            event.project, event.principal, event.spec, work_ms
        )
        for region in sorted(pending.regions):
            variants = self._router.variants_to_ask(scheduling_class, region, facts)
            pending.variants[region] = variants
            request = offer_request(request_id, scheduling_class, info, region, variants)
            self._effects.send(region, request)

    def on_offer(self, region: str, offer: Offer) -> bool:
        """Add an offer to its plan. Return False if it belongs to no pending plan."""
        pending = self._pending.get(offer.id)
        if pending is None or region not in pending.regions:
            return False
        pending.offers[region] = clamp_offer(offer, pending.variants[region])
        if pending.regions <= pending.offers.keys():
            del self._pending[offer.id]
            self._reply(pending)
        return True

    def tick(self) -> None:
        """Answer the plans that have timed out, with the offers received so far."""
        for request_id, pending in list(self._pending.items()):
            if pending.until_ns <= self._effects.now.boot_ns:
                del self._pending[request_id]
                self._reply(pending)

    def _validate(self, event: PlanTask) -> IntertieError | None:
        if unknown := event.what_if.unknown_regions(self._fleet.members):
            return invalid("what_if", f"there is no region {', '.join(unknown)}")
        if idle := event.what_if.regions_without_devices(self._fleet.members):
            return invalid("what_if", f"{', '.join(idle)} has no devices: this changes nothing")
        return origin_error(event.spec, self._registry.records) or self._projects.entitlement_error(
            event.project, event.spec
        )

    def _reply(self, pending: _PendingPlan) -> None:
        with self._router.errors.contain():
            self._effects.reply(
                pending.correlation_id, self._with_pause(pending, self._plan_of(pending))
            )
            return
        remedy = "Ask an administrator to report the error in the federation's log."
        failure = error(Reason.INTERNAL, "The plan caused an internal error.", remedy=remedy)
        self._effects.fail(pending.correlation_id, failure)

    def _with_pause(self, pending: _PendingPlan, plan: Plan) -> Plan:
        facts = self._router.facts(self._effects.now)
        plan = changed(plan, length=describe_length(pending.scheduling_class))
        return with_move_pause(plan, pending.scheduling_class, self._fleet.members, facts)

    def _plan_of(self, pending: _PendingPlan) -> Plan:
        verdicts = tuple(
            _with_offer(pending, self._for_offered(pending, v)) for v in pending.verdicts
        )
        sizes = describe_sizes(pending.spec)
        sizes += describe_drivers(pending.spec, verdicts, self._fleet.members)
        warnings = region_warnings(pending.spec, pending.offers, self._fleet.members)
        warnings += tcp_warnings(pending.scheduling_class.requests, verdicts, self._fleet.members)
        warnings += _unused_variants(pending.scheduling_class, verdicts)
        warnings += price_warnings(verdicts)
        at_home = pending.offers.get(pending.scheduling_class.home)
        if at_home is not None and at_home.node_warning:
            warnings += (at_home.node_warning,)
        if plan := self._off_peak_plan(pending, verdicts):
            return changed(plan, warnings=warnings, sizes=sizes)
        scheduling_class = pending.scheduling_class
        members = pending.what_if.members(self._fleet.members)
        facts = self._router.facts(self._effects.now, pending.what_if)
        offers = dict(pending.offers)
        for v in verdicts:
            if v.units_now and pending.what_if.affects(v.region):
                offers[v.region] = assumed_offer(v.variant)
        usable = [
            (v.region, offers[v.region]) for v in verdicts if v.feasible and v.region in offers
        ]
        free = {v.region: v.factor("free_units") for v in verdicts}
        scorer = Scorer(scheduling_class, members, facts, self._router.weights, free.__getitem__)
        plan = Plan(verdicts=verdicts, warnings=warnings, sizes=sizes)
        plan = with_scores(plan, scheduling_class, scorer, usable, members, facts)
        if pending.spec.service is not None:
            plan = self._with_first_replica(plan, pending, pending.spec.service.replicas)
        warnings = (*plan.warnings, *run_time_warnings(scheduling_class, verdicts, members))
        if plan.chosen:
            warnings += _reclaim_warnings(scheduling_class, members[plan.chosen])
            warnings += tuple(
                f"in {v.region}, {v.reservation}. The task would be stopped before that, and "
                "queued again."
                for v in verdicts
                if v.region == plan.chosen and v.units_now and v.reservation
            )
        remedy = plan.remedy
        if not any(v.feasible and (v.units_now or v.preempts) for v in verdicts):
            timed_out = pending.regions - pending.offers.keys()
            remedy = remedy_for(
                scheduling_class, verdicts, members, self._tasks.at_region, timed_out
            )
        return changed(plan, remedy=remedy, warnings=warnings)

    def _with_first_replica(self, plan: Plan, pending: _PendingPlan, replicas: Replicas) -> Plan:
        """Choose as the service controller does, which asks for no offers."""
        ranked = self._service_regions(pending.spec, pending.scheduling_class, replicas)
        feasible = {v.region for v in plan.verdicts if v.feasible}
        required = [each.name for each in replicas.regions if each.bounds[0]]
        first = next((region for region in (*required, *ranked) if region in feasible), "")
        if first in ("", plan.chosen):
            return plan
        why = "a service takes a listed or preferred region, its home, or the best free one"
        return changed(plan, chosen=first, conclusion=f"It goes to {first}, because {why}.")

    def _for_offered(self, pending: _PendingPlan, v: Verdict) -> Verdict:
        """Make a verdict describe the variant that the region has offered."""
        offer, member = pending.offers.get(v.region), self._fleet.members.get(v.region)
        if not v.variants or offer is None or member is None or offer.variant < 0:
            return v
        if offer.variant != v.variant:
            facts = self._router.facts(self._effects.now, pending.what_if)
            v = verdict(pending.scheduling_class, member, facts, offer.variant)
        asked = pending.variants[v.region]
        passed_over = asked[: asked.index(offer.variant)] if offer.units_now else asked
        units = dict.fromkeys(passed_over, 0) | {offer.variant: offer.units_now}
        rows = (changed(row, units_now=units.get(row.variant, row.units_now)) for row in v.variants)
        return changed(v, variants=tuple(rows))

    def _off_peak_plan(self, pending: _PendingPlan, verdicts: tuple[Verdict, ...]) -> Plan | None:
        """Return the plan of a task that would wait for cheaper or greener hours."""
        scheduling_class = pending.scheduling_class
        if not may_wait(scheduling_class, facts := self._router.facts(self._effects.now)):
            return None
        members = pending.what_if.members(self._fleet.members)
        feasible = (members[v.region] for v in verdicts if v.feasible)
        starts = StartTimes(scheduling_class, feasible, facts)
        if (start := starts.best(scheduling_class.deadline_ms)) is None:
            return None
        return Plan(verdicts=verdicts, chosen=start.region, wait=starts.wait_for(start))


def _reclaim_warnings(scheduling_class: SchedulingClass, member: FleetMember) -> tuple[str, ...]:
    """Warn if a task without checkpoints would borrow a machine that can be taken back."""
    terms = guest_terms(scheduling_class, member)
    if terms is None or not terms.reclaims_for_home or scheduling_class.checkpoint.interval:
        return ()
    return (
        (
            f"{member.hello.region} stops guests when its own people need the machine, with a "
            f"notice of {format_millis(terms.notice_ms)}. The task would then start again. Add a "
            "`checkpoint` section, or set `tolerance.reclaimable: false` to wait for a safe place."
        ),
    )


def _unused_variants(
    scheduling_class: SchedulingClass, verdicts: tuple[Verdict, ...]
) -> tuple[str, ...]:
    """Warn about each variant that no region can run. If none can run, the remedy says so."""
    if any(len(v.variants) < len(scheduling_class.requests) for v in verdicts):
        return ()
    usable = {row.variant for v in verdicts if v.feasible for row in v.variants if row.feasible}
    return tuple(
        f"run.variants[{index}]: no region can run this variant now; it needs "
        + shortened(format_request(request), MAX_DETAIL_BYTES)
        for index, request in enumerate(scheduling_class.requests)
        if usable and index not in usable
    )


def _with_offer(pending: _PendingPlan, v: Verdict) -> Verdict:
    """Correct a verdict, which is based on a summary, with the region's offer."""
    if not v.feasible or pending.what_if.affects(v.region):
        return v
    offer = pending.offers.get(v.region)
    if offer is None:
        return changed(v, units_now=0, assumed=(*v.assumed, "offer timed out: start time unknown"))
    v = changed(v, position=offer.position, preempts=offer.preempts, reservation=offer.reservation)
    v = changed(v, saturated=offer.saturated or v.saturated)
    v = changed(v, staging_allowance_ms=offer.staging_allowance_ms)
    wait_ms = offer.expected_wait_ms if offer.expected_wait_ms < UNKNOWN_WAIT_MS else None
    if offer.refusal and offer.variant >= 0:  # It fits, but the region is full or lends no more.
        return changed(v, units_now=0, expected_wait_ms=wait_ms or None)
    if offer.refusal:
        return changed(
            v,
            feasible=False,
            units_now=0,
            reason=WaitReason.NO_MATCHING_REGION,
            checks=(*v.checks, Check("offer", "an offer", offer.refusal, False)),
        )
    return changed(v, units_now=offer.units_now, expected_wait_ms=wait_ms, variant=offer.variant)
