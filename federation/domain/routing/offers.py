"""Run offer rounds: ask sampled regions for offers, assign tasks to the best, release the rest.

A region's summary is already stale when it arrives. A fresh offer, which reserves resources for a
short time, prevents tasks from piling up in a region that only appeared to be free.

If a scheduling class has preferred regions, they are asked first. The others are asked once the
preferred ones have offered nothing for `spill_after`.

A project's home is asked in every round. Its tasks go there if they can start soon. Otherwise they
borrow free resources, and if there are none, they wait in the home's queue.

Rounds start in queue order (`intertie.rules.scheduling.order`). Before a class asks a region, the
classes that are ahead of it and wait for capacity ask that region again. A region answers requests
in order and reserves what it offers, so free resources go to the front of the queue.
"""

import heapq
import random
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from itertools import islice, takewhile

from federation.domain.effects import EffectBuffer
from federation.domain.regions.fleet import Fleet
from federation.domain.routing.decisions import DECISION
from federation.domain.routing.fitting import format_count
from federation.domain.routing.moves import MOVE_PAUSE_MS, Moves
from federation.domain.routing.quote import quote
from federation.domain.routing.ranking import REROUTE_MS, drop_long_waits, rank
from federation.domain.routing.router import RegionSample, Router
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.tasks.billing.projects import Projects
from federation.domain.tasks.billing.quotas import spec_size
from federation.domain.tasks.deadlines import remaining_ms
from federation.domain.tasks.lifecycle import spec_of
from federation.domain.tasks.queue import ClassQueue, DelayedTask, OfferRound, TaskQueue
from federation.domain.tasks.store import TaskStore
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.decision import Decision, OfferPart
from intertie.model.federation_session import Offer, OfferRelease, OfferRequest
from intertie.model.names import order_of_id
from intertie.model.queueing import UNKNOWN_WAIT_MS
from intertie.model.spec import Objective, Priority
from intertie.model.states import RegionState, TaskState, WaitReason
from intertie.model.task import Task, Wait
from intertie.model.units import format_millis
from intertie.rules.scheduling.order import OrderKey, service_rate

MAX_UNITS = 256
"""The maximum number of tasks that one round asks for."""
MAX_ROUND_SPEC_BYTES = 256 << 10
"""A round assigns no further task after specs of this size, which it encodes in one step."""
MAX_OUTSTANDING_OFFERS = 32
"""A region with this many open requests is not asked again, so a slow region is not flooded."""
MAX_CLASSES_AHEAD = 4
"""At most this many classes repeat their request before a class behind them asks a region."""
_MAX_CHECKED_AHEAD = 32
_BACKOFF_MS, _MAX_BACKOFF_MS = 200, 10_000
_WAKE_DIVISOR, _MAX_WAKE_DELAY_MS = 4, 1_000
"""An update from a region can shorten a backoff to a quarter, or to one second if that is less."""


