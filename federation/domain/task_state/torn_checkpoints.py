"""Decide what a task resumes from after a torn snapshot (docs/reference/checkpoints.md).

A program that fails on a torn snapshot goes back once to the last whole one. If that would discard
more than `max_going_back_ms`, the task is held instead.
"""

from typing import NamedTuple

from federation.domain.task_state.held_tasks import MAX_FALLBACKS
from intertie.base.values import changed
from intertie.model.codes import HoldCode
from intertie.model.failure import Held
from intertie.model.snapshot_choice import has_failed_trial, is_torn, max_going_back_ms, written_by
from intertie.model.task import CheckpointRef, Task
from intertie.model.units import format_millis
from intertie.model.validate.defaults import CHECKPOINT_INTERVAL_MS


class WholeSnapshot(NamedTuple):
    """A checkpoint and its selector for `--resume-from`. None stands for the task's beginning."""

    checkpoint: CheckpointRef | None = None
    selector: str = ""


def last_whole(task: Task) -> WholeSnapshot | None:
    """Return the last whole ancestor of a task's checkpoint, or None if its runs do not show it.

    A region keeps only what it has restored or written, so that can belong to an earlier run.
    """
    if task.checkpoint is None:
        return WholeSnapshot()
    step = task.checkpoint.step
    has_unrelated = False
    for run in reversed(task.runs):
        if (ref := written_by(run)) is None:
            continue
        has_unrelated = all(each.step != step for each in ref.snapshots)
        if has_unrelated:
            continue
        if ref.step == step and not ref.is_torn:
            return WholeSnapshot(ref, str(run.n))
        if ref.previous is not None:
            return WholeSnapshot(ref.rolled_back(), f"{run.n}:previous")
        if not (step := run.resumed_step):
            return WholeSnapshot()
    # The first writer has restored a snapshot of its own, after a restart within its region.
    is_first = not (has_unrelated or task.resumed_from) and len(task.runs) == task.epoch.n
    return WholeSnapshot() if is_first else None


def after_failed_trial(task: Task, now_ms: int) -> WholeSnapshot | Held:
    """Return where a task goes back to after its program has failed on a torn snapshot."""
    assert task.spec is not None, "a live task has its spec"
    assert task.checkpoint is not None, "the run has restored it"
    settings = task.spec.checkpoint
    interval_ms = settings.interval if settings and settings.interval else CHECKPOINT_INTERVAL_MS
    discarded_ms = task.checkpoint.going_back_ms
    whole = last_whole(task)
    # A task whose every save is cut would otherwise go back forever.
    trials = sum(has_failed_trial(run) for run in task.runs[-2 * MAX_FALLBACKS :])
    if (
        whole is not None
        and trials < MAX_FALLBACKS
        and discarded_ms <= max_going_back_ms(interval_ms)
    ):
        return whole
    command = f"intertie task retry {task.id} --from-start"
    if task.checkpoint.previous is not None:
        command = f"intertie task retry {task.id} --previous-checkpoint"
    elif whole is None or whole.checkpoint is not None:
        command = (
            f"intertie submit FILE --resume-from {task.id}@{whole.selector if whole else 'RUN'}"
        )
    return Held(
        code=HoldCode.CHECKPOINT_TORN,
        reason="the program failed on a snapshot with a cut save, and going back would discard "
        f"{format_millis(round(discarded_ms, -3))} of work (to go back: `{command}`)",
        remedy="read its log to see whether the cut save is the cause",
        since_ms=now_ms,
    )


def counting_skipped_work(task: Task) -> CheckpointRef | None:
    """Return the checkpoint, with the work that all returns to it have discarded so far."""
    ref = task.checkpoint
    run = task.run
    if ref is None or run is None or run.last_disk is None or not is_torn(run):
        return ref
    return changed(ref, going_back_ms=max(ref.going_back_ms, run.last_disk.going_back_ms))
