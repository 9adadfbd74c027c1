"""Retry a task at a user's request.

Retrying a failed or held task resets its attempts and keeps its excluded regions and nodes.
Retrying a pending task clears those exclusions, because they may rule out every region. One that
waits for its checkpoint tries again at once. The task keeps its name, its history and, unless the
request says otherwise, its checkpoint.
"""

from msgspec.structs import asdict

from federation.domain.events import RetryTask
from federation.domain.routing.reclaims import has_lost_too_much
from federation.domain.task_state import held_tasks, lifecycle
from federation.domain.task_state.lifecycle import is_fetching_checkpoint
from federation.domain.tasks.fence import fence_advice, is_run_unreachable
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.code import with_code
from intertie.model.codes import HoldCode
from intertie.model.retry import RetryLimits
from intertie.model.sharing import is_merged, merged_gang_error
from intertie.model.spec import TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Task, WorkspaceChanges
from intertie.model.validate import validate


def _retried_spec(spec: TaskSpec, event: RetryTask) -> TaskSpec:
    """Return a spec with the request's new limits, code and consent."""
    if is_merged(spec):
        raise merged_gang_error(event.id)
    if event.code is not None:
        spec = with_code(spec, event.code)
    accepted = tuple(dict.fromkeys((*spec.accept_writers, *event.accept_writers)))
    return changed(event.limits.applied_to(spec), accept_writers=accepted)


def _changes_spec(event: RetryTask) -> bool:
    return event.limits != RetryLimits() or event.code is not None


def has_options(event: RetryTask) -> bool:
    """Return whether a retry changes the task's settings or its checkpoint."""
    has_settings = _changes_spec(event) or event.workspace != WorkspaceChanges()
    return any((has_settings, event.accept_writers, event.from_start, event.previous_checkpoint))


def apply_retry(task: Task, event: RetryTask, now_ms: int) -> Task:
    """Return the task as PENDING or HELD, with the request's new limits and choice of checkpoint.

    Raises:
        IntertieError: The task cannot be retried in its state, or the request is invalid.
    """
    was_fenced = any(run.may_be_alive for run in task.runs)  # It may need a larger budget.
    has_effect = task.excluded or task.checkpoint or was_fenced or _changes_spec(event)
    if task.state in (TaskState.HELD, TaskState.FAILED):
        after = lifecycle.retry(task, now_ms)
    elif task.state is TaskState.PENDING and has_lost_too_much(task):
        after = lifecycle.clear_exclusions(task, now_ms)
        after = changed(after, retried_run=task.epoch.n, attempts=0, free_attempts=0, requeues=0)
    elif task.state is TaskState.PENDING and has_effect:
        after = lifecycle.clear_exclusions(task, now_ms)
    elif event.from_start and event.code is None and is_fetching_checkpoint(task):
        after = task
    else:
        raise _not_retryable(task)
    assert task.spec is not None, "the server resolves shared specs"
    spec = _retried_spec(task.spec, event)
    if task.is_workspace and task.state is TaskState.HELD:
        spec = _all_changes(task, event).applied_to(spec)
        after = changed(after, next_start=None)
    elif event.workspace != WorkspaceChanges():
        raise invalid("workspace", "applies only to a workspace")
    if spec != task.spec:
        validate(spec)
        after = changed(after, spec=spec, spec_ref="")  # An array member gets its own copy.
    if event.from_start:
        after = changed(after, runs=tuple(changed(run, pins="") for run in after.runs))
        return lifecycle.give_up_checkpoint(after, now_ms)
    if event.previous_checkpoint:
        after = _roll_back_checkpoint(after)
    return _held_for_uneven_saves(task, after, now_ms)


def _held_for_uneven_saves(before: Task, after: Task, now_ms: int) -> Task:
    """Hold a retried gang whose user has not yet been notified that its saves are uneven."""
    was_notified = before.held is not None and before.held.code == HoldCode.UNEVEN_SAVES
    held = held_tasks.uneven_saves_hold(changed(after, retried_run=before.retried_run), now_ms)
    if held is None or was_notified:
        return after
    message = held_tasks.format_hold(held)
    return lifecycle.transition(after, TaskState.HELD, now_ms, held=held, message=message)


def change_workspace(task: Task, event: RetryTask, now_ms: int) -> Task:
    """Return a started workspace with the request's settings in `next_start`.

    Raises:
        IntertieError: The settings are invalid, or the request needs a stopped workspace.
    """
    spec = lifecycle.spec_of(task)
    if event.from_start or event.previous_checkpoint or _retried_spec(spec, event) != spec:
        raise _not_retryable(task)
    changes = _all_changes(task, event)
    validate(changes.applied_to(spec))
    return lifecycle.transition(task, task.state, now_ms, next_start=changes)


