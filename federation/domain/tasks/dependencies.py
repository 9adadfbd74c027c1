"""Keep a task waiting until its upstream tasks have succeeded, and fail it if one of them does not.

`Task.waits_for` changes in the same commit as the upstream task ends. So every task in it is live,
or is a member that a live array has yet to create. A task can only depend on an older one, which
rules out cycles.
"""

from collections import deque
from collections.abc import Mapping, Sequence

from federation.domain.effects import EffectBuffer
from federation.domain.task_state import lifecycle
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.arrays import output_bytes
from federation.domain.tasks.provenance import output_writers
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.arrays import array_id_of, format_summary, uncreated_member
from intertie.model.codes import EventReason
from intertie.model.dependencies import satisfies, upstreams_of
from intertie.model.states import FailureClass, TaskState, WaitReason
from intertie.model.task import Producer, Task, Wait
from intertie.model.texts import abbreviated


class Dependencies:
    """Applies the result of each task to the tasks that wait for it."""

    def __init__(self, effects: EffectBuffer, tasks: TaskStore) -> None:
        self._effects = effects
        self._tasks = tasks
        self._dependents: dict[str, dict[str, dict[str, None]]] = {}
        """Waiting tasks by upstream ID, grouped by `array_id_of` that ID."""
        self._ended: deque[Task] = deque()

    def link(self, task: Task, upstream: Sequence[Task], *, must_not_fail: bool = False) -> Task:
        """Remove the upstream tasks that have succeeded from `waits_for` of a task to be added.

        Args:
            task: A new or retried task.
            upstream: The tasks in `waits_for`, as the server has read them.
            must_not_fail: Whether to reject an upstream task that has ended without success.

        Raises:
            IntertieError: STORE_UNAVAILABLE if the server must read them again; WRONG_STATE.
        """
        for other in upstream:
            current = find_live(self._tasks.live, other.id) or other
            if _was_repeated(current, task):
                task = _waiting_for(task, [other.id])
            if other.id not in task.waits_for or find_live(self._tasks.live, other.id):
                continue
            if not other.is_final:
                message = f"{other.name} ended while the request was handled."
                raise error(Reason.STORE_UNAVAILABLE, message, remedy="Try again.")
            if satisfies(other, lifecycle.spec_of(task)):
                task = _with_producer(task, other)
            elif must_not_fail:
                problem, remedy = _failure(other)
                raise error(Reason.WRONG_STATE, f"{task.name}: {problem}.", remedy=remedy)
        return task

    def relink(self, workspace: Task, upstream: Sequence[Task]) -> Task:
        """Record the producers of a workspace, whose start may have changed its inputs."""
        for other in upstream:
            others = tuple(each for each in workspace.producers if each.task != other.id)
            workspace = _with_producer(changed(workspace, producers=others), other)
        needed = upstreams_of(lifecycle.spec_of(workspace))
        producers = tuple(each for each in workspace.producers if each.task in needed)
        return changed(workspace, producers=producers)

    def check(self, task: Task, upstream: Sequence[Task]) -> Task:
        """Fail a new task at once if an upstream task has already failed. Return the task."""
        for other in upstream:
            if other.id in task.waits_for and not find_live(self._tasks.live, other.id):
                return self._apply(task, other)
        return task

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Index waiting tasks, and note the ends that others wait for."""
        if before is None:
            for id_ in after.waits_for:
                self._dependents.setdefault(array_id_of(id_), {}).setdefault(id_, {})[after.id] = (
                    None
                )
        elif before.waits_for:
            for id_ in before.waits_for:
                if after.is_final or id_ not in after.waits_for:
                    self._remove(id_, after.id)
        if after.is_final and self._dependents and array_id_of(after.id) in self._dependents:
            self._ended.append(after)

    def _remove(self, upstream_id: str, task_id: str) -> None:
        group = self._dependents[array_id_of(upstream_id)]
        del group[upstream_id][task_id]
        if not group[upstream_id]:
            del group[upstream_id]
        if not group:
            del self._dependents[array_id_of(upstream_id)]

    def reconcile(self) -> bool:
        """Update the dependents of the tasks that have ended. Return whether there were any."""
        has_work = bool(self._ended)
        while self._ended:
            ended = self._ended.popleft()
            group = self._dependents.get(array_id_of(ended.id), {})
            # When an array ends, so do the members that it never created.
            uncreated = [uncreated_member(ended, id_) for id_ in group] if ended.members else []
            for upstream in (ended, *filter(None, uncreated)):
                for task_id in list(group.get(upstream.id, ())):
                    self._apply(self._tasks.live[task_id], upstream)
        return has_work

    def _apply(self, task: Task, upstream: Task) -> Task:
        now_ms = self._effects.now.utc_ms
        if satisfies(upstream, lifecycle.spec_of(task)):
            after = lifecycle.transition(
                _with_producer(task, upstream), task.state, now_ms, queued_ms=now_ms
            )
            self._tasks.update(task, after, EventReason.UPSTREAM_SUCCEEDED)
            detail = name_of(upstream)
            if upstream.members is not None and upstream.state is not TaskState.SUCCEEDED:
                detail += f" ({format_summary(upstream.members, upstream.state)})"
            self._tasks.record_event(task, after, EventReason.UPSTREAM_SUCCEEDED, detail)
            return after
        problem, failed = _failure(upstream)
        remedy = f"To continue both: intertie task retry {failed}"
        message = f"{problem}. {remedy if failed else 'Submit both tasks again.'}"
        # In an old store, a held task can wait for an upstream task that was repeated.
        is_held = task.state is TaskState.HELD and task.members is None
        pending = lifecycle.retry(task, now_ms) if is_held else task
        after = lifecycle.fail_pending(pending, FailureClass.UPSTREAM, message, now_ms)
        after = changed(after, failed_upstream=failed)
        self._tasks.update(task, after, EventReason.UPSTREAM_FAILED, message)
        return after


def dependency_wait(task: Task, live: Mapping[str, Task]) -> Wait:
    """Describe the upstream tasks that a task waits for."""
    upstream = [other for id_ in task.waits_for if (other := find_live(live, id_))]
    names = [f"{name_of(other)} ({_progress(other)})" for other in upstream]
    held = [other.id for other in upstream if other.state is TaskState.HELD]
    return Wait(
        reason=WaitReason.DEPENDENCY,
        detail=f"waits for {abbreviated(names)}",
        since_ms=task.created_ms,
        next=f"continues after: intertie task retry {held[0]}"
        if held
        else "looks for a region when its upstream tasks have succeeded",
    )


def find_live(live: Mapping[str, Task], id_: str) -> Task | None:
    """Return a live task, or a member that a live array has yet to create, or None."""
    array = live.get(array_id_of(id_))
    return live.get(id_) or (array and uncreated_member(array, id_))


def _was_repeated(upstream: Task, reader: Task) -> bool:
    """Return whether a succeeded task has replaced its results, which 0.6.0 allowed."""
    known = (each.results_revision for each in reader.producers if each.task == upstream.id)
    return any(revision != upstream.results_revision for revision in known)


def _waiting_for(task: Task, ids: Sequence[str]) -> Task:
    producers = tuple(each for each in task.producers if each.task not in ids)
    return changed(task, waits_for=(*task.waits_for, *ids), producers=producers)


def producer_of(upstream: Task) -> Producer:
    """Describe the outputs of a task that has ended: where they are, and their size."""
    if (status := upstream.members) is not None:
        producer = Producer(task=upstream.id, regions=status.regions, size=status.output_bytes)
        if upstream.state is not TaskState.SUCCEEDED:
            producer = changed(producer, succeeded=status.succeeded, ended_ms=upstream.ended_ms)
    else:
        regions = (upstream.region,) if upstream.region else ()
        producer = Producer(task=upstream.id, regions=regions, size=output_bytes(upstream))
    return changed(
        producer, writers=output_writers(upstream), results_revision=upstream.results_revision
    )


def _with_producer(task: Task, upstream: Task) -> Task:
    waits_for = tuple(id_ for id_ in task.waits_for if id_ != upstream.id)
    return changed(task, waits_for=waits_for, producers=(*task.producers, producer_of(upstream)))


def _progress(task: Task) -> str:
    return format_summary(task.members, task.state) if task.members else task.state


def name_of(task: Task) -> str:
    """Return how messages name a task."""
    return task.display_name or task.id


def _failure(upstream: Task) -> tuple[str, str]:
    """Return why an upstream task did not succeed, and the ID of the task to retry, if any."""
    subject = f"its upstream task {name_of(upstream)}"
    if upstream.state is TaskState.CANCELLED:
        return f"{subject} was cancelled", ""
    if upstream.failure_class is FailureClass.UPSTREAM:
        return f"{subject} could not start", upstream.failed_upstream
    return f"{subject} failed", upstream.id
