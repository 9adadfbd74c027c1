"""Withdraw a run that has not started, for a region or a variant that is clearly better.

A run that waits in a region's queue, or has measured a long copy, joins its class queue again as a
movable run, so offer rounds continue for it. If `should_leave` prefers an offer, the first region
is asked to give the run back. It does so only if the run has not started, so no work is lost.
"""

from collections import OrderedDict
from collections.abc import Iterator, Sequence
from itertools import islice

from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.routing.leaving import MIN_GAIN, RETURN_HOME_MS, min_stay_ms, should_leave
from federation.domain.routing.ranking import (
    REROUTE_MS,
    TIE,
    count_waiting,
    first_choice,
    max_wait_ms,
    starts_soon,
)
from federation.domain.routing.router import Router
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.score import RegionOffer, Scorer
from federation.domain.routing.transfers import measured_copy
from federation.domain.task_state.lifecycle import follows_move, is_fetching_checkpoint, spec_of
from federation.domain.task_state.queue import ClassQueue, TaskQueue
from federation.domain.task_state.store import TaskStore
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.decision import OfferPart
from intertie.model.queueing import UNKNOWN_WAIT_MS
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import Run, Task
from intertie.model.units import format_estimate
from serverlib.model.federation_session import CancelRun

MOVE_PAUSE_MS = 1_000
"""How long resources are left free for runs that were withdrawn from another region."""
_MAX_STAYING = 16
"""Once this many runs of a class have declined an offer, the younger ones are not compared."""
_MAX_ABANDONED_MS = 50 * 60_000
"""A region credits at most an hour of an abandoned copy."""
_MIN_COPY_MS = 30_000
"""A copy that has less left is not worth an offer round."""


