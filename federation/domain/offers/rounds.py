"""Run offer rounds: ask sampled regions for offers, assign tasks to the best, release the rest.

A region's summary is already stale when it arrives. A fresh offer, which reserves resources for a
short time, prevents tasks from piling up in a region that only appeared to be free.

If a scheduling class has preferred regions, they are asked first. The others are asked once the
preferred ones have offered nothing for `spill_after`.

The score decides between an offer that starts now and a place in a queue (`ranking.py`). Most tasks
that prefer a queue wait at the federation, where they see all regions.

Woken classes start their rounds in queue order (`intertie.rules.scheduling.order`), as far as the
offer budget of their projects allows. A region answers requests in order and reserves what it
offers, so free resources go to the front of the queue. `waiting/` decides which classes are woken.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from itertools import islice

from federation.domain.billing.projects import Projects
from federation.domain.billing.quotas import spec_size
from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.offers.moves import MOVE_PAUSE_MS, Moves
from federation.domain.offers.waiting.order import OrderedClasses
from federation.domain.offers.waiting.search import OfferLevel, level_of
from federation.domain.offers.waiting.wakeups import Wakeups
from federation.domain.routing.conclusion import conclusion
from federation.domain.routing.decisions import DECISION
from federation.domain.routing.fitting import format_count
from federation.domain.routing.quote import quote
from federation.domain.routing.ranking import count_waiting, first_choice, is_believed, starts_soon
from federation.domain.routing.router import RegionSample, Router
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.score import RegionOffer, Scorer, assumed_offer
from federation.domain.task_state.deadlines import remaining_ms
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.queue import ClassQueue, DelayedTask, OfferRound, TaskQueue
from federation.domain.task_state.store import TaskStore
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.decision import Decision, OfferPart
from intertie.model.names import order_of_id
from intertie.model.queueing import UNKNOWN_WAIT_MS, QueueInfo
from intertie.model.report_limits import MAX_DETAIL_BYTES
from intertie.model.spec import Priority
from intertie.model.states import RegionState, TaskState, WaitReason
from intertie.model.task import Task, Wait
from intertie.model.texts import shortened
from intertie.model.units import format_millis
from intertie.rules.scheduling.order import service_rate
from serverlib.model.federation_session import Offer, OfferRelease, OfferRequest
from serverlib.runtime.timers import earliest

MAX_UNITS = 256
"""The maximum number of tasks that one round asks for."""
MAX_ROUND_SPEC_BYTES = 256 << 10
"""A round assigns no further task after specs of this size, which it encodes in one step."""
MAX_OUTSTANDING_OFFERS = 32
"""A region that answers too late, and has this many open requests, is left out of new rounds."""
_RETRY_MS, _MAX_RETRIES = 200, 4
"""A round that lacks an answer is repeated this often, with a delay that doubles."""
_NOTHING_FREE = "no region has free resources now"
_TAKES_TURNS = "its project queues many kinds of tasks, which take turns to ask for offers"
_MAX_UNASKED, _UNASKED_PAUSE_NS = 32, 50 * NS_PER_MS
"""A project pauses after this many classes that needed no round, because each takes some time."""


class OfferRounds:
    """Runs at most one round at a time for each scheduling class in the queue.

    `request_ids` numbers offer requests and is shared with the planner. `assign` is
    `Assigner.assign`.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        timing: Timing,
        fleet: Fleet,
        router: Router,
        tasks: TaskStore,
        queue: TaskQueue,
        projects: Projects,
        moves: Moves,
        wakeups: Wakeups,
        request_ids: Iterator[int],
        assign: Callable[[Task, str, Offer, str], bool],
    ) -> None:
        self._effects = effects
        self._timing = timing
        self._fleet = fleet
        self._router = router
        self._tasks = tasks
        self._queue = queue
        self._projects = projects
        self._moves = moves
        self._wakeups = wakeups
        self._request_ids = request_ids
        self._assign = assign
        self.sweep_starts = 0
        """The number of tasks that got free resources only because of the sweep."""
        self._by_round_id: dict[str, ClassQueue] = {}
        self._outstanding: defaultdict[str, dict[str, OfferRound]] = defaultdict(dict)
        """The open rounds that have asked each region, by ID."""
        self._late: set[str] = set()
        self._woken: dict[ClassQueue, None] = {}
        self._ready = OrderedClasses(projects.order_key)
        """The woken classes whose place in the queue order is known."""
        self._ready_ns: int | None = None
        self._paused_ns: dict[str, int] = {}

    @property
    def deadline(self) -> int | None:
        """When the next round starts or times out (boot_ns)."""
        if self._woken:
            return self._effects.now.boot_ns
        timeouts = (queue.round.until_ns for queue in self._by_round_id.values() if queue.round)
        return earliest(self._ready_ns, self._wakeups.deadline, *timeouts)

    def open_rounds(self) -> list[tuple[ClassQueue, OfferRound]]:
        """Return the open rounds with their classes."""
        return [(queue, queue.round) for queue in self._by_round_id.values() if queue.round]

    def on_wake(self, queue: ClassQueue) -> None:
        """Start a round for a class at the next tick."""
        self._wakeups.remove(queue)
        self._woken[queue] = None
        queue.is_swept = False

    def on_drop(self, queue: ClassQueue) -> None:
        """Release a class that has become empty."""
        self._woken.pop(queue, None)
        self._ready.discard(queue)
        self._wakeups.on_drop(queue)

    def tick(self) -> None:
        """Close the rounds that have timed out, and start those of the woken classes."""
        now_ns = self._effects.now.boot_ns
        for queue, round_ in self.open_rounds():
            if round_.until_ns <= now_ns:
                self._on_timeout(queue, round_)
        self._wakeups.tick(is_class_ready=bool(self._woken))
        for queue in list(self._woken):
            self._ready_ns = now_ns
            with self._contain_errors(queue):
                self._wait_for_off_peak(queue)
                if queue.tasks or queue.movable:
                    self._update_order(queue)
                    self._ready.add(queue, self._is_admitted(queue))
            self._woken.pop(queue, None)
        if self._ready_ns is not None and self._ready_ns <= now_ns:
            self._start_ready()

    def _start_ready(self) -> None:
        """Start rounds in queue order. A project that must pause does not hold up the others."""
        now_ns = self._effects.now.boot_ns
        paused_ns = {project: ns for project, ns in self._paused_ns.items() if ns > now_ns}
        self._paused_ns = paused_ns
        unasked: Counter[str] = Counter()

        def is_paused(queue: ClassQueue, _: object) -> bool:
            return queue.scheduling_class.project in paused_ns and not self._is_admitted(queue)

        has_progressed = False
        for queue, _ in self._ready.walk(is_paused):
            project = queue.scheduling_class.project
            self._ready.discard(queue)
            with self._contain_errors(queue):
                if not self._start(queue):
                    self._ready.add(queue, self._is_admitted(queue))
                    paused_ns[project] = self._wakeups.budget.available_ns(project)
                    continue
            has_progressed = True
            unasked[project] += queue.round is None
            if unasked[project] == _MAX_UNASKED:
                paused_ns[project] = now_ns + _UNASKED_PAUSE_NS
        if not self._ready:
            self._ready_ns = None
        else:  # A walk reads only the first classes of a long line.
            self._ready_ns = now_ns if has_progressed else min(paused_ns.values())

    def _is_admitted(self, queue: ClassQueue) -> bool:
        """Return whether a search or the sweep has woken a class. Both have counted its round."""
        return queue.is_swept or bool(self._wakeups.region_of(queue))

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
        self._late.discard(region)
        round_.offers[region] = clamp_offer(offer, round_.variants[region])
        if round_.is_complete or round_.is_overdue or self._wins_at_home(queue, round_, region):
            self._close(queue, round_)

    def _wins_at_home(self, queue: ClassQueue, round_: OfferRound, region: str) -> bool:
        """Return whether a free home wins, whatever the regions that have not answered offer.

        A slow region elsewhere must not delay the tasks that start at home.
        """
        scheduling_class = queue.scheduling_class
        if region != scheduling_class.home or not round_.offers[region].units_now or queue.movable:
            return False
        with self._contain_errors(queue):
            silent = (each for each in round_.regions if each not in round_.offers)
            best_case = [(each, assumed_offer(round_.variants[each][0])) for each in silent]
            ranked = self._scorer(queue).rank([*self._valid_offers(queue, round_), *best_case])
            return bool(ranked) and ranked[0].is_home
        return False

    def _scorer(self, queue: ClassQueue) -> Scorer:
        return self._router.scorer(queue.scheduling_class, self._router.facts(self._effects.now))

    def on_session_close(self, region: str) -> None:
        """Remove a disconnected region from all open rounds."""
        self._queue.expire_reasons()
        self._late.discard(region)
        for round_ in self._outstanding.pop(region, {}).values():
            queue = self._by_round_id[round_.id]
            round_.regions = tuple(r for r in round_.regions if r != region)
            round_.offers.pop(region, None)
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

    def _update_order(self, queue: ClassQueue) -> None:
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

    def _start(self, queue: ClassQueue) -> bool:
        """Start a round, or let the class wait without one.

        Returns:
            False if the class must first wait for the offer budget. It then asks no region at all,
            because a round that lacks the best region could send its tasks to a far worse one.
        """
        own, now = queue.scheduling_class, self._effects.now
        sample = self._router.sample(
            own,
            now,
            preferred=own.has_preference and not queue.has_spilled(now.boot_ns),
            busy=[r for r in self._late if len(self._outstanding[r]) >= MAX_OUTSTANDING_OFFERS],
            also=[self._wakeups.region_of(queue)],
        )
        is_over_budget = self._wakeups.budget.available_ns(own.project) > now.boot_ns
        if not sample.feasible:
            self._set_wait(queue, WaitReason.NO_MATCHING_REGION, "")
            self._wakeups.wait_for_match(queue)
        elif not sample.asked:
            self._set_wait(queue, WaitReason.NO_CAPACITY, "its regions are slow to answer")
            self._wakeups.wait_for_match(queue)
            self._wakeups.wake_at(queue, now.boot_ns + self._timing.offer_wait_ms * NS_PER_MS)
        elif self._is_admitted(queue) or not is_over_budget:
            self._request(queue, sample)
        elif self._router.free_regions(own, now):
            if queue.wait is None:
                self._set_wait(queue, WaitReason.QUOTA, _TAKES_TURNS)
            return False
        else:
            self._wait_unasked(queue, sample)
        return True

    def _wait_unasked(self, queue: ClassQueue, sample: RegionSample) -> None:
        """Let a class wait that is over budget, and for which no summary shows free resources."""
        if queue.blocked is not None:
            queue.blocked = None
            self._wakeups.on_limit_change(queue.scheduling_class.project)
        queue.empty_rounds = max(queue.empty_rounds, 1)  # The summaries have answered for it.
        if not queue.lacks_capacity:
            self._set_wait(queue, WaitReason.NO_CAPACITY, _NOTHING_FREE)
        self._wakeups.wait_unasked(queue, sample.asked, has_choice=sample.feasible > 1)

    def _request(self, queue: ClassQueue, sample: RegionSample) -> None:
        assert queue.round is None, "a class has one round at a time"
        scheduling_class, now = queue.scheduling_class, self._effects.now
        round_ = OfferRound(
            id=f"o{next(self._request_ids)}",
            regions=sample.asked,
            until_ns=now.boot_ns + self._timing.offer_wait_ms * NS_PER_MS,
            sample=sample,
        )
        count = min(len(queue.tasks) + len(queue.movable), MAX_UNITS)
        facts = changed(self._router.facts(now), max_variants=len(scheduling_class.requests))
        for region in sample.asked:
            round_.variants[region] = self._router.variants_to_ask(
                scheduling_class, region, facts, preferred=round_.preferred
            )
        # The round opens only now, so that an error above leaves nothing to undo.
        queue.round = round_
        self._by_round_id[round_.id] = queue
        if not queue.is_swept:
            round_.cost_ns = self._wakeups.budget.charge(scheduling_class.project, now.boot_ns)
        elif queue.blocked is None and self._wakeups.has_waiting_classes:
            round_.found = {}  # The sweep ignores the queue order, so others may be ahead.
        for region, variants in round_.variants.items():
            round_.revisions[region] = self._wakeups.revision_of(region)
            for earlier in self._outstanding[region].values():
                earlier.followers.append((region, queue, round_))
            self._outstanding[region][round_.id] = round_
            request = offer_request(round_.id, scheduling_class, queue.order[0], region, variants)
            self._effects.send(region, changed(request, count=count, hold_ms=self._timing.hold_ms))

    def _on_timeout(self, queue: ClassQueue, round_: OfferRound) -> None:
        """Close a round. Wait a little longer for the first answer, or for those of the favorites.

        Asking other regions instead would only add load when regions are already slow.
        """
        self._late.update(region for region in round_.regions if region not in round_.offers)
        awaited = set(round_.sample.favorites).intersection(round_.regions) - round_.offers.keys()
        if (round_.offers and not awaited) or round_.is_overdue:
            self._close(queue, round_)
            return
        round_.is_overdue = True
        round_.until_ns += max(0, self._timing.hold_ms - self._timing.offer_wait_ms) * NS_PER_MS

    def _close(self, queue: ClassQueue, round_: OfferRound) -> None:
        assert queue.round is round_, "only the current round can be closed"
        now_ns, penalties = self._effects.now.boot_ns, self._router.penalties
        del self._by_round_id[round_.id]
        for region in round_.regions:
            del self._outstanding[region][round_.id]
        was_blocked = queue.blocked is not None
        was_outdated = round_.is_outdated
        task_count = len(queue.tasks)
        queue.blocked = None
        ranked: list[OfferPart] = []
        assigned: Counter[str] = Counter()
        moved = 0
        with self._contain_errors(queue):
            self._wait_for_off_peak(queue)  # Tasks may have arrived during the round.
            queue.offers = self._valid_offers(queue, round_)
            scorer = self._scorer(queue)
            ranked = scorer.rank(queue.offers, self._moves.waited_ms(queue))
            if round_.preferred:  # It would not wait longer for a preferred region here either.
                max_wait_ms = queue.scheduling_class.placement.spill_after
                ranked = [
                    changed(part, units=0) if part.wait_ms > max_wait_ms or part.saturated else part
                    for part in ranked
                ]
            ranked, moved = self._moves.withdraw(queue, scorer, ranked)
            self._assign_tasks(queue, round_, ranked, assigned)
        for region, offer in sorted(round_.offers.items()):
            count = assigned[region]
            if count < offer.units:
                self._release(round_, region, count)
            if count:
                penalties.clear(queue.scheduling_class, region)
            elif not offer.units_now or offer.saturated:
                penalties.record(queue.scheduling_class, region, now_ns)
        round_.followers.clear()
        # If tasks have left instead of taking the offers, the next ones may take them.
        round_.is_outdated = was_outdated or len(queue.tasks) < task_count
        if was_blocked and queue.blocked is None:
            self._wakeups.on_limit_change(queue.scheduling_class.project)
        if assigned.total() or moved:
            self._on_progress(queue, round_, ranked, has_moved=bool(moved))
        elif round_.found:
            self._wakeups.on_sweep_find(queue, round_.found, has_choice=round_.sample.feasible > 1)
        elif queue.tasks or queue.movable:
            with self._contain_errors(queue):
                self._on_empty_round(queue, round_, ranked)
        self._queue.end_round(queue)

    def _release(self, round_: OfferRound, region: str, used: int) -> None:
        """Release an offer. The classes that have got less because of its hold ask again."""
        offer = round_.offers[region]
        self._effects.send(region, OfferRelease(id=offer.id))
        if not offer.hold_ms or used >= max(offer.units_now, 1):
            return
        misled = []
        for asked, queue, later in round_.followers:
            answer = later.offers.get(region)
            if asked == region and (answer is None or level_of(answer) < level_of(offer)):
                later.revisions[region] = -1
                misled.append(queue)
        self._wakeups.on_hold_released(region, level_of(offer), misled)

    def _on_progress(
        self, queue: ClassQueue, round_: OfferRound, ranked: Sequence[OfferPart], *, has_moved: bool
    ) -> None:
        """Continue after a round that has assigned or moved tasks."""
        project, now_ns = queue.scheduling_class.project, self._effects.now.boot_ns
        queue.empty_rounds = 0
        queue.wait = None
        queue.lacks_capacity = queue.passes_over = False
        if round_.preferred:
            queue.preferred_empty_since_ns = 0
        self._wakeups.budget.refund(project, round_.cost_ns)
        if self._paused_ns.pop(project, None) is not None and self._ready:
            self._ready_ns = now_ns
        self._wakeups.on_progress(queue)
        if has_moved:
            for region in round_.regions:
                self._wakeups.on_promise(region, self._moves.promised_ns(region))
            self._wakeups.wake_at(queue, now_ns + MOVE_PAUSE_MS * NS_PER_MS)
        elif (
            round_.sample.feasible > 1
            and not _takes_place(queue)
            and not any(map(starts_soon, ranked))
        ):
            # It has its one place in a long queue, so another round would give it nothing.
            round_.is_outdated = False
            with self._contain_errors(queue):
                self._on_empty_round(queue, round_, ranked)
        else:
            self.on_wake(queue)

    def _valid_offers(self, queue: ClassQueue, round_: OfferRound) -> list[RegionOffer]:
        """Return the offers of a round that are still valid."""
        valid = []
        for region, offer in round_.offers.items():
            member = self._fleet.members.get(region)
            if member is None or not member.session:
                continue
            if member.hello.incarnation != offer.incarnation:
                continue
            if member.state is not RegionState.ACTIVE:
                continue  # Its state changed after the request.
            if self._within_hourly_budget(queue.scheduling_class, region, offer):
                valid.append((region, offer))
        return valid

    def _within_hourly_budget(
        self, scheduling_class: SchedulingClass, region: str, offer: Offer
    ) -> bool:
        """Check the offered variant, which may cost more than the one that routing checked."""
        if scheduling_class.budget.per_hour is None:
            single = scheduling_class.of_variant(offer.variant)
            return self._router.has_usual_price(single, region, self._effects.now)
        request = scheduling_class.requests[max(offer.variant, 0)]
        classes = self._fleet.members[region].classes
        prices = self._router.prices.of(region, scheduling_class.price_epoch)
        price = quote(request, prices, 0, classes, scheduling_class.priority).per_hour
        return price is None or price.total_nanos <= scheduling_class.budget.per_hour.total_nanos

    def _assign_tasks(
        self,
        queue: ClassQueue,
        round_: OfferRound,
        ranked: Sequence[OfferPart],
        assigned: Counter[str],
    ) -> None:
        """Divide the tasks among the offer parts, count them by region, and store the decision."""
        if not ranked or not queue.tasks:
            return
        first_id, units = next(iter(queue.tasks)), len(queue.tasks)
        decision_id = f"{first_id}/{self._tasks.live[first_id].epoch.next().n}"
        filled: Counter[OfferPart] = Counter()
        queued: Counter[str] = Counter()
        # 1. What starts soon takes tasks, except for the first ones, if these do better by waiting.
        # Free units are filled before queues, because a place in a queue can still be had later.
        for part in sorted(filter(starts_soon, ranked), key=_is_queue):
            if assigned.total() and not is_believed(part):
                continue  # A better region may have more units in the next round.
            first = count_waiting(ranked, part, queued)
            task_ids = list(islice(queue.tasks, first, first + part.units))
            filled[part] = self._fill(queue, round_, part, task_ids, decision_id)
            assigned[part.region] += filled[part]
            is_swept = queue.is_swept or self._wakeups.is_swept(part.region)
            if is_swept and queue.wait is not None and not part.wait_ms:
                self.sweep_starts += filled[part]
            if _is_queue(part):
                queued[part.region] += filled[part]
            elif part.preempts and filled[part]:
                break  # An offer preempts for only a few units. The next round follows at once.
            elif filled[part] and filled[part] == round_.offers[part.region].units:
                break  # It may have more than it was asked for, and has named no wait for the rest.
        # 2. Otherwise tasks enter the queue of a region, where they can get a reservation.
        part = first_choice(ranked)
        if not starts_soon(part) and queue.blocked is None:
            task_ids = list(islice(queue.tasks, _places(queue, round_, part, assigned)))
            filled[part] = self._fill(queue, round_, part, task_ids, decision_id)
            assigned[part.region] += filled[part]
            for task_id in task_ids if round_.sample.feasible > 1 else ():
                self._moves.make_movable(task_id)
        if not assigned.total():
            return
        decision = Decision(
            id=decision_id,
            at_ms=self._effects.now.utc_ms,
            seed=round_.sample.seed,
            count=len(round_.sample.regions),
            objective=queue.scheduling_class.objective,
            work_ms=queue.scheduling_class.work.ms,
            inputs=self._router.input_revisions(),
            candidates=round_.sample.candidates,
            sampled=round_.sample.regions,
            offer_parts=tuple(changed(part, assigned_units=filled[part]) for part in ranked),
            units=units,
            budget_penalty=self._router.weights.budget_penalty,
            risk_penalty=self._router.weights.risk_penalty,
        )
        order = order_of_id(first_id)
        self._effects.write_with_task(first_id, DECISION, decision_id, decision, order=order)

    def _fill(
        self,
        queue: ClassQueue,
        round_: OfferRound,
        part: OfferPart,
        task_ids: Sequence[str],
        decision_id: str,
    ) -> int:
        if not task_ids:
            return 0
        if round_.found is not None and starts_soon(part):
            round_.found[part.region] = None
            return 0
        queue.blocked = None
        count = 0
        for id_ in task_ids:
            if queue.blocked is not None or round_.spec_bytes >= MAX_ROUND_SPEC_BYTES:
                break
            task = self._tasks.live[id_]
            with self._router.errors.contain([id_]):
                if self._assign(task, part.region, round_.offers[part.region], decision_id):
                    count += 1
                    round_.spec_bytes += spec_size(spec_of(task))
        member = self._fleet.members[part.region]
        self._fleet.update(member, inflight=member.inflight + count)
        return count

    def _on_empty_round(
        self, queue: ClassQueue, round_: OfferRound, ranked: Sequence[OfferPart]
    ) -> None:
        """Let a class wait for an event, or until time alone may change the outcome."""
        own, now_ns = queue.scheduling_class, self._effects.now.boot_ns
        queue.empty_rounds += 1
        queue.preferred_regions = round_.regions if round_.preferred else ()
        levels = [level_of(offer) for offer in round_.offers.values()]
        best = max(levels, default=OfferLevel.NOTHING)
        queue.passes_over = queue.blocked is None and best >= OfferLevel.START_SOON
        # If a quota or a balance blocks it, another region may have a variant that they allow.
        if round_.preferred and (queue.blocked is None or len(own.variants) > 1):
            queued_ns = 0 if queue.tasks else self._moves.waited_ms(queue) * NS_PER_MS
            queue.preferred_empty_since_ns = queue.preferred_empty_since_ns or now_ns - queued_ns
        self._set_wait(queue, *(queue.blocked or self._why_empty(queue, round_, ranked)))
        self._update_order(queue)
        self._wakeups.wait_for_capacity(queue, round_)
        delays_ms: list[int] = []
        if queue.blocked is None:
            delays_ms += self._moves.review_delays_ms(queue, self._scorer(queue), ranked)
            if queue.empty_rounds == 1 and queue.tasks and best and _takes_place(queue):
                delays_ms.append(_RETRY_MS)  # It enters a long queue only in its second round.
        if len(levels) < len(round_.revisions) and queue.empty_rounds <= _MAX_RETRIES:
            delays_ms.append(_RETRY_MS << (queue.empty_rounds - 1))
        timers_ns = [now_ns + delay_ms * NS_PER_MS for delay_ms in delays_ms]
        if round_.preferred and queue.preferred_empty_since_ns:
            timers_ns.append(queue.spill_at_ns)
        if round_.is_outdated:
            timers_ns.append(now_ns)
        if round_.sample.deferred:
            timers_ns += self._router.refusals.avoided(own, now_ns).values()
        if timers_ns:
            self._wakeups.wake_at(queue, min(timers_ns))

    def _why_empty(
        self, queue: ClassQueue, round_: OfferRound, ranked: Sequence[OfferPart]
    ) -> tuple[WaitReason, str]:
        reasons = {
            region: ("" if o.units_now else o.reservation) or o.refusal or o.saturated
            for region, o in round_.offers.items()
        }
        refusals = "; ".join(f"{region}: {why}" for region, why in reasons.items() if why)
        detail = refusals or _NOTHING_FREE
        if round_.preferred and (limit_ms := queue.scheduling_class.placement.spill_after):
            detail = refusals or f"{', '.join(round_.regions)} cannot start it now"
            detail += f"; it tries other regions after {format_millis(limit_ms)} (`spill_after`)"
        if waits := [(o.expected_wait_ms, r) for r, o in round_.offers.items() if o.position]:
            wait_ms, region = min(waits)
            when = f"in {format_millis(round(wait_ms + 499, -3))}"
            if wait_ms >= UNKNOWN_WAIT_MS:
                when = "when a workspace or service stops"
            detail += f"; when last asked, {region} expected to start it {when}"
        if any(part.units and not part.wait_ms for part in ranked) and ranked[0].wait_ms:
            sentence = conclusion(ranked, queue.scheduling_class.objective)
            detail = "it" + sentence.removeprefix("It").removesuffix(".")
        if round_.sample.deferred:
            detail += f"; {round_.sample.deferred} more are deferred because they have refused runs"
        if overpriced := self._router.count_overpriced(queue.scheduling_class, self._effects.now):
            detail += f"; {format_count(overpriced, 'other region')} would cost too much"
            detail += " (to pay more, submit the task with a higher `budget.per_hour`)"
        is_full = {offer.is_storage_full for offer in round_.offers.values()} == {True}
        return WaitReason.STORAGE if is_full else WaitReason.NO_CAPACITY, detail

    def _set_wait(self, queue: ClassQueue, reason: WaitReason, detail: str) -> None:
        own = queue.scheduling_class

        def explain() -> tuple[WaitReason, str]:
            # The class gets no round when its regions go away, so the reader finds that out.
            now = self._effects.now
            if detail and self._router.has_feasible(own, now):
                return reason, detail
            return self._router.explain_no_match(own, now)

        queue.explain = explain
        queue.explained_at = -1
        queue.lacks_capacity = reason in (WaitReason.NO_CAPACITY, WaitReason.STORAGE)
        queue.wait = Wait(
            reason=reason,
            detail=detail,
            since_ms=queue.wait.since_ms if queue.wait else self._effects.now.utc_ms,
            next="looks for a region again when something changes",
        )


