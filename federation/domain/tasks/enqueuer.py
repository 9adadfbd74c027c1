"""Decide which tasks are in the routing queue, and when routing may start for each of them.

A PENDING task is queued at once, after a backoff if it came back from a region, or after the
confirmation and the resync of a restore. It first waits for its upstream tasks, its turn in its
array and its start time, and while its checkpoint is unavailable (see `checkpoint_waits.py`), a
task that it connects to is not running (see `links.py`), or an input is unreachable (see
`copies/inputs.py`).
"""

import random
from collections.abc import Callable

from federation.domain.copies.inputs import TaskInputs
from federation.domain.effects import EffectBuffer, FederationAlarm
from federation.domain.membership.registry import RegionRecord
from federation.domain.restore.resync_tracker import ResyncTracker
from federation.domain.routing.router import Router
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.task_state import lifecycle
from federation.domain.task_state.deadlines import Deadlines
from federation.domain.task_state.held_tasks import format_hold
from federation.domain.task_state.queue import NEVER, DelayedTask, TaskQueue
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.checkpoint_waits import CheckpointWaits
from federation.domain.tasks.links import TaskLinks
from federation.domain.tasks.provenance import missing_consent_error
from federation.domain.tasks.spread import RegionSpread
from intertie.base.interfaces import NS_PER_MS
from intertie.base.wall_times import format_wall_time
from intertie.model.codes import EventReason, HoldCode
from intertie.model.failure import Held
from intertie.model.inputs import items_of
from intertie.model.schedules import is_repeated
from intertie.model.sharing import is_merged, merged_gang_error
from intertie.model.states import FailureClass, Outcome, Party, TaskState, WaitReason
from intertie.model.task import Task, Wait

_BACKOFF_MS, _MAX_BACKOFF_MS, _MAX_DOUBLINGS = 100, 60_000, 10
_INPUT_BACKOFF_MS = 2_500
"""Grows to 43 minutes, because a run holds devices for free while it tries to reach an input."""


