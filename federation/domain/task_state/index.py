"""The index of task lists: one stored row for each value by which a task can be filtered.

A submission writes no index row. The state and region are indexed once a task has left PENDING,
and the name, labels and payload once it has ended. Lists find unfinished tasks in memory.
Members of arrays are not indexed.
"""

from federation.domain.effects import EffectBuffer
from federation.domain.rows import INDEX
from intertie.model.names import order_of_id
from intertie.model.states import TaskState
from intertie.model.task import Task


def index_scope(project: str, field: str, value: str) -> str:
    """Return the scope that lists the tasks with this value."""
    return f"{project} {field}={value}"


def index_entries(task: Task) -> dict[str, str]:
    """Return the scope of each index row of a task, by the row's key."""
    if task.group:
        return {}
    values = {"state": "" if task.state is TaskState.PENDING else task.state, "region": task.region}
    if task.is_final and task.spec is not None:
        values["display_name"] = task.spec.name
        values["payload"] = task.spec.payload.sha256 if task.spec.payload else ""
        values |= {f"labels.{key}": value for key, value in task.spec.labels.items()}
    return {
        f"{task.id}/{field}": index_scope(task.project, field, value)
        for field, value in values.items()
        if value
    }


def update_index(before: Task, after: Task | None, effects: EffectBuffer) -> None:
    """Write and erase the index rows that differ. `after` is None for a deleted task."""
    if after is not None and (before.state, before.region) == (after.state, after.region):
        return
    old, new = index_entries(before), index_entries(after) if after else {}
    for key in old:
        if key not in new:
            effects.erase_with_task(before.id, INDEX, key)
    for key, scope in new.items():
        if old.get(key) != scope:
            effects.write_with_task(before.id, INDEX, key, b"", scope, order_of_id(before.id))
