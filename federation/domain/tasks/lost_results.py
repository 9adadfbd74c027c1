"""Prepare the repetition of a task whose results no reachable region has (ADR 64).

The task keeps its ID, because other tasks name it as their input. It gives up its old outputs and
its checkpoint, and its readers wait for it again.
"""

from federation.domain.copies.items import stored_items
from federation.domain.copies.regions import CopyRegions
from federation.domain.tasks import lifecycle
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.outputs import runs_with_outputs
from intertie.model.states import TaskState
from intertie.model.stored_items import ItemKind
from intertie.model.task import Task


def has_lost_results(task: Task, regions: CopyRegions) -> bool:
    """Return whether outputs of an ended task, or the checkpoint of a failed one, are lost."""
    if task.state not in (TaskState.SUCCEEDED, TaskState.FAILED) or task.members is not None:
        return False
    needed = {(ItemKind.RESULTS, run.n) for run in runs_with_outputs(task.runs)}
    if task.state is TaskState.FAILED:
        needed.add((ItemKind.CHECKPOINT, 0))
    return any(
        not any(regions.is_connected(each) or regions.is_safe(each) for each in item.intact_regions)
        for item in stored_items(task)
        if (item.kind, item.run) in needed
    )


def without_results(task: Task, now_ms: int) -> Task:
    """Return an ended task as a failed one that has no outputs and starts from the beginning.

    Raises:
        IntertieError: WRONG_STATE if it began with another task's checkpoint.
    """
    if lifecycle.spec_of(task).resume_from:
        raise error(
            Reason.WRONG_STATE,
            f"{task.name} has lost its results, and no longer has the checkpoint of resume_from.",
            remedy=f"Run it as a new task: intertie task rerun {task.id}",
        )
    runs = tuple(changed(run, outputs=()) for run in task.runs)
    failed = changed(task, state=TaskState.FAILED, runs=runs, results_revision=now_ms)
    return lifecycle.give_up_checkpoint(failed, now_ms)
