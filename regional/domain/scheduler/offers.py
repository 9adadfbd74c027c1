"""Answer the federation's requests for capacity.

An offer can hold resources for a few seconds. Holds are not stored, because the federation asks
again after a restart.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from itertools import islice
from typing import Protocol

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.lending import Lending
from intertie.model.partners import OWN_FEDERATION, federation_of
from intertie.model.pool import ResourceRequest
from intertie.model.reservations import NodeReservation
from intertie.rules.scheduling.order import service_rate
from regional.domain.effects import EffectBuffer
from regional.domain.jobs.job import Job
from regional.domain.jobs.node_reservations import (
    NO_BOOKED_NODE,
    Openings,
    booked_nodes,
    closed_nodes,
    risks,
)
from regional.domain.jobs.queue import RunQueue
from regional.domain.lending.residency import ResidencyPolicy
from regional.domain.placement.placer import Placer, describe_saturation
from regional.domain.pool.named import GUESTS_NAME_NO_NODES
from regional.domain.pool.nodes import OWNER_USE
from regional.domain.runs.commands import grace_ms
from regional.domain.scheduler.interface import (
    ClusterState,
    Outlook,
    PlaceRun,
    PreemptRun,
    SchedulingPlan,
)
from regional.domain.scheduler.known_wait import known_wait_ms
from regional.domain.scheduler.lent_shares import with_lent_share
from regional.domain.scheduler.start_estimates import StartEstimator
from regional.domain.scheduler.status import MAX_REPORTED
from regional.domain.settings import Site, Timing
from regional.domain.terms.lending_rules import Quota, restrict_to_lent_models
from regional.domain.terms.partner_rules import projects_of
from serverlib.model.federation_session import Offer, OfferRequest
from serverlib.rules.queue_order import priority_number

MAX_HOLDS = 1_000
"""Beyond this many holds, offers are still made but hold nothing."""
_MAX_COUNTED_UNITS = 256
"""Limits how much of the pool's capacity is counted when the target queue length is computed."""
_MAX_TRIED = 8
"""How many units a trial pass adds to the queue. The federation asks again for the others."""


# The parts of `NodePool`, `SchedulingLoop` and `Lender` that offers use. The twin has its own.
class _Pool(Protocol):
    @property
    def reservations(self) -> Sequence[NodeReservation]: ...
    def available(self) -> Placer: ...
    def capacity(self) -> Placer: ...
    def is_blocked_by_owner(self, request: ResourceRequest, /) -> bool: ...


class _Loop(Protocol):
    queue: RunQueue
    timing: Timing

    def what_if(
        self, jobs: Sequence[Job]
    ) -> AbstractContextManager[tuple[ClusterState, SchedulingPlan]]: ...
    def cluster_state(self) -> ClusterState: ...


class _Lender(Protocol):
    policy: Lending

    def quota(self) -> Quota | None: ...
    def lent_again_ms(self, project: str, request: ResourceRequest, /) -> int: ...


@dataclass(slots=True)
class _Hold:
    request: ResourceRequest
    units: int
    expiry_ns: int
    at_home: bool
    closed: Collection[str]


@dataclass(slots=True)
class _Trial:
    """How many units would start or preempt, and what the first one that does neither waits for."""

    started: int
    preempting: int = 0
    victims: int = 0
    unsaved_ms: float = 0.0
    """The work that the victims would lose, in device-ms."""
    blockers: int = 0
    ahead: int = 0
    wait_ms: int = 0


