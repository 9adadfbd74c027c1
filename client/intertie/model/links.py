"""Links between tasks: `connect` (docs/tasks/links.md).

The task that declares a link is its *source*, and the task that listens is its *target*. Users
write names. The client replaces them with task IDs, which is all that servers accept.
"""

from collections.abc import Iterator

from intertie.errors import IntertieError, invalid
from intertie.model.arrays import is_array
from intertie.model.spec import TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Task

MAX_LINKS = 16


def link_references(spec: TaskSpec) -> Iterator[tuple[str, str]]:
    """Yield the field and the text of each reference to a target."""
    for i, link in enumerate(spec.connect):
        yield f"connect[{i}].task", link.task


def targets_of(spec: TaskSpec | None) -> tuple[str, ...]:
    """Return the distinct targets of a spec, in order."""
    if spec is None or not spec.connect:
        return ()
    return tuple(dict.fromkeys(link.task for link in spec.connect))


def declares(spec: TaskSpec, target_id: str, port: int) -> bool:
    """Return whether a spec has a link to this port of this task."""
    return any((link.task, link.port) == (target_id, port) for link in spec.connect)


def target_error(field: str, target: TaskSpec, *, is_member: bool) -> IntertieError | None:
    """Return an error unless a target is a single task, or one member of an array."""
    name = target.name or "the task"
    if target.service is not None:
        return invalid(field, f"{name} is a service", remedy="Call it at its URL instead.")
    if target.schedule is not None:
        return invalid(field, f"{name} runs on a schedule", remedy="Name a task that runs once.")
    if is_array(target) and not is_member:
        return invalid(field, f"{name} is an array", remedy=f"Name one member, such as {name}[0].")
    return None


def ended_with_target(task: Task) -> bool:
    """Return whether a task was stopped only because its target had succeeded."""
    if task.members is not None and task.members.failed:
        return False
    return task.state is TaskState.CANCELLED and task.ends_with_target
