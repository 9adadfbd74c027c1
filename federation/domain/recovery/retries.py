"""A person has a task tried again: what holds it back is lifted, and only that.

A parked task gets all its attempts anew and keeps its exclusions. One that waits loses its
exclusions, for they may have left it no place. Both keep checkpoint and history.
"""

from typing import TYPE_CHECKING

from federation.domain import lifecycle
from intertie.drive.effects import Fail, Reply
from intertie.errors import IntertieError, Reason, error
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.values import Value

if TYPE_CHECKING:
    from federation.domain.core import FederationCore


class RetryTask(Value, frozen=True, kw_only=True):
    """A person asks that a task be tried again."""

    ticket: int
    id: str
    project: str
    reason: str
    actor: str
    request_id: str
    request_digest: str
    etag: str = ""


def retry(core: "FederationCore", event: RetryTask) -> None:
    """Carry it out; durable with its request_id."""
    task = core.asked_for(event)
    if task is None:
        return
    if task.state is TaskState.PARKED:
        after = lifecycle.retried(task, core.now.utc_ms)
    elif task.state is TaskState.PENDING and task.excluded:
        after = lifecycle.readmitted(task, core.now.utc_ms)
    else:
        core.emit(Fail(event.ticket, not_parked(task)))
        return
    core.reserve(event, task)
    core.change(task, after, "RETRY", event.actor, event.reason)
    assert task.id in core.queue, "a task that is tried again waits for a region"
    core.emit(Reply(event.ticket, after))


def not_parked(task: Task) -> IntertieError:
    """WRONG_STATE for a task that is not parked."""
    remedy = "Submit it anew." if task.is_final else "It needs no retry: it goes on by itself."
    return error(
        Reason.WRONG_STATE,
        f"{task.name} is {task.state.value}; only a parked task is tried again, or one that "
        "waits and is excluded from a region.",
        remedy=remedy,
        metadata={"resource": str(task.name), "state": task.state.value},
    )