@dataclass(eq=False)
class Offers:
    """Makes offers and tracks their holds. A unit is one run."""

    site: Site
    effects: EffectBuffer
    pool: _Pool
    loop: _Loop
    estimator: StartEstimator
    lender: _Lender
    residency: ResidencyPolicy
    storage_refusal: Callable[[str], str]
    outlook: Callable[[ResourceRequest, str, None], Outlook]
    arriving: Callable[[], Iterable[tuple[ResourceRequest, bool]]]
    """Returns each run that is still fetching its checkpoint, and whether it is at home."""
    unknown_nodes_warning: Callable[[ResourceRequest], str] = lambda _: ""
    why_no_node: Callable[[ResourceRequest], str] = lambda _: ""

    def __post_init__(self) -> None:
        self._holds: dict[tuple[str, str], _Hold] = {}
        """By federation and offer ID."""

    def make_offer(self, request: OfferRequest, *, unavailable: str = "") -> Offer:
        """Offer units of the first variant that starts soonest, and hold them if requested.

        `unavailable` is a passing reason for which the region offers nothing.
        """
        now_ns = self.effects.now.boot_ns
        self._holds = {key: hold for key, hold in self._holds.items() if hold.expiry_ns > now_ns}
        decision = self.residency.check_offer(request, federation_of(request.queue.project))
        if not decision.allowed:
            return self._answer(request, -1, refusal=f"residency: {decision.reason}")
        if refusal := self.storage_refusal(request.queue.project):
            return changed(self._answer(request, -1, refusal), is_storage_full=True)
        if unavailable:
            return self._answer(request, 0, refusal=unavailable)
        policy = self.lender.policy
        if request.at_home and request.queue.project not in policy.home_projects:
            request = changed(request, at_home=False)
        if not request.at_home:
            if any(each.only_nodes for each in request.resource_requests):
                return self._answer(request, -1, refusal=GUESTS_NAME_NO_NODES)
            as_guest = tuple(each.as_guest() for each in request.resource_requests)
            return self._offer_best_variant(changed(request, resource_requests=as_guest))
        offer = self._offer_best_variant(request)
        warnings = map(self.unknown_nodes_warning, request.resource_requests)
        return changed(offer, node_warning=next(warnings, ""))

    def _offer_best_variant(self, request: OfferRequest) -> Offer:
        offers: dict[ResourceRequest, tuple[Offer, Job]] = {}
        for variant, requested in enumerate(request.resource_requests):
            jobs = [job for job in self._jobs(request, requested) if job.resources not in offers]
            if options := [(self._offer_variant(request, job), job) for job in jobs]:
                offer, job = min(options, key=lambda option: _delay(option[0]))
                offers[job.resources] = changed(offer, variant=variant), job
        if offers:
            offer, job = min(offers.values(), key=lambda option: _delay(option[0]))
            if sum(each.units_now > 0 for each, _ in offers.values()) > 1:
                offer = changed(offer, units=offer.units_now)  # The rest can start on another.
            if request.wants_known_wait and not offer.units_now:
                offer = changed(offer, known_wait_ms=self._known_wait_ms(job))
            return self._hold(request, job, offer)
        return self._refuse(request)

    def decline(self, request: OfferRequest, reason: str) -> Offer:
        """Offer nothing, for a reason that will last."""
        return self._answer(request, -1, refusal=reason)

    def _jobs(self, request: OfferRequest, requested: ResourceRequest) -> Iterator[Job]:
        """Yield the ways in which a variant could run: on nodes that it has booked, and on any."""
        capacity, policy = self.pool.capacity(), self.lender.policy
        job = self._job(request, requested)
        booked = booked_nodes(self.pool.reservations, job, self.effects.now.utc_ms)
        if booked and job.is_guest:
            listed = projects_of(policy.projects, federation_of(job.project))
            if capacity.fits(requested, only=booked):
                yield changed(job, is_booked=True)
            quota = self.lender.quota()
            is_lent = quota is None or quota.could_admit(job.project, requested)
            if not is_lent or (listed and job.project not in listed):
                return
        resources = requested if request.at_home else restrict_to_lent_models(policy, requested)
        if resources is None:
            return
        if capacity.fits(resources) or self.outlook(resources, job.project, None).slots:
            yield changed(job, resources=resources)

    def _closed_nodes(self, job: Job) -> set[str]:
        nodes = self.pool.capacity().nodes
        return closed_nodes(self.pool.reservations, job, self.effects.now.utc_ms, nodes)

    def _refuse(self, request: OfferRequest) -> Offer:
        """Answer a request that fits no node that it may use."""
        now_ms = self.effects.now.utc_ms
        for variant, requested in enumerate(request.resource_requests):
            job = self._job(request, requested)
            is_holder = job.is_guest and booked_nodes(self.pool.reservations, job, now_ms)
            fits_unbooked_node = is_holder and self.pool.capacity().fits(requested)
            if not fits_unbooked_node and self.pool.is_blocked_by_owner(requested):
                return self._answer(request, variant, refusal=OWNER_USE)
            if problem := self.why_no_node(requested):
                return self._answer(request, -1, refusal=problem)
            if problem := self.outlook(requested, request.queue.project, None).detail:
                return self._answer(request, variant, refusal=problem)
            if is_holder:
                refused = self._answer(request, variant, refusal=NO_BOOKED_NODE)
                return changed(refused, reservation=NO_BOOKED_NODE)
        return self._answer(request, -1, refusal="no node could ever run it")

    def consume(self, federation: str, offer_id: str) -> None:
        """Release one unit of a hold, because it was assigned."""
        hold = self._holds.get((federation, offer_id))
        if hold is not None:
            hold.units -= 1
            if hold.units <= 0:
                del self._holds[federation, offer_id]

    def release(self, federation: str, offer_id: str) -> None:
        """Release the rest of a hold."""
        self._holds.pop((federation, offer_id), None)

    def _hold(self, request: OfferRequest, job: Job, offer: Offer) -> Offer:
        federation = federation_of(request.queue.project)
        count = sum(holder == federation for holder, _ in self._holds)
        if not (request.hold_ms and offer.units and count < MAX_HOLDS):
            return offer
        expiry_ns = self.effects.now.boot_ns + request.hold_ms * NS_PER_MS
        self._holds[federation, request.id] = _Hold(
            job.resources,
            max(offer.units_now, 1),
            expiry_ns,
            request.at_home,
            self._closed_nodes(job),
        )
        return changed(offer, hold_ms=request.hold_ms)

    def _offer_variant(self, request: OfferRequest, job: Job) -> Offer:
        """Return how many units the region accepts, how soon they start, and what is reserved."""
        offer = self._count_units(request, job)
        reservations, now_ms = self.pool.reservations, self.effects.now.utc_ms
        if not reservations:
            return offer
        if offer.units_now:
            return changed(
                offer, reservation=risks(reservations, job, now_ms, self.pool.available())
            )
        openings = Openings(reservations, self.pool.capacity())
        text = openings.obstacles(job, now_ms)
        if not text or self.outlook(job.resources, job.project, None).slots:
            return changed(offer, reservation=text)
        opens_ms = openings.first_ms(job, now_ms)
        if opens_ms is None:  # A place in the queue could be a place for ever.
            return changed(self._answer(request, 0, refusal=text), reservation=text)
        wait_ms = max(offer.expected_wait_ms, opens_ms - now_ms)
        return changed(offer, expected_wait_ms=wait_ms, reservation=text)

    def _count_units(self, request: OfferRequest, job: Job) -> Offer:
        resources = job.resources
        closed = self._closed_nodes(job)
        quota = self.lender.quota() if job.is_guest else None
        # What was only offered to a guest must not send a task away from its home.
        # Holds cost nothing, so those of a partner must not keep the pool from other federations.
        holds = [
            hold
            for (holder, _), hold in self._holds.items()
            if holder in (OWN_FEDERATION, federation_of(job.project))
            and (hold.at_home or not request.at_home)
        ]
        available = self.pool.available()
        capacity = self.pool.capacity()
        resources = with_lent_share(resources, request.queue.project, quota, capacity, available)
        lent = request.count
        if quota is not None:
            lent = quota.units(request.queue.project, resources, request.count)
        # A short queue keeps the nodes busy between two routing rounds of the federation.
        slots, pilots = (
            available.count_when_empty(resources, _MAX_COUNTED_UNITS),
            self.outlook(resources, request.queue.project, None),
        )
        queue_target = min(2 * max(slots, pilots.slots), self.site.max_queue)
        with available.what_if():
            self._subtract_promised(holds, at_home=request.at_home)
            units_now = 0
            if lent and not self.loop.queue:
                units_now = available.count(resources, lent, excluded=closed)
            trial = _Trial(units_now)
            if not units_now:
                trial = self._try(request, changed(job, resources=resources), queue_target)
            limit, saturated = self._avoid_saturation(resources, lent)
        if not slots:  # The estimator leaves out the runs that fit no connected node.
            classes = self.loop.queue.classes.items()
            trial.ahead = sum(
                len(jobs)
                for group, jobs in classes
                if changed(group.resources, max_share=0) == resources
            )
            trial.wait_ms = pilots.wait_ms
        elif pilots.wait_ms:
            trial.wait_ms = min(trial.wait_ms, pilots.wait_ms)
        if quota is not None and not quota.could_admit(request.queue.project, resources):
            trial.wait_ms = 0  # Only the owner knows when more will be lent.
        held = 0 if trial.started else sum(hold.units for hold in holds)
        queued = max(0, queue_target - trial.ahead - held)
        units, refusal = min(limit, trial.started + queued), "its queue is full"
        if trial.preempting:
            units = trial.started + trial.preempting
            if request.at_home and trial.victims:
                trial.wait_ms = max(trial.wait_ms, self.lender.policy.notice)
        elif not lent:
            # Without a reservation, a large run would never find enough of the quota free at once.
            units, refusal = int(trial.blockers > 1), "nothing more is lent now"
        return changed(
            self._answer(request, 0, "" if units else refusal),
            units=units,
            units_now=min(units, trial.started),
            expected_wait_ms=trial.wait_ms,
            position=trial.ahead + 1 if trial.wait_ms else 0,
            preempts=trial.victims,
            destroyed_ms=round(
                trial.unsaved_ms / max(1, trial.preempting) / service_rate(resources)
            ),
            saturated=saturated,
        )

    def _subtract_promised(self, holds: Iterable[_Hold], *, at_home: bool) -> None:
        """Allocate, within a what-if, what other offers hold and what arriving runs will take."""
        available = self.pool.available()
        for hold in holds:
            available.count(hold.request, hold.units, allocate=True, excluded=hold.closed)
        for promised, is_promised_at_home in self.arriving():
            if is_promised_at_home or not at_home:
                available.count(promised, 1, allocate=True)

    def _avoid_saturation(self, resources: ResourceRequest, units: int) -> tuple[int, str]:
        """Return how many units to offer, and a text if they would start on saturated nodes."""
        nodes = self.pool.available()
        if not nodes.saturated or not units:
            return units, ""
        elsewhere = nodes.count(resources, units, excluded=nodes.saturated)
        if elsewhere == nodes.count(resources, units):
            return units, ""
        return (elsewhere, "") if elsewhere else (units, describe_saturation(nodes.saturated))

    def _known_wait_ms(self, job: Job) -> int:
        """Return the known wait for both nodes and lent quantity, or 0."""
        resources = job.resources
        waits = [known_wait_ms(self.loop.cluster_state(), job)]
        quota = self.lender.quota()
        if job.is_guest and quota is not None and not quota.units(job.project, resources, 1):
            waits.append(self.lender.lent_again_ms(job.project, resources))
        return max(waits) if all(waits) else 0

    def _job(self, request: OfferRequest, resources: ResourceRequest) -> Job:
        is_endless = request.queue.interactive
        limits = self.lender.policy.run_limits(at_home=request.at_home, is_endless=is_endless)
        save_ms = grace_ms(request.write_ms, self.loop.timing.notice_ms)
        return Job(
            key="",
            project=request.queue.project,
            priority=priority_number(request.queue.priority, at_home=request.at_home),
            resources=resources,
            queued_ms=self.effects.now.utc_ms,
            info=changed(request.queue, weight=max(1, request.queue.weight)),
            interruptible=request.interruptible,
            timeout_ms=request.timeout_ms or limits.default_ms,
            is_timeout_default=bool(limits.default_ms and not request.timeout_ms),
            grace_ms=save_ms,
            estimate_ms=request.estimate_ms,
            checkpoint_ms=request.checkpoint_ms,
            user=request.user,
            leave_ms=save_ms if request.at_home else max(save_ms, self.lender.policy.notice),
        )

    def _try(self, request: OfferRequest, job: Job, queue_target: int) -> _Trial:
        """Find out what the scheduler would do if some of the units joined the queue now."""
        now_ms = self.effects.now.utc_ms
        # These keys sort after those of real runs.
        jobs = {f"~{i}": changed(job, key=f"~{i}") for i in range(min(request.count, _MAX_TRIED))}
        with self.loop.what_if(list(jobs.values())) as (state, plan):
            held = [each for each in plan.reservations if each.job.key in jobs]
            stops = (d for d in plan.decisions if isinstance(d, PreemptRun) and d.by.key in jobs)
            victims = [state.running.by_key[stop.run_key] for stop in stops]
            trial = _Trial(
                started=sum(isinstance(d, PlaceRun) and d.run_key in jobs for d in plan.decisions),
                preempting=sum(each.is_preempting for each in held),
                victims=len(victims),
                unsaved_ms=sum(
                    max(0, now_ms - run.saved_ms) * service_rate(run.job.resources)
                    for run in victims
                ),
                blockers=len(held[0].blockers) if held else 0,
            )
            depth = queue_target + 1 if request.hold_ms else MAX_REPORTED
            for estimate in islice(self.estimator.estimates(state, plan), depth):
                is_unit = estimate.job.key in jobs
                trial.ahead = estimate.position - is_unit
                trial.wait_ms = max(1, estimate.start_ms - now_ms)
                if is_unit:
                    break
        if trial.started == len(jobs):
            trial.wait_ms = 0
        return trial

    def _answer(self, request: OfferRequest, variant: int, refusal: str) -> Offer:
        return Offer(
            id=request.id,
            units=0,
            units_now=0,
            expected_wait_ms=0,
            hold_ms=0,
            incarnation=self.site.incarnation,
            variant=variant,
            refusal=refusal,
            staging_allowance_ms=self.loop.timing.staging_allowance_ms,
            notice_ms=self.loop.timing.notice_ms,
            pilot_grace_ms=min((each.grace_ms for each in self.site.providers), default=0),
        )


def _delay(offer: Offer) -> tuple[bool, bool, int]:
    """Return a sort key for the offers of a task's variants."""
    return not offer.units, not offer.units_now, 0 if offer.units_now else offer.expected_wait_ms
