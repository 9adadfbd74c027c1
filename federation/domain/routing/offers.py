"""Rounds of offers: ask the drawn regions, wait, hand out tasks, let the rest go.

Why offers at all: a summary is old when it arrives, and several replicas send to the same region.
A fresh offer with a short hold keeps tasks from piling up where a summary said there was room.
A link has credit for so many offers at a time; a class that prefers some regions asks these first,
and the others when the preferred ones have given it nothing for `spill_after`.
"""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from federation.domain.events import GrantRead, ReadGrant, Send, SendAssignment
from federation.domain.regions.fleet import MS, Member
from federation.domain.restore.region_resync import last_heard
from federation.domain.routing.decisions import DECISION
from federation.domain.routing.quote import quote
from federation.domain.routing.ranking import bearable, ranked
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.verdicts import why_waiting
from federation.domain.tasks import lifecycle
from federation.domain.tasks.assignment import grant_of, stored
from federation.domain.tasks.ledger import Shortfall
from federation.domain.tasks.queue import ClassQueue, DelayedTask, OfferRound
from intertie.errors import IntertieError, Reason, error
from intertie.metering.grant import Grant, resources_of
from intertie.model.decision import Decision, OfferPart
from intertie.model.federation_session import LastSeenRun, Offer, OfferRelease, OfferRequest
from intertie.model.names import order_of_id, shard_of_id
from intertie.model.states import RegionState, TaskState, WaitReason
from intertie.model.task import Run, Task, Wait
from intertie.model.validate import resource_requests
from intertie.runtime.effects import Write
from intertie.values import changed

if TYPE_CHECKING:
    from federation.domain.core import FederationCore

MAX_UNITS = 256
"""Most units that one round asks for."""
MAX_OUTSTANDING_OFFERS = 32
"""Offers that a region may owe a replica at a time: a slow region is not asked ever more."""
LOCAL_RETRIES = 2
"""How often a region may place a run again by itself, see contract.md (retries)."""
_BACKOFF_MS = 200
_BACKOFF_MOST_MS = 10_000
_NEWS_PARTS, _NEWS_MOST_MS = 4, 1_000
"""News let a class look again after this part of its backoff, and after a second at the latest."""
_BUDGET_RETRY_MS = 60_000
_TOLD = 8
"""Regions that are looked at to say why a class waits."""