def _is_queue(part: OfferPart) -> bool:
    return part.wait_ms > 0 and not part.preempts


def _takes_place(queue: ClassQueue) -> bool:
    """Return False if a class has a run in a queue, and no home whose queue would take more."""
    return not queue.movable or bool(queue.scheduling_class.home)


def _places(queue: ClassQueue, round_: OfferRound, part: OfferPart, assigned: Counter[str]) -> int:
    """Return how many tasks enter a long queue now."""
    if round_.sample.feasible == 1:
        return part.units
    if assigned.total() or not queue.empty_rounds:
        return 0  # The next round may find resources that were just offered to another class.
    return part.units if part.is_home else min(part.units, int(not queue.movable))


def offer_request(
    id_: str,
    scheduling_class: SchedulingClass,
    info: QueueInfo,
    region: str,
    variants: Sequence[int],
) -> OfferRequest:
    """Ask a region about one task, with some of its variants in this order, without a hold."""
    return OfferRequest(
        id=id_,
        resource_requests=tuple(scheduling_class.requests[i] for i in variants),
        count=1,
        hold_ms=0,
        within=scheduling_class.within,
        not_within=scheduling_class.not_within,
        excluded=scheduling_class.excluded,
        queue=info,
        interruptible=scheduling_class.interruptible,
        timeout_ms=scheduling_class.timeout_ms,
        write_ms=scheduling_class.checkpoint.write_time,
        at_home=region == scheduling_class.home,
        wants_known_wait=region == scheduling_class.checkpoint_region,
        estimate_ms=scheduling_class.work.ms if scheduling_class.work.source == "estimate" else 0,
        checkpoint_ms=scheduling_class.checkpoint.interval,
        user=scheduling_class.name_at(region),
    )


def clamp_offer(offer: Offer, asked: Sequence[int]) -> Offer:
    """Limit an untrusted offer to `MAX_UNITS`, and void it if its variant was not asked for.

    The region names a position in `asked`. The result has the index in the task's variants.
    """
    offer = changed(offer, reservation=shortened(offer.reservation, MAX_DETAIL_BYTES))
    if not -1 <= offer.variant < len(asked):  # -1 stands for a spec without variants.
        refusal = offer.refusal or "no variant of the task"
        return changed(
            offer,
            units=0,
            units_now=0,
            expected_wait_ms=0,
            known_wait_ms=0,
            variant=-1,
            refusal=refusal,
        )
    if offer.variant >= 0 or (offer.units and asked[0]):
        offer = changed(offer, variant=asked[max(offer.variant, 0)])
    return changed(
        offer,
        units=min(offer.units, MAX_UNITS),
        saturated=offer.saturated[:200],
        known_wait_ms=min(max(0, offer.known_wait_ms), UNKNOWN_WAIT_MS),
        destroyed_ms=min(max(0, offer.destroyed_ms), UNKNOWN_WAIT_MS),
    )