class Enqueuer:
    """Adds tasks to the queue and removes them as tasks and regions change.

    `awaits_turn` returns whether a member of an array must wait for other members.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        rng: random.Random,
        tasks: TaskStore,
        queue: TaskQueue,
        router: Router,
        deadlines: Deadlines,
        resync: ResyncTracker,
        checkpoints: CheckpointWaits,
        awaits_turn: Callable[[Task], bool],
        links: TaskLinks,
        spread: RegionSpread,
        inputs: TaskInputs,
    ) -> None:
        self._effects = effects
        self._rng = rng
        self._tasks = tasks
        self._queue = queue
        self._router = router
        self._deadlines = deadlines
        self._resync = resync
        self._checkpoints = checkpoints
        self._awaits_turn = awaits_turn
        self._links = links
        self._spread = spread
        self._inputs = inputs
        self._restored: list[str] = []
        self._merged: list[str] = []

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Queue a task that now needs a region, and remove one that no longer does."""
        if before is not None:
            if _keeps_waiting(before, after):
                if before.approved_by != after.approved_by:
                    self.requeue(after.id)
                return
            self._queue.remove(after.id)
            self._checkpoints.on_dequeue(before)
        self._enqueue_if_pending(after)

    def on_region_change(self, _before: RegionRecord | None, record: RegionRecord) -> None:
        """Requeue the tasks that are affected by a changed region record."""
        if self._router.places.get(record.id) != record.jurisdiction:
            self._router.places[record.id] = record.jurisdiction
            self._reclassify(record.id)
        self.review_blocked(record.id)

    def review_blocked(self, region: str) -> None:
        """Recheck the tasks that wait for a resync or a checkpoint, because `region` changed."""
        for task_id in self._resync.tasks_to_review(region, self._queue):
            self.requeue(task_id)
        for task_id in self._checkpoints.tasks_to_review(region):
            self.requeue(task_id)

    def requeue(self, task_id: str) -> None:
        """Recompute when routing may start for a task. Do nothing if it is not queued."""
        if task_id in self._queue:
            self._enqueue(self._tasks.live[task_id], self._queue.pop(task_id))

    def reclassify(self, task_id: str) -> None:
        """Queue a task under its current scheduling class. Do nothing if it is not queued."""
        if task_id in self._queue:
            task = self._tasks.live[task_id]
            self._queue.remove(task_id)
            self._enqueue_if_pending(task)

    def on_policy_change(self) -> None:
        """Requeue the tasks whose checkpoints may now enter other regions."""
        for task_id in self._checkpoints.queued_tasks():
            self.reclassify(task_id)

    def may_assign(self, task: Task, region: str) -> bool:
        """Return whether a region may get the task and its checkpoint. If not, requeue it."""
        router = self._router
        refusal = router.refusal(task.project, region) or missing_consent_error(task, router)
        # The wait for a resync can end by a timer, which does not hold the task.
        is_ready = self._resync.pause_wait is None and not self._is_in_doubt(task)
        is_ready = is_ready and not self._is_early(task)  # The wall clock may have been set back.
        if is_ready and not refusal and self._checkpoints.may_assign(task, region):
            return True
        self.reclassify(task.id)
        return False

    def review_off_peak(self, task: Task) -> None:
        """Requeue a task that waits for cheaper or greener hours, because a tariff has changed."""
        if self._queue.delay_reason(task.id) is WaitReason.OFF_PEAK:
            self.requeue(task.id)

    def release(self, task: Task) -> None:
        """Queue a pending task, unless it is an array or must wait for other tasks."""
        if task.members is None and is_merged(lifecycle.spec_of(task)):
            self._merged.append(task.id)  # A watcher of tasks must not change them.
        elif task.members is None and not task.waits_for and not self._awaits_turn(task):
            with self._router.errors.contain([task.id]):
                self._spread.choose(task)
                self._enqueue(task, self._router.classes.of_task(task))

    def hold_unroutable(self) -> None:
        """Hold the pending tasks whose routing has raised an error, and raise an alarm."""
        error, task_ids = self._router.errors.take()
        if error is None:
            return
        message = f"routing failed with {error!r}; the first affected tasks: {task_ids[:3]}"
        self._effects.emit(FederationAlarm(kind="internal_error", message=message, cause=error))
        now_ms = self._effects.now.utc_ms
        held = Held(
            code=HoldCode.ROUTING_FAILED,
            reason="its routing caused an internal error",
            remedy="ask an administrator to report the error in the federation's log",
            since_ms=now_ms,
        )
        for task_id in task_ids:
            self._queue.remove(task_id)
            self._queue.remove_movable(task_id)
            self._hold_if_pending(task_id, held, EventReason.ROUTING_FAILED)

    @property
    def has_stored_tasks(self) -> bool:
        """Whether `hold_restored` or `fail_merged` has work to do."""
        return bool(self._restored or self._merged)

    def hold_restored(self) -> None:
        """Hold the tasks that are ready to run, but may have run since the restored backup."""
        while self._restored:
            held = Held(
                code=HoldCode.RESTORED,
                reason="it was restored from a backup, and may have run or been cancelled since",
                remedy="check that a second run does no harm",
                since_ms=self._effects.now.utc_ms,
            )
            task = self._tasks.live.get(self._restored.pop())
            if task is not None and self._resync.has_lost_history(task):
                self._hold_if_pending(task.id, held, EventReason.RESTORED)

    def fail_merged(self) -> None:
        """Fail the stored gangs that this version cannot start. They keep their files."""
        while self._merged:
            task = self._tasks.live.get(self._merged.pop())
            if task is not None and task.state is TaskState.PENDING:
                refusal = merged_gang_error(task.id)
                message = f"{refusal.message} {refusal.remedy}"
                now_ms = self._effects.now.utc_ms
                after = lifecycle.fail_pending(task, FailureClass.USER, message, now_ms)
                self._tasks.update(task, after, EventReason.FAILED, message)

    def _hold_if_pending(self, task_id: str, held: Held, reason: EventReason) -> None:
        task = self._tasks.live.get(task_id)
        if task is not None and task.state is TaskState.PENDING:
            after = lifecycle.transition(
                task, TaskState.HELD, held.since_ms, held=held, message=format_hold(held)
            )
            self._tasks.update(task, after, reason, after.message)

    def _enqueue_if_pending(self, task: Task) -> None:
        if task.state is TaskState.PENDING:
            self._deadlines.track(task)
            self.release(task)

    def _enqueue(self, task: Task, scheduling_class: SchedulingClass) -> None:
        if (wait := self._resync.pause_wait) is not None:
            self._queue.add_delayed(task.id, DelayedTask(scheduling_class, NEVER, wait))
        elif self._resync.blocks(task):
            self._queue.add_delayed(task.id, self._resync.block(task, scheduling_class))
        elif self._is_in_doubt(task):
            self._restored.append(task.id)  # A watcher of tasks must not change them.
        elif self._is_early(task):
            self._queue.add_delayed(task.id, self._until_start(task, scheduling_class))
        elif (wait := self._links.wait_of(task) or self._inputs.wait_of(task)) is not None:
            self._queue.add_delayed(task.id, DelayedTask(scheduling_class, NEVER, wait))
        elif problem := missing_consent_error(task, self._router):
            wait = Wait(reason=WaitReason.CHECKPOINT, detail=problem.message)
            self._queue.add_delayed(task.id, DelayedTask(scheduling_class, NEVER, wait))
        elif (waiting := self._checkpoints.on_enqueue(task)) is not None:
            delayed = DelayedTask(scheduling_class, waiting.route_ns, waiting.wait)
            self._queue.add_delayed(task.id, delayed)
        elif task.backoff and not (_was_reclaimed(task) or _has_left_queue(task)):
            self._queue.add_delayed(task.id, self._backoff(task, scheduling_class))
        else:
            self._queue.add(task.id, scheduling_class, self._effects.now.boot_ns)

    def _is_early(self, task: Task) -> bool:
        is_early = self._effects.now.utc_ms < task.scheduled_ms
        return is_early and not is_repeated(lifecycle.spec_of(task))  # Its schedule has decided.

    def _until_start(self, task: Task, scheduling_class: SchedulingClass) -> DelayedTask:
        now = self._effects.now
        wait = Wait(
            reason=WaitReason.START_TIME,
            detail=f"does not start before {format_wall_time(task.scheduled_ms)}",
            since_ms=task.created_ms,
            next="looks for a region",
            next_ms=task.scheduled_ms,
        )
        route_ns = now.boot_ns + (task.scheduled_ms - now.utc_ms) * NS_PER_MS
        return DelayedTask(scheduling_class, route_ns, wait)

    def _is_in_doubt(self, task: Task) -> bool:
        return self._resync.has_lost_history(task) and not (task.is_service or task.is_workspace)

    def _backoff(self, task: Task, scheduling_class: SchedulingClass) -> DelayedTask:
        """Delay a task that came back from a region. The delay doubles with each return."""
        delay_ms = min(_BACKOFF_MS << min(task.backoff, _MAX_DOUBLINGS), _MAX_BACKOFF_MS)
        if task.run is not None and task.run.failure_class is FailureClass.UPSTREAM:
            delay_ms = _INPUT_BACKOFF_MS << min(task.backoff, _MAX_DOUBLINGS)
        delay_ms = int(delay_ms * (0.5 + self._rng.random()))
        run, now = task.run, self._effects.now
        wait = Wait(
            reason=WaitReason.BACKOFF,
            detail=f"run {run.n} at {run.region}: {run.message or run.outcome}" if run else "",
            since_ms=task.updated_ms,
            next="looks for a region again",
            next_ms=now.utc_ms + delay_ms,
        )
        return DelayedTask(scheduling_class, now.boot_ns + delay_ms * NS_PER_MS, wait)

    def _reclassify(self, region: str) -> None:
        """Requeue the tasks that have data in a region after its jurisdiction has changed.

        The jurisdiction of a task's data is part of its scheduling class.
        """
        for task in list(self._tasks.live.values()):
            items = items_of(lifecycle.spec_of(task))
            if any(region in item.at for _, item in items):
                self.reclassify(task.id)


