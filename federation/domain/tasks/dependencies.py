"""Keep a task waiting until its upstream tasks have ended, and then apply its `run_if`.

`Task.waits_for` changes in the same commit as the upstream task ends. So every task in it is live,
or is a member that a live array has yet to create. Only the counterpart of a new member can have
ended before; it is read from the store. A task depends only on older ones, which rules out cycles.
"""

from collections import deque
from collections.abc import Mapping, Sequence

from federation.domain.copies.catalog import DataCatalog
from federation.domain.effects import EffectBuffer, ReadCatalog
from federation.domain.rows import DONE, scope_of
from federation.domain.task_state import lifecycle
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.arrays import Arrays, output_bytes
from federation.domain.tasks.provenance import output_writers
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.arrays import array_id_of, format_summary, uncreated_member
from intertie.model.codes import EventReason
from intertie.model.dependencies import counterpart_arrays, has_results, satisfies, upstreams_of
from intertie.model.names import TaskName
from intertie.model.spec import RunIf
from intertie.model.states import FailureClass, TaskState, WaitReason
from intertie.model.task import Producer, Task, Wait
from intertie.model.texts import abbreviated


class Dependencies:
    """Applies the result of each task to the tasks that wait for it."""

    def __init__(
        self, effects: EffectBuffer, tasks: TaskStore, arrays: Arrays, catalog: DataCatalog
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._arrays = arrays
        self._catalog = catalog
        self._new_members: deque[str] = deque()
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
            elif must_not_fail and not other.is_unneeded:
                problem, remedy = _failure(other)
                raise error(Reason.WRONG_STATE, f"{task.name}: {problem}.", remedy=remedy)
        return task

    def relink(self, workspace: Task, upstream: Sequence[Task]) -> Task:
        """Record the producers of a workspace, whose start may have changed its inputs."""
        for other in upstream:
            workspace = _with_producer(workspace, other)
        needed = upstreams_of(lifecycle.spec_of(workspace))
        producers = tuple(each for each in workspace.producers if each.task in needed)
        return changed(workspace, producers=producers)

    def check(self, task: Task, upstream: Sequence[Task]) -> Task:
        """End a new or retried task at once if its upstream tasks rule it out. Return the task."""
        for other in upstream:
            if other.id in task.waits_for and not find_live(self._tasks.live, other.id):
                return self._apply(task, other)
        return self._end_if_unneeded(task)

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Index waiting tasks, and note the ends that others wait for."""
        if after.waits_for or (before is not None and before.waits_for):
            old, new = _watched_by(before) if before else set(), _watched_by(after)
            for id_ in old - new:
                self._remove(id_, after.id)
            for id_ in sorted(new - old):
                group = self._dependents.setdefault(array_id_of(id_), {})
                group.setdefault(id_, {})[after.id] = None
            if before is None and after.group:
                self._new_members.append(after.id)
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
        while self._new_members:
            self._read_counterparts(self._new_members.popleft())
        has_work = bool(self._ended)
        while self._ended:
            ended = self._ended.popleft()
            group = self._dependents.get(array_id_of(ended.id), {})
            # When an array ends, so do the members that it never created.
            uncreated = [uncreated_member(ended, id_) for id_ in group] if ended.members else []
            for upstream in (ended, *filter(None, uncreated)):
                for task_id in list(group.get(upstream.id, ())):
                    if (task := self._tasks.live.get(task_id)) is not None:
                        self._apply(task, upstream)
        return has_work

    def _read_counterparts(self, member_id: str) -> None:
        if (member := self._tasks.live.get(member_id)) is None:
            return
        for id_ in member.waits_for:
            if not find_live(self._tasks.live, id_):
                self._read(TaskName(member.project, id_), id_)

    def _read(self, name: TaskName, row_id: str) -> None:
        """Read the row of a member that has ended or, if it has none, that of its array."""
        read = ReadCatalog(kind=DONE, scope=scope_of(name.project, name.id), task=row_id)
        self._catalog.read(read, lambda page: self._on_read(name, row_id, page.tasks))

    def _on_read(self, name: TaskName, row_id: str, rows: Sequence[Task]) -> None:
        if find_live(self._tasks.live, name.id):
            return  # It was retried, so its next end is an event.
        if not rows and row_id == name.id:
            self._read(name, array_id_of(name.id))
            return
        found = (row if row.id == name.id else uncreated_member(row, name.id) for row in rows)
        self._ended.append(next(filter(None, found), None) or _missing_member(name))

    def _apply(self, task: Task, upstream: Task) -> Task:
        if satisfies(upstream, lifecycle.spec_of(task)):
            return self._end_if_unneeded(self._pass(task, upstream))
        if upstream.is_unneeded:
            return self._end_as_unneeded(task, f"its upstream task {name_of(upstream)} did not run")
        return self._fail(task, upstream)

    def _pass(self, task: Task, upstream: Task) -> Task:
        """Stop waiting for an upstream task."""
        now_ms = self._effects.now.utc_ms
        after = _with_producer(task, upstream)
        # A clean-up must not start beside a failed step that was retried in the meantime.
        retried = [id_ for id_ in _unsuccessful(after) if find_live(self._tasks.live, id_)]
        queued_ms = max(now_ms, task.scheduled_ms)
        after = lifecycle.transition(
            _waiting_for(after, retried), task.state, now_ms, queued_ms=queued_ms
        )
        reason, detail = EventReason.UPSTREAM_SUCCEEDED, name_of(upstream)
        if upstream.state is not TaskState.SUCCEEDED:
            detail += f" ({_progress(upstream)})"
            if lifecycle.spec_of(task).run_if is not RunIf.SUCCESS:
                reason = EventReason.UPSTREAM_ENDED
        self._tasks.update(task, after, reason)
        self._tasks.record_event(task, after, reason, detail)
        return after

    def _end_if_unneeded(self, task: Task) -> Task:
        spec = lifecycle.spec_of(task)
        if spec.run_if is not RunIf.FAILURE or task.waits_for:
            return task
        if task.members is not None and counterpart_arrays(spec):
            return task  # Each member has its own outcome.
        if any(each.unsuccessful_state is TaskState.FAILED for each in task.producers):
            return task
        return self._end_as_unneeded(task, "no task before it has failed")

    def _end_as_unneeded(self, task: Task, why: str) -> Task:
        reason, now_ms = f"not needed: {why}", self._effects.now.utc_ms
        if task.members is not None:
            return self._arrays.cancel(task, reason, is_unneeded=True)
        after = lifecycle.transition(
            task, TaskState.CANCELLED, now_ms, cancel_reason=reason, is_unneeded=True
        )
        self._tasks.update(task, after, EventReason.NOT_NEEDED, reason)
        return after

    def _fail(self, task: Task, upstream: Task) -> Task:
        now_ms = self._effects.now.utc_ms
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
    outcome = "succeeded" if lifecycle.spec_of(task).run_if is RunIf.SUCCESS else "ended"
    return Wait(
        reason=WaitReason.DEPENDENCY,
        detail=f"waits for {abbreviated(names or task.waits_for)}",
        since_ms=task.created_ms,
        next=f"continues after: intertie task retry {held[0]}"
        if held
        else f"looks for a region when its upstream tasks have {outcome}",
    )


def find_live(live: Mapping[str, Task], id_: str) -> Task | None:
    """Return a live task, or a member that a live array has yet to create, or None."""
    array = live.get(array_id_of(id_))
    return live.get(id_) or (array and uncreated_member(array, id_))


def _watched_by(task: Task) -> set[str]:
    """Return the upstream tasks whose next end matters. A failed one can be retried."""
    if task.is_final or not task.waits_for:
        return set()
    return {*task.waits_for, *_unsuccessful(task)}


def _unsuccessful(task: Task) -> list[str]:
    """Return the upstream tasks whose failure or cancellation `run_if` has accepted."""
    if lifecycle.spec_of(task).run_if is RunIf.SUCCESS:
        return []
    return [each.task for each in task.producers if each.unsuccessful_state and not each.succeeded]


def _missing_member(name: TaskName) -> Task:
    """Stand in for a counterpart that its array never had, or that has expired."""
    return Task(
        project=name.project,
        id=name.id,
        spec=None,
        group=array_id_of(name.id),
        state=TaskState.CANCELLED,
    )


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
    has_outputs = has_results(upstream, lifecycle.spec_of(task))
    producer = producer_of(upstream) if has_outputs else Producer(task=upstream.id)
    if upstream.state is not TaskState.SUCCEEDED and not upstream.is_unneeded:
        exit_code = upstream.exit_code or 0
        producer = changed(producer, unsuccessful_state=upstream.state, exit_code=exit_code)
    waits_for = tuple(id_ for id_ in task.waits_for if id_ != upstream.id)
    others = (each for each in task.producers if each.task != upstream.id)
    return changed(task, waits_for=waits_for, producers=(*others, producer))


def _progress(task: Task) -> str:
    return format_summary(task.members, task.state) if task.members else task.state


def name_of(task: Task) -> str:
    """Return how messages name a task."""
    return (task.spec and task.display_name) or task.id


def _failure(upstream: Task) -> tuple[str, str]:
    """Return why an upstream task did not succeed, and the ID of the task to retry, if any."""
    subject = f"its upstream task {name_of(upstream)}"
    if upstream.spec is None:
        return f"its counterpart {upstream.id} does not exist, or has expired", ""
    if upstream.state is TaskState.CANCELLED:
        return f"{subject} was cancelled", ""
    if upstream.failure_class is FailureClass.UPSTREAM:
        return f"{subject} could not start", upstream.failed_upstream
    return f"{subject} failed", upstream.id
