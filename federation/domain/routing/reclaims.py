"""Whether a task borrows machines that their region may take back (docs/operate/home.md)."""

from intertie.model.spec import Kind, TaskSpec
from intertie.model.states import FailureClass, Outcome, Party
from intertie.model.task import Run, Task
from intertie.model.units import HOUR_MS

_MAX_LOST_MS = 24 * HOUR_MS
_MAX_LOSSES = 4
_MIN_LOST_MS = HOUR_MS
"""Many losses of a few minutes are not worth a wait."""


def was_reclaimed(run: Run) -> bool:
    """Return whether a guest has ended because the owner took its resources back."""
    if run.at_home or run.failure_class is FailureClass.TIME_LIMIT:
        return False
    is_preempted = run.outcome is Outcome.PREEMPTED and run.cause is Party.OWNER
    return is_preempted or run.outcome is Outcome.RECLAIMED


def is_reclaimable(spec: TaskSpec) -> bool:
    """Return `tolerance.reclaimable`, or its default for a new task."""
    if spec.tolerance.reclaimable is not None:
        return spec.tolerance.reclaimable
    return spec.kind not in (Kind.SERVICE, Kind.WORKSPACE)


def has_lost_too_much(task: Task) -> bool:
    """Return whether a task no longer accepts the risk of borrowing.

    That is so once it has lost a day of run time, or four runs of at least an hour in all. A save
    or a retry resets the count.
    """
    if task.spec is None or task.spec.tolerance.reclaimable is not None:
        return False
    losses_ms: list[int] = []
    for run in task.runs:
        has_saved = run.checkpoint is not None and run.checkpoint.token.epoch == run.token.epoch
        if has_saved or run.n <= task.retried_run:
            losses_ms.clear()
        elif run.reclaimable and was_reclaimed(run) and run.ran_ms:
            losses_ms.append(run.ran_ms)
    return sum(losses_ms) >= (_MAX_LOST_MS if len(losses_ms) < _MAX_LOSSES else _MIN_LOST_MS)