class OfferRounds:
    """Runs at most one round at a time for each scheduling class in the queue.

    `request_ids` numbers offer requests and is shared with the planner. `assign` is
    `Assigner.assign`.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        timing: Timing,
        rng: random.Random,
        fleet: Fleet,
        router: Router,
        tasks: TaskStore,
        queue: TaskQueue,
        projects: Projects,
        moves: Moves,
        request_ids: Iterator[int],
        assign: Callable[[Task, str, Offer, str], bool],
    ) -> None:
        self._effects = effects
        self._timing = timing
        self._rng = rng
        self._fleet = fleet
        self._router = router
        self._tasks = tasks
        self._queue = queue
        self._projects = projects
        self._moves = moves
        self._request_ids = request_ids
        self._assign = assign
        self._by_round_id: dict[str, ClassQueue] = {}
        self._outstanding: Counter[str] = Counter()

    def tick(self) -> None:
        """Close the rounds that have timed out, and start those that are due."""
        now_ns = self._effects.now.boot_ns
        due, waiting = [], []
        for queue in self._queue.classes():
            if queue.round is not None and queue.round.until_ns <= now_ns:
                self._on_timeout(queue, queue.round)
            if queue.round is None and queue.due_ns <= now_ns:
                with self._contain_errors(queue):
                    self._wait_for_off_peak(queue)
            if queue.round is not None or not (queue.tasks or queue.movable):
                continue
            if not self._queue.is_active(queue):
                continue
            if queue.due_ns <= now_ns:
                with self._contain_errors(queue):
                    self.update_order(queue)
                    due.append(queue)
            elif queue.lacks_capacity and queue.tasks:
                waiting.append(queue)
        if not due:
            return
        ahead = heapq.nsmallest(_MAX_CHECKED_AHEAD, waiting, key=self._order_key)
        for queue in sorted(due, key=self._order_key):
            with self._contain_errors(queue):
                self._start(queue, ahead)

    def _contain_errors(self, queue: ClassQueue) -> AbstractContextManager[None]:
        return self._router.errors.contain(queue.tasks, queue.movable)

    def on_offer(self, region: str, offer: Offer) -> None:
        """Add an offer to its round, or release it if the round is closed."""
        queue = self._by_round_id.get(offer.id)
        round_ = queue.round if queue is not None else None
        if queue is None or round_ is None or region not in round_.regions:
            if offer.units:
                self._effects.send(region, OfferRelease(id=offer.id))
            return
        round_.offers[region] = clamp_offer(offer, round_.variants[region])
        # A slow region elsewhere must not delay the tasks that start at home.
        has_free_home = region == round_.sample.home and offer.units_now > 0
        is_decided = has_free_home and not (queue.movable or queue.scheduling_class.prefer)
        if round_.is_complete or round_.is_overdue or is_decided:
            self._close(queue, round_)

    def on_session_close(self, region: str) -> None:
        """Remove a disconnected region from all open rounds."""
        for queue in self._queue.classes():
            round_ = queue.round
            if round_ is None or region not in round_.regions:
                continue
            round_.regions = tuple(r for r in round_.regions if r != region)
            round_.offers.pop(region, None)
            self._outstanding[region] -= 1
            if round_.is_complete:
                self._close(queue, round_)

    def _wait_for_off_peak(self, queue: ClassQueue) -> None:
        """Delay the tasks that gain from a later start and can still meet their deadlines."""
        scheduling_class, now = queue.scheduling_class, self._effects.now
        starts = self._router.start_times(scheduling_class, now) if queue.tasks else None
        if starts is None:
            return
        for task in [self._tasks.live[task_id] for task_id in queue.tasks]:
            start = starts.best(remaining_ms(task, now.utc_ms))
            is_moving = task.run is not None and task.run.moved_to
            if start is not None and task.state is TaskState.PENDING and not is_moving:
                due_ns = now.boot_ns + (start.at_ms - now.utc_ms) * NS_PER_MS
                delayed = DelayedTask(self._queue.pop(task.id), due_ns, starts.wait_for(start))
                self._queue.add_delayed(task.id, delayed)

    def update_order(self, queue: ClassQueue) -> None:
        """Compute the place of a class in the queue order from its first task."""
        first = self._tasks.live[next(iter(queue.tasks or queue.movable))]
        scheduling_class = queue.scheduling_class
        info = self._projects.queue_info(first, scheduling_class.work.ms)
        service_ms = 0.0
        if not scheduling_class.interruptible and info.priority is not Priority.OPPORTUNISTIC:
            # The class keeps the prediction from the time of submission, which may be out of date.
            work_ms = self._router.classes.work_ms(first)
            service_ms = work_ms * service_rate(scheduling_class.requests[0])
        queue.order = info, self._projects.order.due_ms(info, self._effects.now.utc_ms, service_ms)

    def _order_key(self, queue: ClassQueue) -> OrderKey:
        return self._projects.order_key(*queue.order)

    def _start(self, queue: ClassQueue, waiting: Sequence[ClassQueue]) -> None:
        """Start a round, after the rounds of the `waiting` classes that are ahead of this one."""
        router = self._router
        scheduling_class = queue.scheduling_class
        now = self._effects.now
        sample = queue.sample or self._sample(queue)
        if not sample.asked:
            self._back_off(queue, WaitReason.NO_MATCHING_REGION, "")
            queue.explain = lambda: router.explain_no_match(scheduling_class, self._effects.now)
            return
        key = self._order_key(queue)
        competitors = (
            other
            for other in takewhile(lambda other: self._order_key(other) < key, waiting)
            if other.round is None
            and any(router.is_feasible(other.scheduling_class, r, now) for r in sample.asked)
        )
        for other in islice(competitors, MAX_CLASSES_AHEAD):
            with self._contain_errors(other):
                if (shared := self._sample(other, sample.asked)).asked:
                    self.update_order(other)
                    self._request(other, shared)
        self._request(queue, sample)

    def _sample(self, queue: ClassQueue, among: Sequence[str] = ()) -> RegionSample:
        return self._router.sample(
            queue.scheduling_class,
            self._effects.now,
            preferred=self._asks_preferred(queue),
            busy=[r for r, count in self._outstanding.items() if count >= MAX_OUTSTANDING_OFFERS],
            waited_ms=max(self._waited_ms(queue), self._moves.waited_ms(queue)),
            among=among,
        )

    def _asks_preferred(self, queue: ClassQueue) -> bool:
        has_spilled = queue.has_spilled(self._effects.now.boot_ns)
        return self._router.has_preference(queue.scheduling_class) and not has_spilled

    def _waited_ms(self, queue: ClassQueue) -> int:
        """Return how long the first task has been in the federation's queue."""
        now_ns = self._effects.now.boot_ns
        return (now_ns - next(iter(queue.tasks.values()), now_ns)) // NS_PER_MS

    def _request(self, queue: ClassQueue, sample: RegionSample) -> None:
        assert queue.round is None, "a class has one round at a time"
        scheduling_class, now = queue.scheduling_class, self._effects.now
        round_ = OfferRound(
            id=f"o{next(self._request_ids)}",
            regions=sample.asked,
            until_ns=now.boot_ns + self._timing.offer_wait_ms * NS_PER_MS,
            sample=sample,
            preferred=self._asks_preferred(queue),
        )
        request = OfferRequest(
            id=round_.id,
            resource_requests=scheduling_class.requests,
            count=min(len(queue.tasks) + len(queue.movable), MAX_UNITS),
            hold_ms=self._timing.hold_ms,
            within=scheduling_class.within,
            not_within=scheduling_class.not_within,
            excluded=scheduling_class.excluded,
            queue=queue.order[0],
            interruptible=scheduling_class.interruptible,
            timeout_ms=scheduling_class.timeout_ms,
            write_ms=scheduling_class.write_ms,
        )
        facts = changed(self._router.facts(now), max_variants=len(scheduling_class.requests))
        for region in sample.asked:
            round_.variants[region] = self._router.variants_to_ask(
                scheduling_class, region, facts, preferred=round_.preferred
            )
        # The round opens only now, so that an error above leaves nothing to undo.
        queue.round = round_
        self._by_round_id[round_.id] = queue
        for region, variants in round_.variants.items():
            self._outstanding[region] += 1
            self._effects.send(region, for_region(request, scheduling_class, region, variants))

    def _on_timeout(self, queue: ClassQueue, round_: OfferRound) -> None:
        """Close a round. Wait a little longer for the first answer, or for that of the home.

        Asking other regions instead would only add load when regions are already slow.
        """
        home = round_.sample.home
        awaits_home = home in round_.regions and home not in round_.offers
        if (round_.offers and not awaits_home) or round_.is_overdue:
            self._close(queue, round_)
            return
        round_.is_overdue = True
        round_.until_ns += max(0, self._timing.hold_ms - self._timing.offer_wait_ms) * NS_PER_MS

    def _close(self, queue: ClassQueue, round_: OfferRound) -> None:
        assert queue.round is round_, "only the current round can be closed"
        now_ns, penalties = self._effects.now.boot_ns, self._router.penalties
        del self._by_round_id[round_.id]
        for region in round_.regions:
            self._outstanding[region] -= 1
            assert self._outstanding[region] >= 0, "more offers than requests"
        queue.blocked = None
        parts: list[OfferPart] = []
        moved = 0
        with self._contain_errors(queue):
            self._wait_for_off_peak(queue)  # Tasks may have arrived during the round.
            parts, moved = self._choose(queue, round_)
        assigned = self._assign_tasks(queue, round_, parts)
        for region, offer in sorted(round_.offers.items()):
            count = assigned.get(region, 0)
            if count < offer.units:
                self._effects.send(region, OfferRelease(id=offer.id))
            if count:
                penalties.clear(queue.scheduling_class, region)
            elif not offer.units_now or offer.saturated:
                penalties.record(queue.scheduling_class, region, now_ns)
        if assigned or moved:
            queue.empty_rounds = 0
            queue.wait = None
            queue.lacks_capacity = False
            queue.due_ns = queue.min_due_ns = now_ns + (MOVE_PAUSE_MS * NS_PER_MS if moved else 0)
            if round_.preferred:
                queue.preferred_empty_since_ns = 0
        elif queue.blocked is not None:
            if round_.preferred and len(queue.scheduling_class.variants) > 1:
                # Another region may have a variant that the quota or the balance allows.
                queue.preferred_empty_since_ns = queue.preferred_empty_since_ns or now_ns
            self._back_off(queue, *queue.blocked)
        else:
            with self._contain_errors(queue):
                self._on_empty_round(queue, round_)
        self._queue.end_round(queue)

    def _choose(self, queue: ClassQueue, round_: OfferRound) -> tuple[list[OfferPart], int]:
        """Return the offer parts to fill, best first, and the number of withdrawn runs."""
        scheduling_class = queue.scheduling_class
        parts = self._rate(queue, round_)
        home = round_.sample.home
        if not home or (round_.sample.feasible == 1 and not round_.preferred):
            return self._move_runs(queue, self._rank(queue, round_, parts))
        own, returned = self._move_runs(queue, [part for part in parts if part.region == home])
        borrowed = self._rank(queue, round_, [part for part in parts if part.region != home])
        borrowed, moved = self._move_runs(queue, borrowed)
        moved += returned
        if not (scheduling_class.prefers_checkpoint or home in scheduling_class.prefer):
            wanted = [part for part in borrowed if part.region in scheduling_class.prefer]
            if wanted:
                return wanted, moved
        # A preferred region that is full now may still be worth waiting for.
        others = round_.sample.regions if round_.preferred else [p.region for p in borrowed]
        waited_ms = max(self._waited_ms(queue), self._moves.waited_ms(queue))
        now = self._effects.now
        # The next round follows at once, and finds out whether the home can take more.
        soon = self._router.soon_at_home(scheduling_class, home, own, others, now, waited_ms)
        if soon or borrowed or round_.preferred:
            return soon or borrowed, moved
        has_asked_all = len(round_.offers) >= round_.sample.feasible
        may_queue = (
            has_asked_all or self._waited_ms(queue) >= self._router.weights.max_queue_wait_ms
        )
        return own[:1] if may_queue else [], moved

    def _rate(self, queue: ClassQueue, round_: OfferRound) -> list[OfferPart]:
        """Return the parts of all offers that are still valid."""
        scheduling_class = queue.scheduling_class
        parts: list[OfferPart] = []
        for region, offer in round_.offers.items():
            member = self._fleet.members.get(region)
            if member is None or not member.session:
                continue
            if member.hello.incarnation != offer.incarnation:
                continue
            if member.state is not RegionState.ACTIVE:
                continue  # Its state changed after the request.
            if self._within_hourly_budget(scheduling_class, region, offer):
                parts += self._router.rate_offer(scheduling_class, member, offer, self._effects.now)
        return parts

    def _rank(
        self, queue: ClassQueue, round_: OfferRound, parts: Sequence[OfferPart]
    ) -> list[OfferPart]:
        """Return the offer parts that are worth taking now, best first."""
        scheduling_class = queue.scheduling_class
        is_by_tariff = scheduling_class.objective in (Objective.COST, Objective.CARBON)
        if round_.preferred and (scheduling_class.prefer or not is_by_tariff):
            # Do not queue in a preferred region for longer than the task would wait for it here.
            parts = [part for part in parts if part.wait_ms <= scheduling_class.spill_after_ms]
        elif round_.preferred:
            # A better price justifies a short wait, but not stopping others while regions are idle.
            max_wait_ms = max(scheduling_class.spill_after_ms, REROUTE_MS)
            parts = [part for part in parts if part.wait_ms <= max_wait_ms and not part.preempts]
        has_choice = round_.preferred or round_.sample.feasible > 1
        if has_choice and self._waited_ms(queue) < REROUTE_MS:
            # Look at other regions first, but not for ever: all of them may be saturated.
            parts = [part for part in parts if not part.saturated]
        weights = self._router.weights
        parts = rank(parts, scheduling_class.objective, scheduling_class.work.ms, weights)
        soon = drop_long_waits(parts, round_.sample.feasible, weights)
        if soon or queue.movable or self._waited_ms(queue) < weights.max_queue_wait_ms:
            return soon
        home_offer = round_.offers.get(round_.sample.home)
        if home_offer is not None and (home_offer.units or home_offer.position):
            return []  # A guest has no right to its place in a queue, so it waits at home.
        # Only a run in a region's queue can get a reservation, so the first task goes there.
        return [changed(part, units=1) for part in parts[:1]]

    def _move_runs(
        self, queue: ClassQueue, parts: Sequence[OfferPart]
    ) -> tuple[list[OfferPart], int]:
        """Give free resources first to the movable runs that are older than the tasks.

        Returns:
            The remaining offer parts, and the number of withdrawn runs.
        """
        remaining, moved = [], 0
        for part in parts:
            count = self._moves.withdraw(queue, part)
            moved += count
            if count < part.units:
                remaining.append(changed(part, units=part.units - count) if count else part)
        return remaining, moved

    def _within_hourly_budget(
        self, scheduling_class: SchedulingClass, region: str, offer: Offer
    ) -> bool:
        """Check the offered variant, which may cost more than the one that routing checked."""
        if scheduling_class.per_hour is None:
            single = scheduling_class.of_variant(offer.variant)
            return self._router.has_usual_price(single, region, self._effects.now)
        request = scheduling_class.requests[max(offer.variant, 0)]
        classes = self._fleet.members[region].classes
        prices = self._router.prices.of(region, scheduling_class.price_epoch)
        price = quote(request, prices, 0, classes, scheduling_class.priority).per_hour
        return price is not None and price.total_nanos <= scheduling_class.per_hour.total_nanos

    def _assign_tasks(
        self, queue: ClassQueue, round_: OfferRound, parts: Sequence[OfferPart]
    ) -> dict[str, int]:
        """Fill the offer parts in order and store the decision. Return the count per region."""
        if not parts or not queue.tasks:
            return {}
        first_id, units = next(iter(queue.tasks)), len(queue.tasks)
        decision_id = f"{first_id}/{self._tasks.live[first_id].epoch.next().n}"
        filled: list[OfferPart] = []
        assigned: dict[str, int] = {}
        for part in parts:
            count = self._fill(queue, round_, part, decision_id)
            filled.append(changed(part, assigned_units=count))
            if count:
                assigned[part.region] = assigned.get(part.region, 0) + count
        if queue.blocked is not None and not assigned:
            return {}
        decision = Decision(
            id=decision_id,
            at_ms=self._effects.now.utc_ms,
            seed=round_.sample.seed,
            count=queue.scheduling_class.sample_size,
            objective=queue.scheduling_class.objective,
            work_ms=queue.scheduling_class.work.ms,
            inputs=self._router.input_revisions(),
            candidates=round_.sample.candidates,
            sampled=round_.sample.regions,
            offer_parts=tuple(filled),
            units=units,
            budget_penalty=self._router.weights.budget_penalty,
            risk_penalty=self._router.weights.risk_penalty,
        )
        order = order_of_id(first_id)
        self._effects.write_with_task(first_id, DECISION, decision_id, decision, order=order)
        return assigned

    def _fill(
        self, queue: ClassQueue, round_: OfferRound, part: OfferPart, decision_id: str
    ) -> int:
        task_ids, live = list(islice(queue.tasks, part.units)), self._tasks.live
        queue.blocked = None
        count = 0
        for id_ in task_ids:
            if queue.blocked is not None or round_.spec_bytes >= MAX_ROUND_SPEC_BYTES:
                break
            task = live[id_]
            with self._router.errors.contain([id_]):
                if self._assign(task, part.region, round_.offers[part.region], decision_id):
                    count += 1
                    round_.spec_bytes += spec_size(spec_of(task))
        waits_long = part.wait_ms > REROUTE_MS and not part.preempts
        if waits_long and round_.sample.feasible > 1:
            for id_ in task_ids:
                self._moves.make_movable(id_)
        member = self._fleet.members[part.region]
        self._fleet.update(member, inflight=member.inflight + count)
        return count

    def _on_empty_round(self, queue: ClassQueue, round_: OfferRound) -> None:
        now_ns = self._effects.now.boot_ns
        reasons = {region: o.refusal or o.saturated for region, o in round_.offers.items()}
        refusals = "; ".join(f"{region}: {why}" for region, why in reasons.items() if why)
        if round_.preferred and (why := self._why_checkpoint_stays(queue, round_)):
            self._back_off(queue, WaitReason.NO_CAPACITY, why)
            return
        if round_.preferred and not queue.preferred_empty_since_ns:
            queue.preferred_empty_since_ns = now_ns
        detail = refusals or "no region has free resources now"
        if waits := [(o.expected_wait_ms, r) for r, o in round_.offers.items() if o.position]:
            wait_ms, region = min(waits)
            when = f"in {format_millis(round(wait_ms + 499, -3))}"
            if wait_ms >= UNKNOWN_WAIT_MS:
                when = "when a workspace or service stops"
            detail += f"; {region} expects to start it {when}"
        if round_.sample.deferred:
            detail += f"; {round_.sample.deferred} more are deferred because runs often fail there"
        if overpriced := self._router.count_overpriced(queue.scheduling_class, self._effects.now):
            detail += f"; {format_count(overpriced, 'other region')} would cost too much"
            detail += " (to pay more, submit the task with a higher `budget.per_hour`)"
        is_full = {offer.is_storage_full for offer in round_.offers.values()} == {True}
        self._back_off(queue, WaitReason.STORAGE if is_full else WaitReason.NO_CAPACITY, detail)
        if round_.preferred:  # Ask the other regions as soon as `spill_after` has passed.
            queue.due_ns = max(now_ns, min(queue.due_ns, queue.spill_at_ns))

    def _why_checkpoint_stays(self, queue: ClassQueue, round_: OfferRound) -> str:
        """Return a reason if waiting for the checkpoint's region is faster than moving, or "".

        A region that keeps promising a short wait can at most double the pause.
        """
        scheduling_class = queue.scheduling_class
        region = scheduling_class.checkpoint_region
        offer = round_.offers.get(region)
        if offer is None or offer.known_wait_ms <= 0 or region == round_.sample.home:
            return ""
        leaving_ms = self._router.leaving_ms(scheduling_class, self._effects.now)
        waited_ms = max(self._waited_ms(queue), self._moves.waited_ms(queue))
        if max(offer.known_wait_ms, waited_ms) > leaving_ms:
            return ""
        wait = format_millis(round(offer.known_wait_ms + 500, -3))
        move = format_millis(round(int(leaving_ms) + 500, -3))
        return f"{region} can resume it in {wait}, and moving its checkpoint would take {move}"

    def _back_off(self, queue: ClassQueue, reason: WaitReason, detail: str) -> None:
        now = self._effects.now
        backoff_ms = min(_BACKOFF_MS * 2**queue.empty_rounds, _MAX_BACKOFF_MS)
        backoff_ms = int(backoff_ms * (0.5 + self._rng.random()))
        queue.empty_rounds = min(queue.empty_rounds + 1, 10)
        queue.due_ns = now.boot_ns + backoff_ms * NS_PER_MS
        wake_delay_ms = min(backoff_ms // _WAKE_DIVISOR, _MAX_WAKE_DELAY_MS)
        queue.min_due_ns = now.boot_ns + wake_delay_ms * NS_PER_MS
        queue.explain = None
        queue.lacks_capacity = reason in (WaitReason.NO_CAPACITY, WaitReason.STORAGE)
        queue.wait = Wait(
            reason=reason,
            detail=detail,
            since_ms=queue.wait.since_ms if queue.wait else now.utc_ms,
            next="looks for a region again",
            next_ms=now.utc_ms + backoff_ms,
        )
        self._queue.give_way(queue, now.boot_ns)


def for_region(
    request: OfferRequest, scheduling_class: SchedulingClass, region: str, variants: Sequence[int]
) -> OfferRequest:
    """Return the request for one region, with some of its variants in this order."""
    return changed(
        request,
        resource_requests=tuple(request.resource_requests[i] for i in variants),
        at_home=region == scheduling_class.home,
        wants_known_wait=region == scheduling_class.checkpoint_region,
    )


def clamp_offer(offer: Offer, asked: Sequence[int]) -> Offer:
    """Limit an untrusted offer to `MAX_UNITS`, and void it if its variant was not asked for.

    The region names a position in `asked`. The result has the index in the task's variants.
    """
    if not -1 <= offer.variant < len(asked):  # -1 stands for a spec without variants.
        refusal = offer.refusal or "no variant of the task"
        return changed(offer, units=0, units_now=0, variant=-1, refusal=refusal)
    if offer.variant >= 0 or (offer.units and asked[0]):
        offer = changed(offer, variant=asked[max(offer.variant, 0)])
    return changed(offer, units=min(offer.units, MAX_UNITS), saturated=offer.saturated[:200])
