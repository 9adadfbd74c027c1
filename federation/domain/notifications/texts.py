"""The lines of a notification.

They leave the federation, so they have only names, enums and numbers. A task's `message`, and the
detail of a condition or a wait, can quote its payload or a region.
"""

from collections.abc import Iterator

from intertie.model.arrays import format_summary
from intertie.model.run_conditions import ConditionKind
from intertie.model.services import Service
from intertie.model.states import TaskState, WaitReason
from intertie.model.task import Task, Wait
from intertie.model.units import HOUR_MS
from intertie.model.workspaces import Workspace

_CONDITIONS = {
    ConditionKind.CHECKPOINT_FAILING: "is not saving its checkpoint",
    ConditionKind.POSSIBLE_HANG: "may be stuck",
    ConditionKind.NODE_RESERVED: "will be stopped for a reservation, unless it ends first",
}
_LASTING_WAITS = {
    WaitReason.BUDGET: "is waiting because a budget is too low",
    WaitReason.STORAGE: "is waiting because the project's storage is full",
    WaitReason.RESIDENCY: "is waiting because no region satisfies its residency",
    WaitReason.NO_MATCHING_REGION: "is waiting because no region can run it",
}


def line_about(task: Task, text: str, command: str = "explain") -> str:
    """Return a sentence about a task, with the command that shows more."""
    noun = "Workspace" if task.is_workspace else "Task"
    return f"{noun} {task.display_name or task.id} {text}. See: intertie task {command} {task.id}"


def service_line(service: Service, text: str) -> str:
    """Like `line_about`, for a service."""
    return f"Service {service.name} {text}. See: intertie service show {service.name}"


def ending_of(task: Task) -> str:
    """Describe how a task or an array has ended."""
    if task.is_unneeded:
        return line_about(task, "was not needed", "show")
    details = []
    if task.members is not None:
        details.append(format_summary(task.members, task.state))
    elif task.state is TaskState.FAILED:
        details += [task.failure_class.value] if task.failure_class else []
        details += [f"exit code {task.exit_code}"] if task.exit_code else []
    return line_about(task, ", ".join([f"ended as {task.state.value}", *details]), "show")


def problems_of(task: Task, now_ms: int) -> Iterator[tuple[str, str]]:
    """Yield a code and a text for each state of a live task that its owner should know."""
    for condition in task.live_run.conditions if task.live_run else ():
        if condition.kind in _CONDITIONS:
            yield condition.kind.value, _CONDITIONS[condition.kind]
    if task.held is None:
        return
    if not task.is_workspace:
        yield "HELD", "is held until you retry or cancel it"
        return
    if task.failure_class is not None:
        yield "HELD", f"has stopped after a failure, {task.failure_class.value}"
    if Workspace(task).unsaved is not None:
        yield "HOME_NOT_SAVED", "has stopped without saving all of its home"
    if task.held.is_expiring:
        hours = max(0, Workspace(task).expires_ms - now_ms) // HOUR_MS
        yield "EXPIRING", f"expires with its home in {hours} hours, unless you start it"


def lasting_wait(task: Task, wait: Wait) -> str:
    """Describe a wait that may never end by itself. Return "" for any other."""
    if wait.reason is WaitReason.STALE and task.live_run and not wait.next_ms:
        return "is unreachable, and will not be rescheduled automatically"
    if wait.reason is WaitReason.CHECKPOINT and not task.live_run and not wait.next_ms:
        return "is waiting because its checkpoint is unavailable"
    return _LASTING_WAITS.get(wait.reason, "")