def _all_changes(task: Task, event: RetryTask) -> WorkspaceChanges:
    new = {name: value for name, value in asdict(event.workspace).items() if value is not None}
    return changed(task.next_start or WorkspaceChanges(), **new)


def with_disk_for_home(task: Task) -> Task:
    """Enlarge the disk for one start, if the home exceeds it by more than a quarter.

    A node adds space to a full home without reserving it, so repeated starts must not add up.
    """
    spec = lifecycle.spec_of(task)
    size = task.checkpoint.size if task.checkpoint else 0
    if size <= 1.25 * spec.resources.filled().disk:
        return task
    larger = changed(spec, resources=changed(spec.resources, disk=size))
    return changed(task, spec=larger, next_start=WorkspaceChanges(resources=spec.resources))


def retry_array(array: Task, event: RetryTask, now_ms: int, *, has_members: bool) -> Task:
    """Return an array with the request's new limits, and allow it to create members again.

    Raises:
        IntertieError: There is nothing to retry, or the request is invalid.
    """
    if event.previous_checkpoint or event.from_start:
        field = "from_start" if event.from_start else "previous_checkpoint"
        raise invalid(field, "applies to one task", remedy="Retry NAME[INDEX].")
    assert array.members is not None, "an array counts its members"
    has_future_members = array.members.uncreated > 0 and not array.is_final
    has_effect = has_members or (has_future_members and _changes_spec(event))
    if array.state is TaskState.CANCELLING or not (has_effect or array.failure_class):
        raise error(
            Reason.WRONG_STATE,
            f"{array.name} is {array.state.value} and has no failed or held member to retry.",
            remedy=f"List its members: intertie task list {array.id}",
            metadata={"resource": str(array.name), "state": array.state.value},
        )
    spec = _retried_spec(lifecycle.spec_of(array), event)
    validate(spec)
    if spec.run.image != lifecycle.spec_of(array).run.image:
        array = changed(array, members=changed(array.members, image_digests={}, image_regions={}))
    return changed(lifecycle.reopen_array(array, now_ms), spec=spec, failure_class=None, message="")


def retry_applies_to(member: Task, event: RetryTask) -> bool:
    """Return True for a held array member, and for a pending one if the retry changes its spec."""
    if member.state is TaskState.PENDING:
        return _changes_spec(event)
    return member.state is TaskState.HELD


def retry_member(member: Task, array: Task, event: RetryTask, now_ms: int) -> Task:
    """Return a member as PENDING with the spec of its retried array, unless it has its own."""
    if not member.spec_ref:
        limits = _keep_higher_limits(event.limits, lifecycle.spec_of(member))
        return apply_retry(member, changed(event, limits=limits), now_ms)
    if member.state is TaskState.PENDING:
        return changed(lifecycle.clear_exclusions(member, now_ms), spec=array.spec)
    after = changed(lifecycle.retry(member, now_ms), spec=array.spec)
    return _held_for_uneven_saves(member, after, now_ms)


def with_budget_of(array: Task, member: Task) -> Task:
    """Give a member the shared budget, which an update may have changed after its end."""
    spec = changed(lifecycle.spec_of(member), budget=lifecycle.spec_of(array).budget)
    return member if spec == member.spec else changed(member, spec=spec, spec_ref="")


def _keep_higher_limits(limits: RetryLimits, spec: TaskSpec) -> RetryLimits:
    """Raise the requested limits to a member's own, such as memory that grew after an OOM kill."""
    sizes = spec.resources.filled()
    return changed(
        limits,
        timeout_ms=limits.timeout_ms and max(limits.timeout_ms, spec.run.timeout),
        deadline_ms=limits.deadline_ms and max(limits.deadline_ms, spec.tolerance.deadline),
        memory_bytes=limits.memory_bytes and max(limits.memory_bytes, sizes.memory),
        disk_bytes=limits.disk_bytes and max(limits.disk_bytes, sizes.disk),
    )


def _roll_back_checkpoint(task: Task) -> Task:
    if task.checkpoint is None or (previous := task.checkpoint.rolled_back()) is None:
        raise invalid(
            "previous_checkpoint",
            f"{task.name} has no previous snapshot",
            remedy="Retry from the newest one, or submit a new task.",
        )
    return changed(task, checkpoint=previous)


def _not_retryable(task: Task) -> IntertieError:
    remedy = "It needs no retry, because it is still in progress."
    remedy += f" To change a limit: intertie task update {task.id} --set KEY=VALUE"
    if is_run_unreachable(task):
        remedy = f"Its run is unreachable. {fence_advice(task)}."
    return error(
        Reason.WRONG_STATE,
        f"{task.name} is {task.state.value}; only a failed or held task can be retried, or a "
        "pending one that is excluded from a region, has a checkpoint or gets a higher limit.",
        remedy=remedy,
        metadata={"resource": str(task.name), "state": task.state.value},
    )
