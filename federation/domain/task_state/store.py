"""The live tasks in memory, with their indexes. Every change of a task goes through this store.

A task leaves memory in the commit that makes it final. So a task that is not here has ended or
never existed, and a region that still reports a run of it may close that run.
"""

from collections.abc import Callable

from federation.domain.effects import EffectBuffer
from federation.domain.rows import DONE, LIVE, SPEC, scope_of
from federation.domain.task_state.catalog_entries import erase_entry
from federation.domain.task_state.index import update_index
from intertie.base.values import changed
from intertie.model.codes import EventReason
from intertie.model.move_cost import format_move_cost
from intertie.model.names import order_of_id, shard_of_id
from intertie.model.snapshot_choice import snapshot_notices
from intertie.model.states import TaskState, WaitReason
from intertie.model.task import Task, TaskEvent
from serverlib.runtime.effects import Record

TaskWatcher = Callable[[Task | None, Task], None]
"""Receives a task before and after a change. `before` is None if the task was not in memory."""


class TaskStore:
    """Keeps the live tasks, stores their changes and events, and notifies watchers.

    Args:
        effects: Receives the writes.
        replica: The actor of events that the federation causes by itself.

    Attributes:
        live: Tasks by ID. Callers only read it.
        at_region: IDs of the tasks that have a run at a region, by region. Callers only read it.
    """

    def __init__(self, effects: EffectBuffer, replica: str) -> None:
        self.live: dict[str, Task] = {}
        self.at_region: dict[str, set[str]] = {}
        self._effects = effects
        self._replica = replica
        self._watchers: list[TaskWatcher] = []

    def watch(self, watcher: TaskWatcher) -> None:
        """Call `watcher` after every change. Watchers are called in the order of registration."""
        self._watchers.append(watcher)

    def ids_at(self, region: str) -> list[str]:
        """Return the sorted IDs of the tasks that have a run at a region."""
        return sorted(self.at_region.get(region, ()))

    def load(self, task: Task) -> None:
        """Put a live task into memory without storing it."""
        self._index(task)
        for watcher in self._watchers:
            watcher(None, task)

    def add(self, task: Task, actor: str | None = None, message: str = "") -> None:
        """Store a new task. `message` is for its first event."""
        self.load(task)
        self._write(task)
        if task.state is not TaskState.PENDING or task.region:
            update_index(changed(task, state=TaskState.PENDING, region=""), task, self._effects)
        self.record_event(None, task, EventReason.SUBMITTED, message, actor=actor)

    def share_spec(self, array: Task) -> Task:
        """Store the spec of a new or changed array, and return the array with a reference to it."""
        ref = f"{array.id}/{array.version}"
        self._effects.write_with_task(array.id, SPEC, ref, array.spec, array.project)
        return changed(array, spec_ref=ref)

    def update(
        self,
        before: Task,
        after: Task,
        reason: EventReason,
        message: str = "",
        *,
        actor: str | None = None,
    ) -> None:
        """Store a change, and record an event if the task's state or its run has advanced.

        Args:
            before: The current version of the task.
            after: The new version.
            reason: The reason code of the event.
            message: The text of the event.
            actor: Who caused the change. The default is this replica.
        """
        assert self.live.get(before.id) is before, "the change is based on a stale version"
        assert before.id == after.id, "a change cannot alter the task ID"
        assert after.version > before.version, "every change must increase the version"
        assert after.epoch >= before.epoch, (
            "epochs never decrease (docs/internals/guarantees.md, I5)"
        )
        if before.region and (after.is_final or after.region != before.region):
            self.at_region[before.region].discard(after.id)
        if after.is_final:
            del self.live[after.id]
        else:
            self._index(after)
        for watcher in self._watchers:
            watcher(before, after)
        self._write(after)
        update_index(before, after, self._effects)
        if before.state is not after.state or _progress(before) != _progress(after):
            self.record_event(before, after, reason, message, actor=actor)
            notices = snapshot_notices(after)
            known = snapshot_notices(before) if notices else []
            for notice in notices:
                if notice not in known:
                    self.record_event(after, after, *notice)
        if before.run is not None and (run := after.run) is not None:
            if run.move_cost is not None and before.run.move_cost is None:
                self.record_event(
                    after, after, EventReason.MOVE_COST, format_move_cost(run.move_cost)
                )
            if run.save_warning and not before.run.save_warning:
                self.record_event(
                    after, after, EventReason.SLOW_SAVES, run.save_warning, actor=actor
                )

    def reopen(self, failed: Task, after: Task, message: str, *, actor: str) -> None:
        """Make a task that has failed live again."""
        self.load(after)
        self._effects.erase_with_task(after.id, DONE, after.id)
        self._write(after)
        erase_entry(failed, self._effects)
        update_index(failed, after, self._effects)
        self.record_event(failed, after, EventReason.RETRY, message, actor=actor)

    def record_event(
        self,
        before: Task | None,
        after: Task,
        reason: EventReason,
        message: str = "",
        *,
        actor: str | None = None,
    ) -> None:
        """Append an event to the change log. See `update` for the arguments."""
        run = after.run
        live = after.live_run
        event = TaskEvent(
            task=str(after.name),
            at_ms=self._effects.now.utc_ms,
            before=before.state if before is not None else None,
            after=after.state,
            reason=reason,
            actor=self._replica if actor is None else actor,
            run=run.n if run is not None else 0,
            run_state=run.state if run is not None else None,
            message=message,
            conditions=live.conditions if live is not None else (),
            progress=live.progress if live is not None else None,
        )
        self._effects.emit(Record(shard_of_id(after.id), after.id, after.project, event))

    def _index(self, task: Task) -> None:
        assert not task.is_final, "final tasks are not kept in memory"
        self.live[task.id] = task
        if task.region:
            self.at_region.setdefault(task.region, set()).add(task.id)

    def _write(self, task: Task) -> None:
        if task.is_final:
            self._effects.erase_with_task(task.id, LIVE, task.id)
        self.write_row(task)

    def write_row(self, task: Task) -> None:
        """Store only the row of a task. Use `update` to change one that is live."""
        kind = DONE if task.is_final else LIVE
        stored = changed(task, spec=None) if task.spec_ref else task  # An array shares its spec.
        scope = scope_of(task.project, task.group)
        self._effects.write_with_task(task.id, kind, task.id, stored, scope, order_of_id(task.id))


def _progress(task: Task) -> tuple[object, ...]:
    """Return the fields whose change is worth an event. A new checkpoint is not."""
    run = task.run
    if run is None:
        return ()
    is_fetching = run.wait is not None and run.wait.reason is WaitReason.CHECKPOINT
    message = run.message if is_fetching else ""
    # A region reports often while it fetches a checkpoint, so only the beginning is an event.
    progress = run.progress is not None if is_fetching else run.progress
    retries = sum(failure.is_retried for failure in run.failures)
    is_unreachable = run.wait is not None and run.wait.reason is WaitReason.STALE
    placement = run.token, run.state, run.node, is_unreachable
    return placement, task.excluded, message, retries, run.conditions, progress
