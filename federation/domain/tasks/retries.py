"""Retry a task at a user's request.

A failed or held task gets all its attempts again and keeps its exclusions. A pending task loses
its exclusions, which may have left it no region. All keep their name, checkpoint and history.
"""

from typing import TYPE_CHECKING

from federation.domain.tasks import lifecycle
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.retry import RetryLimits
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.model.validate import validate
from intertie.runtime.effects import Fail, Reply
from intertie.values import Value, changed

if TYPE_CHECKING:
    from federation.domain.core import FederationCore


class RetryTask(Value, frozen=True, kw_only=True):
    """A retry request. `failed` is the stored row of a FAILED task, which the core has dropped."""

    correlation_id: int
    id: str
    project: str
    reason: str
    actor: str
    request_id: str
    request_digest: str
    etag: str = ""
    failed: Task | None = None
    limits: RetryLimits = RetryLimits()
    previous_checkpoint: bool = False


def retry(core: "FederationCore", event: RetryTask) -> None:
    """Apply the request; it becomes durable together with its request_id."""
    task = core.asked_for(event, event.failed)
    if task is None:
        return
    try:
        after = _retried(task, event, core.now.utc_ms)
        if task.is_final:
            _check_admission(core, after)
    except IntertieError as problem:
        core.emit(Fail(event.correlation_id, problem))
        return
    core.reserve(event, task)
    if task.is_final:
        core.reopen(task, after, event.actor, event.reason)
    else:
        core.change(task, after, "RETRY", event.actor, event.reason)
    assert task.id in core.queue, "a task that is tried again waits for a region"
    core.emit(Reply(event.correlation_id, after))


def _retried(task: Task, event: RetryTask, now_ms: int) -> Task:
    if task.state in (TaskState.HELD, TaskState.FAILED):
        after = lifecycle.retry(task, now_ms)
    elif task.state is TaskState.PENDING and task.excluded:
        after = lifecycle.clear_exclusions(task, now_ms)
    else:
        raise _not_retryable(task)
    assert task.spec is not None, "the server resolves shared specs"
    spec = event.limits.applied_to(task.spec)
    if spec != task.spec:
        validate(spec)
        after = changed(after, spec=spec, spec_ref="")  # An array member gets its own copy.
    return _rolled_back(after) if event.previous_checkpoint else after


def _rolled_back(task: Task) -> Task:
    if task.checkpoint is None or (previous := task.checkpoint.previous) is None:
        raise invalid(
            "previous_checkpoint",
            f"{task.name} has no previous snapshot",
            remedy="Retry from the newest one, or submit a new task.",
        )
    checkpoint = changed(
        task.checkpoint,
        step=previous.step,
        manifest=previous.manifests[0],
        other_ranks=previous.manifests[1:],
        size=previous.size,
        previous=None,
    )
    return changed(task, checkpoint=checkpoint)


def _check_admission(core: "FederationCore", task: Task) -> None:
    assert task.spec is not None, "a live task holds its spec"
    if refusal := core.refusal(task.project, task.spec, 1, must_match=False):
        raise refusal
    if core.deadlines.is_over(task):
        raise invalid(
            "tolerance.deadline",
            "has passed; it counts from the first submission",
            remedy="Raise it with --set tolerance.deadline=DURATION.",
        )


def _not_retryable(task: Task) -> IntertieError:
    return error(
        Reason.WRONG_STATE,
        f"{task.name} is {task.state.value}; only a failed or held task can be retried, or a "
        "pending one that is excluded from a region.",
        remedy="It needs no retry: it goes on by itself.",
        metadata={"resource": str(task.name), "state": task.state.value},
    )