class Offers:
    """The rounds of all classes of waiting tasks."""

    def __init__(self, core: "FederationCore") -> None:
        self._core = core
        self._rounds: dict[str, ClassQueue] = {}
        self._owed: Counter[str] = Counter()
        self._next = 0

    # --- questions that change nothing -----------------------------------------------------------

    def has_match(self, scheduling_class: SchedulingClass) -> bool:
        """Whether any of today's members could ever run it, were it reachable and free."""
        return self._core.router.could_ever(scheduling_class, self._core.now)

    def unmatched(self, scheduling_class: SchedulingClass) -> IntertieError:
        """The error of a client that asked to fail when nothing matches."""
        _, detail = self._why_nothing(scheduling_class)
        return error(
            Reason.NO_MATCHING_REGION,
            f"No region could ever run this: {detail}.",
            remedy="Ask for less, or leave fail_if_unmatched out to wait for a region that can.",
        )

    def next_id(self, prefix: str) -> str:
        """An id for an OfferRequest, unique in this life of the core."""
        self._next += 1
        return f"{prefix}{self._next}"

    def _why_nothing(self, scheduling_class: SchedulingClass) -> tuple[WaitReason, str]:
        return why_waiting(self._core.router.nearest(scheduling_class, self._core.now, _TOLD))

    # --- rounds ----------------------------------------------------------------------------------

    def tick(self) -> None:
        """Begin and end the rounds that are due."""
        now_ns = self._core.now.boot_ns
        for waiting in self._core.queue.classes():
            if waiting.round is not None and waiting.round.until_ns <= now_ns:
                self._end(waiting, waiting.round)
            if waiting.round is None and waiting.tasks and waiting.due_ns <= now_ns:
                self._begin(waiting)

    def answered(self, member: Member, offer: Offer) -> None:
        """A region answers; offers of ended rounds are let go."""
        waiting = self._rounds.get(offer.id)
        current = waiting.round if waiting is not None else None
        region = member.hello.region
        if waiting is None or current is None or region not in current.regions:
            if offer.units:
                self._send(region, OfferRelease(id=offer.id))
            return
        current.offers[region] = clamp_offer(offer, len(waiting.scheduling_class.shapes))
        if current.is_complete or current.is_overdue:
            self._close(waiting, current)

    def _end(self, waiting: ClassQueue, current: OfferRound) -> None:
        """The time for offers is over. If nobody has answered, the first one will do, for a while.

        To ask others instead would only be more work for regions that are slow under their load.
        """
        if current.offers or current.is_overdue:
            self._close(waiting, current)
            return
        timing = self._core.timing
        current.is_overdue = True
        current.until_ns += max(0, timing.hold_ms - timing.offer_wait_ms) * MS

    def forget_region(self, region: str) -> None:
        """A region's link broke: no round waits for it any longer."""
        for waiting in self._core.queue.classes():
            current = waiting.round
            if current is None or region not in current.regions:
                continue
            current.regions = tuple(r for r in current.regions if r != region)
            current.offers.pop(region, None)
            self._owed[region] -= 1
            if current.is_complete:
                self._close(waiting, current)

    def _begin(self, waiting: ClassQueue) -> None:
        assert waiting.round is None, "one round of a class at a time"
        assert waiting.tasks, "a round for nobody"
        core, scheduling_class = self._core, waiting.scheduling_class
        preferred = core.router.has_preference(scheduling_class) and not self._has_spilled(waiting)
        closed = [region for region, owed in self._owed.items() if owed >= MAX_OUTSTANDING_OFFERS]
        waited_ms = (core.now.boot_ns - next(iter(waiting.tasks.values()))) // MS
        drawn = core.router.draw(
            scheduling_class, core.now, preferred=preferred, closed=closed, waited_ms=waited_ms
        )
        if not drawn.regions:
            self._wait(waiting, WaitReason.NO_MATCHING_REGION, "")
            waiting.explain = partial(self._why_nothing, scheduling_class)
            return
        current = OfferRound(
            id=self.next_id("o"),
            regions=drawn.regions,
            until_ns=core.now.boot_ns + core.timing.offer_wait_ms * MS,
            sample=drawn,
            preferred=preferred,
        )
        waiting.round = current
        self._rounds[current.id] = waiting
        request = OfferRequest(
            id=current.id,
            resource_requests=scheduling_class.shapes,
            count=min(len(waiting.tasks), MAX_UNITS),
            hold_ms=core.timing.hold_ms,
            within=scheduling_class.within,
            not_within=scheduling_class.not_within,
            excluded=scheduling_class.excluded,
        )
        for region in drawn.regions:
            self._owed[region] += 1
            self._send(region, request)

    def _has_spilled(self, waiting: ClassQueue) -> bool:
        """Whether the preferred regions have given nothing for as long as the class would wait."""
        if not waiting.preferred_empty_since_ns:
            return False
        waited_ns = self._core.now.boot_ns - waiting.preferred_empty_since_ns
        return waited_ns >= waiting.scheduling_class.spill_after_ms * MS

    def _close(self, waiting: ClassQueue, current: OfferRound) -> None:
        assert waiting.round is current, "the round that ends is the present one"
        del self._rounds[current.id]
        for region in current.regions:
            self._owed[region] -= 1
            assert self._owed[region] >= 0, "more offers came than were asked for"
        lots = self._ranked(waiting, current)
        given = self._choose(waiting, current, lots)
        for region, offer in sorted(current.offers.items()):
            taken = given.get(region, 0)
            if taken < offer.units:
                self._send(region, OfferRelease(id=offer.id))
            self._remember(waiting.scheduling_class, region, offer, taken)
        if given:
            waiting.empty_rounds, waiting.due_ns, waiting.wait = 0, self._core.now.boot_ns, None
            waiting.preferred_empty_since_ns = (
                waiting.preferred_empty_since_ns if not current.preferred else 0
            )
        else:
            self._got_nothing(waiting, current)
        self._core.queue.end_round(waiting)

    def _got_nothing(self, waiting: ClassQueue, current: OfferRound) -> None:
        refusals = "; ".join(f"{r}: {o.refusal}" for r, o in current.offers.items() if o.refusal)
        if current.preferred and not waiting.preferred_empty_since_ns:
            waiting.preferred_empty_since_ns = self._core.now.boot_ns
        detail = refusals or "no region has room now"
        if current.sample.spared:
            detail += f"; {current.sample.spared} more keep runs too badly to be asked yet"
        self._wait(waiting, WaitReason.NO_CAPACITY, detail)
        if current.preferred:  # the others are tried as soon as the class would wait no longer
            spills_ns = (
                waiting.preferred_empty_since_ns + waiting.scheduling_class.spill_after_ms * MS
            )
            waiting.due_ns = max(self._core.now.boot_ns, min(waiting.due_ns, spills_ns))

    def _remember(
        self, scheduling_class: SchedulingClass, region: str, offer: Offer, taken: int
    ) -> None:
        memory = self._core.router.rejections
        if taken:
            memory.forgive(scheduling_class, region)
        elif not offer.units_now:
            memory.note(scheduling_class, region, self._core.now.boot_ns)

    # --- the choice ------------------------------------------------------------------------------

    def _ranked(self, waiting: ClassQueue, current: OfferRound) -> list[OfferPart]:
        """The lots of all offers that still stand, the best first."""
        core, scheduling_class = self._core, waiting.scheduling_class
        lots: list[OfferPart] = []
        for region, offer in current.offers.items():
            member = core.fleet.members.get(region)
            if (
                member is None
                or not member.session
                or member.hello.incarnation != offer.incarnation
            ):
                continue
            if member.state is not RegionState.ACTIVE:
                continue  # decided since it was asked
            if self._within_hourly_budget(scheduling_class, region, offer):
                lots += core.router.lots(scheduling_class, member, offer, core.now)
        if current.preferred and scheduling_class.prefer:
            # To wait at a preferred region is not better than to wait for it here.
            lots = [lot for lot in lots if lot.wait_ms <= scheduling_class.spill_after_ms]
        lots = bearable(lots, len(current.regions) + current.sample.spared)
        return ranked(lots, scheduling_class.objective, scheduling_class.work.ms)

    def _within_hourly_budget(
        self, scheduling_class: SchedulingClass, region: str, offer: Offer
    ) -> bool:
        """Check the offered variant, which may cost more than the one that routing checked."""
        if scheduling_class.per_hour is None:
            return True
        shape = scheduling_class.shapes[max(offer.variant, 0)]
        price = quote(shape, self._core.router.prices.of(region), 0).per_hour
        return price is not None and price.total_nanos <= scheduling_class.per_hour.total_nanos

    def _choose(
        self, waiting: ClassQueue, current: OfferRound, lots: Sequence[OfferPart]
    ) -> dict[str, int]:
        """Hand out tasks lot by lot; how many each region got. The decision is kept."""
        if not lots:
            return {}
        core, units = self._core, len(waiting.tasks)
        first = next(iter(waiting.tasks), "")
        if not first:
            return {}
        decision = f"{first}/{core.tasks[first].epoch.next().n}"
        taken: list[OfferPart] = []
        given: dict[str, int] = {}
        for lot in lots:
            count = self._hand_out(waiting, lot, current.offers[lot.region], decision)
            taken.append(changed(lot, assigned_units=count))
            if count:
                given[lot.region] = given.get(lot.region, 0) + count
        kept = Decision(
            id=decision,
            at_ms=core.now.utc_ms,
            seed=current.sample.seed,
            count=waiting.scheduling_class.draws,
            objective=waiting.scheduling_class.objective,
            work_ms=waiting.scheduling_class.work.ms,
            inputs=core.router.inputs(),
            candidates=current.sample.candidates,
            sampled=current.sample.regions,
            offer_parts=tuple(taken),
            units=units,
        )
        shard = shard_of_id(first)
        core.emit(Write(shard, DECISION, decision, kept, "", order_of_id(first)))
        return given

    def _hand_out(self, waiting: ClassQueue, lot: OfferPart, offer: Offer, decision: str) -> int:
        member = self._core.fleet.members[lot.region]
        ids = [id_ for id_, _ in zip(waiting.tasks, range(lot.units), strict=False)]
        count = sum(self._assign(self._core.tasks[id_], member, offer, decision) for id_ in ids)
        self._core.fleet.update(member, inflight=member.inflight + count)
        return count

    def _assign(self, task: Task, member: Member, offer: Offer, decision: str) -> bool:
        """Assign a task; return False if its budget cannot pay for the run."""
        core = self._core
        region = member.hello.region
        assert region not in task.excluded, "an excluded region is never chosen again (I10)"
        assert region not in task.regions, "a second run is not where the first one may live"
        assert task.spec is not None, "a live task holds its spec"
        prices, hourly_nanos = core.router.prices.of(region), 0
        if task.spec.budget is not None:
            shape = resource_requests(task.spec)[max(offer.variant, 0)]
            hourly_nanos = prices.hourly_nanos(resources_of(shape))
        if shortfall := core.ledger.shortfall(task, hourly_nanos, prices):
            self._hold_or_fail(task, shortfall)
            return False
        after = lifecycle.assign(
            task,
            region,
            member.hello.jurisdiction,
            offer.variant,
            core.now.utc_ms,
            core.recovery.generations.current.number,
        )
        grant = self._grant(after, core.ledger.first_grant_ms(task, hourly_nanos, prices))
        sha256 = grant.sha256
        core.ledger.open(
            after, grant, sha256, hourly_nanos, core.now, placements=1 + _local_retries(after)
        )
        after = lifecycle.with_decision(lifecycle.with_grant(after, sha256), decision)
        core.change(task, after, "ASSIGNED", core.replica, _told(after, region))
        self._send_assignment(after, offer.id, grant)
        return True

    def _hold_or_fail(self, task: Task, shortfall: Shortfall) -> None:
        core = self._core
        if shortfall.final and task.state is TaskState.PENDING:
            after = lifecycle.fail_for_budget(task, shortfall.message, core.now.utc_ms)
            core.change(task, after, "BUDGET_EXHAUSTED", core.replica, shortfall.message)
            return
        wait = Wait(
            reason=WaitReason.BUDGET,
            detail=shortfall.message,
            since_ms=task.updated_ms,
            next="tries again when another run under this budget ends",
        )
        due_ns = core.now.boot_ns + _BUDGET_RETRY_MS * MS
        core.queue.add_delayed(task.id, DelayedTask(core.queue.pop(task.id), due_ns, wait))
        core.ledger.wait(task)

    def send_again(self, task: Task, run: Run) -> None:
        """Send a run of a task again: the region answers with all that it knows of it.

        Its grant is read back from the store: a (task, epoch) has one grant, whatever the prices
        or this version's idea of a cap have become since.
        """
        assert run.grant_sha256, "an assignment cites its grant"
        shard, epoch = shard_of_id(task.id), run.token.epoch
        self._core.emit(ReadGrant(task=task.id, epoch=epoch, shard=shard, sha256=run.grant_sha256))

    def grant_read(self, event: GrantRead) -> None:
        """A grant has come back from the store; the task may have moved on meanwhile."""
        task = self._core.tasks.get(event.task)
        if task is None:
            return
        runs = (task.run_at(region) for region in task.regions)
        run = next((r for r in runs if r is not None and r.token.epoch == event.epoch), None)
        if run is None:
            return
        is_reminder = self._core.recovery.reminders.is_due(run.region)
        if is_reminder or task.state is not TaskState.CANCELLING:
            self._emit_assignment(
                lifecycle.with_primary_run(task, run), "", event.grant, last_heard(run)
            )

    def _grant(self, task: Task, budget_ms: int) -> Grant:
        run = task.run
        assert run is not None, "an assigned task has a run"
        assert task.spec is not None, "a live task holds its spec"
        shape = resource_requests(task.spec)[max(run.variant, 0)]
        core = self._core
        digest = core.spec_digest(task.spec)
        prices = core.price_version_of(run.region)
        return grant_of(task, shape, digest, budget_ms, prices, core.router.policy)

    def _send_assignment(self, task: Task, offer: str, grant: Grant) -> None:
        data = grant.encode()
        self._core.emit(stored(task.id, data))
        self._emit_assignment(task, offer, data)

    def _emit_assignment(
        self, task: Task, offer: str, grant: bytes, heard: LastSeenRun | None = None
    ) -> None:
        core = self._core
        checkpoint = core.router.checkpoint_for(task, task.region, core.now)
        core.emit(
            SendAssignment(
                task=task if checkpoint == task.checkpoint else changed(task, checkpoint=None),
                grant=grant,
                offer=offer,
                local_retries=_local_retries(task),
                shard_epoch=core.shard_epochs.get(shard_of_id(task.id), 0),
                places=core.router.places_of(task),
                deadline_ms=core.deadlines.left_ms(task),
                last_heard=heard,
            )
        )

    def _wait(self, waiting: ClassQueue, reason: WaitReason, detail: str) -> None:
        core = self._core
        backoff_ms = min(_BACKOFF_MS * 2**waiting.empty_rounds, _BACKOFF_MOST_MS)
        backoff_ms = int(backoff_ms * (0.5 + core.rng.random()))
        waiting.empty_rounds = min(waiting.empty_rounds + 1, 10)
        waiting.due_ns = core.now.boot_ns + backoff_ms * MS
        news_ms = min(backoff_ms // _NEWS_PARTS, _NEWS_MOST_MS)
        waiting.min_due_ns = core.now.boot_ns + news_ms * MS
        since = waiting.wait.since_ms if waiting.wait else core.now.utc_ms
        waiting.explain = None
        waiting.wait = Wait(
            reason=reason,
            detail=detail,
            since_ms=since,
            next="looks for a region again",
            next_ms=core.now.utc_ms + backoff_ms,
        )

    def _send(self, region: str, message: OfferRequest | OfferRelease) -> None:
        self._core.emit(Send(region=region, message=message))


def _told(task: Task, region: str) -> str:
    other = task.duplicate_run
    if other is None:
        return f"to {region}"
    return f"to {region}, beside run {other.n} at {other.region}: the first result counts"


def _local_retries(task: Task) -> int:
    assert task.spec is not None, "a live task holds its spec"
    return max(0, min(LOCAL_RETRIES, task.spec.tolerance.max_attempts - task.attempts))


def clamp_offer(offer: Offer, variants: int) -> Offer:
    """The offer inside what was asked: no region decides how much, or for which variant."""
    if not -1 <= offer.variant < variants:  # -1 is the spec itself
        return changed(
            offer,
            units=0,
            units_now=0,
            variant=-1,
            refusal=offer.refusal or "no variant of the task",
        )
    return changed(offer, units=min(offer.units, MAX_UNITS))
