"""Decide whether a task continues after its time limit (`checkpoint.max_requeues`).

It does if it has requeues left, and the run has saved something new. A requeue uses no attempt.
The next run is routed, granted and billed like any other.
"""

from intertie.model.inputs import WRITE, items_of
from intertie.model.snapshot_choice import written_by
from intertie.model.task import Task


def may_requeue(task: Task, now_ms: int) -> tuple[bool, str]:
    """Return whether a task whose last run has timed out continues, and a text that says so.

    The text is empty if the task has not asked for requeues, or if its deadline has passed.
    """
    spec = task.spec
    run = task.run
    assert spec is not None, "a live task has its spec"
    assert run is not None, "the task has had a run"
    if not spec.max_requeues or 0 < spec.tolerance.deadline <= now_ms - task.begin_ms:
        return False, ""
    retry = f"intertie task retry {task.id}"
    if task.requeues >= spec.max_requeues:
        return False, f"checkpoint.max_requeues ({spec.max_requeues}) is used up. For more: {retry}"
    # Saves on a volume are invisible to Intertie.
    has_volume = any(item.mode == WRITE for _, item in items_of(spec))
    if written_by(run) is None and not (has_volume and run.started_ms):
        return False, (
            "it is not queued again, because this run saved nothing new. Let the program save "
            f"on SIGTERM or more often, or allow more time and run: {retry}"
        )
    return True, f"it is queued again (requeue {task.requeues + 1} of {spec.max_requeues})"