class Moves:
    """Tracks the runs that are queued in regions, and withdraws them."""

    def __init__(
        self,
        effects: EffectBuffer,
        fleet: Fleet,
        router: Router,
        tasks: TaskStore,
        queue: TaskQueue,
    ) -> None:
        self._effects = effects
        self._fleet = fleet
        self._router = router
        self._tasks = tasks
        self._queue = queue
        self._due_ns: OrderedDict[str, int] = OrderedDict()
        """When each queued run becomes movable, by task ID. The earliest comes first."""
        self._since_ns: dict[str, int] = {}
        """When each queued run began to wait, by task ID."""
        self._promised_ns: dict[str, int] = {}
        """Until when the free resources of a region are meant for runs that were withdrawn."""

    @property
    def deadline(self) -> int | None:
        """When the next run becomes movable (boot_ns)."""
        return next(iter(self._due_ns.values()), None)

    def on_task_change(self, before: Task | None, task: Task) -> None:
        """Start the timer of a run that waits in a region, and stop it when the wait ends."""
        if before is not None and before.update != task.update:
            self._queue.remove_movable(task.id)  # Its scheduling class may have changed.
        left_ms = _copy_left_ms(task)
        if not (waits_in_region(task) or left_ms):
            self._due_ns.pop(task.id, None)
            self._since_ns.pop(task.id, None)
            self._queue.remove_movable(task.id)
        elif task.id not in self._due_ns and not self._queue.is_movable(task.id):
            self._since_ns.setdefault(task.id, self._effects.now.boot_ns)
            self._start_timer(task.id)
        elif before is not None and (queue := self._queue.class_queue_of(task.id)) is not None:
            now_ms = self._effects.now.utc_ms
            delay_ms = expected_wait_ms(task.runs[-1], now_ms)
            delay_ms -= expected_wait_ms(before.runs[-1], now_ms)
            has_slowed = left_ms > _copy_left_ms(before) * (1 + MIN_GAIN)
            if has_slowed or (queue.passes_over and delay_ms > REROUTE_MS):
                self._queue.wake(queue)  # The offer that it has declined may now be the better one.
        if left_ms and not (before and _copy_left_ms(before)) and len(self._fleet.members) > 1:
            self.make_movable(task.id)

    def tick(self) -> None:
        """Make the runs movable that have waited long enough."""
        now_ns = self._effects.now.boot_ns
        while (due_ns := self.deadline) is not None and due_ns <= now_ns:
            task_id = next(iter(self._due_ns))
            if len(self._fleet.members) > 1 or spec_of(self._tasks.live[task_id]).run.variants:
                self.make_movable(task_id)
            else:
                del self._due_ns[task_id]

    def make_movable(self, task_id: str) -> None:
        """Look for another region for a task that waits in a region's queue."""
        if self._due_ns.pop(task_id, None) is not None:
            with self._router.errors.contain():
                scheduling_class = class_after_leaving(self._tasks.live[task_id], self._router)
                self._queue.add_movable(task_id, scheduling_class)

    def waited_ms(self, queue: ClassQueue) -> int:
        """Return how long the first task or movable run of a class has waited."""
        now_ns = self._effects.now.boot_ns
        since_ns = next(iter(queue.tasks.values()), now_ns)
        waits_ms = map(self.run_waited_ms, islice(queue.movable, 1))
        return max((now_ns - since_ns) // NS_PER_MS, next(waits_ms, 0))

    def promised_ns(self, region: str) -> int:
        """Return until when (boot_ns) no more runs are withdrawn for a region."""
        return self._promised_ns.get(region, 0)

    def run_waited_ms(self, task_id: str) -> int:
        """Return how long a task's run has waited in its region."""
        now_ns = self._effects.now.boot_ns
        return (now_ns - self._since_ns.get(task_id, now_ns)) // NS_PER_MS

    def review_delays_ms(
        self, queue: ClassQueue, scorer: Scorer, ranked: Sequence[OfferPart]
    ) -> Iterator[int]:
        """Yield, for each offer that a class has declined, when time alone could make it the best.

        An estimated wait counts as at least the time already waited. So the score of waiting rises
        once the estimate has passed, and the gap to the declined offer tells when they meet.
        """
        now_ns = self._effects.now.boot_ns
        waited_ms = self.waited_ms(queue)
        for part in ranked:
            if not part.units or not (starts_soon(part) or (part.is_home and queue.movable)):
                continue
            delays_ms = []
            if queue.tasks and starts_soon(part):
                better = (each for each in ranked[: ranked.index(part)] if each.wait_ms)
                delays_ms.append(max((_tie_ms(e, part) for e in better), default=0) - waited_ms)
            for task_id in islice(queue.movable, _MAX_STAYING):
                task = self._tasks.live[task_id]
                if starts_soon(part) or task.region != part.region:
                    delays_ms.append(self._stay_ms(task, scorer, part))
            promised_ms = (self.promised_ns(part.region) - now_ns) // NS_PER_MS
            for delay_ms in delays_ms:
                if delay_ms > 0:
                    yield max(MOVE_PAUSE_MS, delay_ms)
                elif promised_ms >= 0:
                    yield promised_ms + 1
                else:  # Something other than the time waited has decided.
                    yield max(MOVE_PAUSE_MS, waited_ms // 4)

    def _stay_ms(self, task: Task, scorer: Scorer, part: OfferPart) -> int:
        """Return how much longer a queued run must wait before it could leave for an offer part."""
        stay = scorer.staying(task.runs[-1], 1, transfer_ms=None)
        limit_ms = RETURN_HOME_MS
        if starts_soon(part):
            limit_ms = max(0, _tie_ms(stay, part)) + REROUTE_MS
        waited_ms = self.run_waited_ms(task.id)
        if waited_ms < min_stay_ms(task):
            return min_stay_ms(task) - waited_ms
        return limit_ms - waited_ms

    def withdraw(
        self, queue: ClassQueue, scorer: Scorer, ranked: Sequence[OfferPart]
    ) -> tuple[list[OfferPart], int]:
        """Give the offers first to the movable runs that gain by them and are older than the tasks.

        Returns:
            The offer parts with the units that remain, and the number of withdrawn runs.
        """
        remaining, moved = [], 0
        for part in ranked:
            is_usable = queue.movable and (starts_soon(part) or part == first_choice(ranked))
            count = self._withdraw_for(queue, scorer, ranked, part) if is_usable else 0
            remaining.append(changed(part, units=part.units - count) if count else part)
            moved += count
        return remaining, moved

    def _withdraw_for(
        self, queue: ClassQueue, scorer: Scorer, ranked: Sequence[OfferPart], part: OfferPart
    ) -> int:
        now_ns = self._effects.now.boot_ns
        if not part.units or now_ns < self.promised_ns(part.region):
            return 0  # Otherwise every class would give up its place for the same resources.
        withdrawn: list[str] = []
        staying = 0
        first = self._tasks.live[next(iter(queue.tasks))] if queue.tasks else None
        requests = queue.scheduling_class.requests
        offer = part.region, dict(queue.offers)[part.region]
        for task_id in queue.movable:
            task = self._tasks.live[task_id]
            run = task.runs[-1]
            if first is not None and (first.created_ms, first.id) < (task.created_ms, task.id):
                continue  # The offer is for the older task, which may have just been withdrawn.
            is_same_request = requests[max(run.variant, 0)] == requests[part.variant]
            if (
                run.region == part.region and (is_same_request or _copy_left_ms(task))
            ) or _keeps_fetching(task, part):
                continue
            # The first runs stay if a third region will soon be free, and is better than this one.
            elsewhere = [each for each in ranked if each.region != run.region or each is part]
            is_early = count_waiting(elsewhere, part, {}) > staying
            if is_early or not self._gains(task, queue, scorer, part, offer):
                staying += 1
            else:
                self._effects.send(run.region, _withdrawal(task, part.region))
                withdrawn.append(task_id)
            if staying == _MAX_STAYING or len(withdrawn) == (
                part.units if starts_soon(part) else 1
            ):
                break
        for task_id in withdrawn:  # The timer repeats the request if the region does not answer.
            self._queue.remove_movable(task_id)
            self._start_timer(task_id)
        if withdrawn:
            self._promised_ns[part.region] = now_ns + MOVE_PAUSE_MS * NS_PER_MS
        return len(withdrawn)

    def _gains(
        self, task: Task, queue: ClassQueue, scorer: Scorer, part: OfferPart, offer: RegionOffer
    ) -> bool:
        """Return whether a movable run should leave for an offer part."""
        run = task.runs[-1]
        waited_ms = self.run_waited_ms(task.id)
        if waited_ms < min_stay_ms(task):
            return False
        if left_ms := _copy_left_ms(task):
            stay = scorer.staying(run, transfer_ms=left_ms)
        elif part.is_home and not starts_soon(part) and waited_ms <= RETURN_HOME_MS:
            return False
        else:
            wait_ms = max(1, waited_ms, expected_wait_ms(run, self._effects.now.utc_ms))
            stay = scorer.staying(run, wait_ms, waited_ms, transfer_ms=None)
        # The time that the run has waited says nothing about the wait elsewhere.
        other = next(each for each in scorer.rank([offer]) if each.wait_ms == part.wait_ms)
        return should_leave(task, stay, other, queue.scheduling_class.objective)

    def _start_timer(self, task_id: str) -> None:
        self._due_ns[task_id] = self._effects.now.boot_ns + REROUTE_MS * NS_PER_MS


def class_after_leaving(task: Task, router: Router) -> SchedulingClass:
    """Return the class to which a task would return. A withdrawn run uses no attempt."""
    return router.classes.of_task(changed(task, attempts=task.attempts - 1))


def _copy_left_ms(task: Task) -> int:
    """Return the rest of a long copy that a run could abandon without paying for it, or 0."""
    copy = measured_copy(task) if task.state is TaskState.ASSIGNED else None
    run = task.run
    if copy is None or run is None or run.billed_staging_ms > _MAX_ABANDONED_MS:
        return 0
    return copy.left_ms if copy.left_ms >= _MIN_COPY_MS else 0


def _tie_ms(waiting: OfferPart, other: OfferPart) -> int:
    """Return the wait at which a queue stops having a clearly better score than another offer."""
    gap_ms = other.score.total_ms - waiting.score.total_ms - TIE * other.score.finish_ms
    return round(min(waiting.score.wait_ms + gap_ms, max_wait_ms(waiting, other)))


def _keeps_fetching(task: Task, part: OfferPart) -> bool:
    """Return whether a run is fetching a checkpoint that the offer's region would have to fetch.

    It does not turn back for a place in a queue either, or if it is moving for a saving.
    """
    origin = task.checkpoint_origin
    if follows_move(task) or part.wait_ms:
        return is_fetching_checkpoint(task)
    return is_fetching_checkpoint(task) and origin is not None and origin.region != part.region


def _withdrawal(task: Task, to: str) -> CancelRun:
    run = task.runs[-1]
    by = "another variant" if run.region == to else to
    reason = f"moved out of the queue of {run.region}, because {by} can start it sooner"
    if run.failures:
        last = run.failures[-1]
        what = "was lost" if last.outcome is Outcome.LOST else "failed"
        reason = f"it {what} on {last.node}, and {by} can restart it sooner"
    elif run.started_ms:
        reason = f"it had to leave its node, and {by} can restart it sooner"
    if left_ms := _copy_left_ms(task):
        reason = f"its copy would take {format_estimate(left_ms)} more, so {to} is better"
    cancel = CancelRun(task=str(task.name), epoch=run.token.epoch, reason=reason, evict=True)
    return changed(cancel, if_queued=True, or_fetching=bool(left_ms))


def expected_wait_ms(run: Run, now_ms: int) -> int:
    """Return the time until a queued run's estimated start. It is negative without an estimate."""
    if run.wait is not None and run.wait.position and not run.wait.next_ms:
        return UNKNOWN_WAIT_MS
    return (run.wait.next_ms if run.wait is not None else 0) - now_ms


def waits_in_region(task: Task) -> bool:
    """Return whether a task's run has no node yet."""
    run = task.run
    return (
        task.state is TaskState.ASSIGNED
        and run is not None
        and run.state in (RunState.ASSIGNED, RunState.QUEUED)
    )