def _keeps_waiting(before: Task, after: Task) -> bool:
    """Return whether a change leaves the task's place in the queue as it is."""
    if before.state is not TaskState.PENDING or after.state is not TaskState.PENDING:
        return False
    if before.epoch != after.epoch or bool(before.waits_for) != bool(after.waits_for):
        return False
    return before.excluded == after.excluded and _start_of(before) == _start_of(after)


def _was_reclaimed(task: Task) -> bool:
    """A task that ran until a reclaim is in no loop of failures, so a delay only pauses it."""
    run = task.run
    if run is None or task.backoff > 1:
        return False
    return run.outcome is Outcome.RECLAIMED and bool(run.started_ms)


def _has_left_queue(task: Task) -> bool:
    """A run is withdrawn for free resources, which others would take during a delay.

    Its wait in the queue limits how often this can repeat.
    """
    run = task.run
    if run is None or task.updated_ms - run.assigned_ms < _MAX_BACKOFF_MS:
        return False
    return run.outcome is Outcome.EVICTED and run.cause is Party.FEDERATION and not run.started_ms


def _start_of(task: Task) -> tuple[object, ...]:
    """Return what decides where a task may start, and whether it waits for its checkpoint."""
    return task.spec, task.checkpoint, task.checkpoint_origin, task.backoff, task.retried_run
