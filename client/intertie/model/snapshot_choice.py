"""Select a snapshot other than a task's current one, and tell the user when that may be wanted.

See "Choose another snapshot" in docs/tasks/checkpoints.md.
"""

import re

from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.model.codes import EventReason
from intertie.model.run_conditions import ConditionKind, find_condition
from intertie.model.spec import Kind
from intertie.model.states import FailureClass, Outcome, RunState, TaskState
from intertie.model.stored_items import ItemKind, LocationState
from intertie.model.task import CheckpointRef, Run, Task
from intertie.model.units import format_millis

_SELECTOR = re.compile(r"(?P<run>[1-9][0-9]{0,8})(:(?P<which>previous|last-disk))?")
_MIN_LOST_MS = 60_000
"""A run that is stopped in order always repeats its work since its last save. Less is normal."""
_INTERRUPTIONS = frozenset({Outcome.EVICTED, Outcome.PREEMPTED, Outcome.RECLAIMED, Outcome.LOST})
PROGRAM_FAILURES = frozenset({FailureClass.USER, FailureClass.UNKNOWN})
_GOING_BACK_INTERVALS = 3
_MIN_GOING_BACK_MS = 10_000


def max_going_back_ms(interval_ms: int) -> int:
    """Return the most work that may be discarded to avoid a torn snapshot."""
    return max(_GOING_BACK_INTERVALS * interval_ms, _MIN_GOING_BACK_MS)


def has_failed_trial(run: Run) -> bool:
    """Return whether a program has failed after it restored a torn snapshot, and before a save."""
    ref = run.checkpoint
    has_failed = run.outcome is Outcome.FAILED and run.failure_class in PROGRAM_FAILURES
    if ref is None or ref.is_inherited or not (has_failed and run.resumed_step and run.started_ms):
        return False
    if run.exit_code == 0 and not run.signal:  # Only its outputs have failed.
        return False
    if ref.token == run.token:
        return ref.is_on_trial
    return ref.is_torn and run.last_disk is None  # A setup that fails leaves a last disk.


def has_unused_restore(run: Run) -> bool:
    """Return whether a run has failed because its program did not use the restored files."""
    is_unused = find_condition(run.conditions, ConditionKind.RESTORE_UNUSED) is not None
    return is_unused and run.outcome is Outcome.FAILED and run.resumed_step > 0


def as_of_run(task: Task, n: int, *, last_disk: bool = False) -> Task:
    """Return the task with the last checkpoint that its run `n` wrote. 0 keeps the current one.

    With `last_disk`, use that run's last disk, or for 0 the newest. Raises NOT_FOUND.
    """
    if not n and not last_disk:
        return task
    refs = {run.n: run.last_disk if last_disk else written_by(run) for run in task.runs}
    numbers = [number for number, ref in refs.items() if ref is not None]
    selected = n or max(numbers, default=0)
    ref = refs.get(selected)
    if ref is None:
        what = "last disk besides its checkpoint" if last_disk else "checkpoint"
        raise error(
            Reason.NOT_FOUND,
            f"{task.name} has no {f'run {n}' if n else 'run'} that wrote a {what}.",
            remedy=f"Runs that wrote one: {', '.join(map(str, numbers)) or 'none'}.",
        )
    if last_disk and _is_disk_lost(task, selected):
        message = f"No region has the last disk of run {selected} of {task.name} any more."
        raise error(Reason.NOT_FOUND, message, remedy=f"See why: intertie task events {task.id}")
    return changed(task, checkpoint=ref)


def _is_disk_lost(task: Task, n: int) -> bool:
    disk = next((i for i in task.items if (i.kind, i.run) == (ItemKind.LAST_DISK, n)), None)
    return disk is not None and not any(each.has_data for each in disk.locations)


def older_copy_notice(task: Task) -> str:
    """Return a sentence if the API shows an older copy in place of the newest snapshot, or ""."""
    ref, origin = task.checkpoint, task.checkpoint_origin
    newest = next((item for item in task.items if item.kind is ItemKind.CHECKPOINT), None)
    if ref is None or origin is None or newest is None:
        return ""
    location = newest.location(origin.region)
    is_outdated = location is not None and location.state is LocationState.OUTDATED
    # The item has only the digest of rank 0, so it cannot show that a gang's files are the same.
    if ref.manifest == newest.sha256 and not (ref.other_ranks and is_outdated):
        return ""
    return (
        f"Only an older copy of the files of {task.display_name} is reachable "
        f"(snapshot {ref.step} in {origin.region}); the newest are in {newest.primary_region}."
    )


def check_final_checkpoint(task: Task) -> None:
    """Raise WRONG_STATE if a task has succeeded, and its last changes are not in its checkpoint.

    Its reader expects the finished model, and no run would redo the missing work.
    """
    run, ref = task.run, task.checkpoint
    if run is None or ref is None or run.outcome is not Outcome.SUCCEEDED:
        return
    if find_condition(run.conditions, ConditionKind.CHECKPOINT_OUTDATED) is None:
        return
    remedy = f"Use its result: `intertie task outputs {task.id}`, or the input task:{task.id}."
    if not ref.is_inherited:
        n = ref.token.epoch.n
        remedy += f" For the older snapshot, name its run: `--run {n}`, or {task.id}@{n}."
    message = f"The last snapshot of {task.display_name} was not stored, so this one is older."
    raise error(Reason.WRONG_STATE, message, remedy=remedy)


def check_resume_source(source: Task) -> None:
    """Raise WRONG_STATE if a new task would get an unfinished save of a task that has succeeded."""
    check_final_checkpoint(source)
    if source.state is TaskState.SUCCEEDED and (notice := older_copy_notice(source)):
        command = f"intertie task checkpoint {source.id} --download DIR"
        remedy = f"To start from that copy anyway, upload what `{command}` writes."
        raise error(Reason.WRONG_STATE, notice, remedy=remedy)


def resume_notice(source: Task) -> str:
    """Return a warning if a task that resumes from `source` gets an older copy, or ""."""
    notice = older_copy_notice(source)
    return f"{notice} The new task gets that copy." if notice else ""


def retry_notice(task: Task) -> str:
    """Return a warning if a retry of `task` resumes from an older copy, or ""."""
    notice = older_copy_notice(task)
    return f"{notice} The task gets that copy." if notice else ""


def has_only_last_disk(task: Task, n: int) -> bool:
    """Return whether run `n`, or for 0 the task, has a last disk and no checkpoint."""
    if not n:
        return task.checkpoint is None and any(run.last_disk for run in task.runs)
    return any(run.n == n and run.last_disk and not written_by(run) for run in task.runs)


def with_selected(task: Task, selector: str) -> Task:
    """Return the task with the snapshot that the text after `@` in `resume_from` selects.

    Raises:
        IntertieError: INVALID_FIELD for a malformed selector; NOT_FOUND.
    """
    match = _SELECTOR.fullmatch(selector)
    if match is None:
        remedy = "Use TASK@RUN, TASK@RUN:previous or TASK@RUN:last-disk, as in train@2:previous."
        raise invalid("resume_from", f"{selector[:40]!r} selects no snapshot", remedy=remedy)
    task = as_of_run(task, int(match["run"]), last_disk=match["which"] == "last-disk")
    ref = task.checkpoint
    if ref is not None and match["which"] == "previous":
        ref = ref.rolled_back()
    if ref is None:
        message = f"Run {match['run']} of {task.name} has no previous snapshot."
        raise error(Reason.NOT_FOUND, message, remedy="Select an earlier run.")
    # An older copy must not stand in for the snapshot that the user has chosen.
    return changed(task, checkpoint=ref, copies=tuple(c for c in task.copies if c.has(ref)))


def snapshot_notices(task: Task) -> list[tuple[EventReason, str]]:
    """Return an event reason and a message for each run that lost work, and for a failure."""
    if task.spec is not None and task.spec.kind in (Kind.WORKSPACE, Kind.SERVICE):
        return []
    notices = []
    for run in task.runs:
        if has_unused_restore(run) and task.resumed_from is None:
            notices.append((EventReason.CHECKPOINT_ABANDONED, _unused_text(run)))
        elif is_torn(run):
            notices.append((EventReason.CHECKPOINT_TORN, _torn_text(task, run)))
        elif text := _trial_text(task, run):
            notices.append((EventReason.CHECKPOINT_TORN, text))
        if not is_torn(run) and run.outcome in _INTERRUPTIONS and (text := _lost_text(task, run)):
            notices.append((EventReason.WORK_LOST, text))
    if hint := _load_hint(task):
        notices.append((EventReason.CHECKPOINT_SUSPECT, hint))
    return notices


def is_torn(run: Run) -> bool:
    """Return whether a run was stopped within a save, so that its last disk is not restored."""
    disk = run.last_disk
    if disk is None or not disk.is_torn:
        return False
    return run.state is RunState.ENDED or disk.token < run.token  # Before that, `lost_ms` is open.


def written_by(run: Run) -> CheckpointRef | None:
    """Return the checkpoint of a run, unless it has only restored it."""
    ref = run.checkpoint
    return ref if ref is not None and ref.token.epoch.n == run.n else None


def _lost_work(run: Run) -> str:
    text = f"lost {format_millis(round(run.lost_ms, -3))} of work"
    if run.checkpoint is None:
        return f"{text}; the next run starts from the beginning"
    return f"{text}; the next run gets the files of snapshot {run.checkpoint.step}"


def _unused_text(run: Run) -> str:
    return (
        f"run {run.n} did not load its restored files, so the task started again with an empty "
        "disk. To lose less work, make the program resume; if it does, set "
        "checkpoint.always_restore."
    )


def _torn_text(task: Task, run: Run) -> str:
    # The region may have restarted the run itself. Its totals then describe more than this stop.
    result = "restarted without that save"
    if run.last_disk is not None and run.last_disk.token == run.token:
        result = _lost_work(run)
    return (
        f"run {run.n} was stopped within a save, and {result}. To use the torn save instead: "
        f"`intertie submit FILE --resume-from {task.id}@{run.n}:last-disk`."
    )


def _trial_text(task: Task, run: Run) -> str:
    if has_failed_trial(run):
        return (
            f"run {run.n} failed on torn snapshot {run.resumed_step}, so the task goes back to "
            "before the cut save, unless that discards too much work."
        )
    ref = written_by(run)
    if ref is None or not ref.is_torn or run.outcome not in _INTERRUPTIONS:
        return ""
    text = f"run {run.n} left a cut save. No whole one is recent, so the next run tries it."
    if ref.previous is not None:
        text += f" To go back: `intertie submit FILE --resume-from {task.id}@{run.n}:previous`."
    return text


def _lost_text(task: Task, run: Run) -> str:
    is_normal = run.checkpoint is not None and run.outcome is not Outcome.LOST
    if run.lost_ms < (_MIN_LOST_MS if is_normal else 1000):
        return ""
    remedy = "To lose less, save more often or at SIGTERM"
    if run.checkpoint is None and task.spec is not None and task.spec.checkpoint is None:
        remedy = "If the program can resume from its files, submit it with --checkpoint"
    elif run.outcome is Outcome.LOST:
        remedy = "To lose less, save more often and lower checkpoint.interval"
    return f"run {run.n} {_lost_work(run)}. {remedy}."


def _load_hint(task: Task) -> str:
    """A failure causes no fallback, because only the user knows whether the save is its cause."""
    run = task.run
    if task.state not in (TaskState.FAILED, TaskState.HELD) or run is None:
        return ""
    if not run.resumed_step or run.failure_class not in PROGRAM_FAILURES or has_failed_trial(run):
        return ""
    if run.exit_code == 0 or has_unused_restore(run):  # The snapshot has not made it fail.
        return ""
    restored = f"run {run.n} failed after it restored snapshot {run.resumed_step}"
    text = f"{restored}. If that is the cause"
    has_failed_early = task.checkpoint is not None and task.checkpoint.has_failed_early
    previous = task.checkpoint.previous if task.checkpoint else None
    if previous is not None and previous.step < run.resumed_step:
        command = f"intertie task retry {task.id} --previous-checkpoint"
        return f"{text}, go back to snapshot {previous.step}: `{command}`."
    if previous is not None and previous.step == run.resumed_step and has_failed_early:
        command = f"intertie task retry {task.id} --previous-checkpoint"
        undo = f"To undo what the run has changed since: `{command}`"
        text = f"{restored}. {undo}. If that snapshot is the cause"
    # The failed run may have saved again, but the run that wrote the snapshot keeps its own two.
    for earlier in reversed(task.runs):
        written = written_by(earlier)
        if written and written.step == run.resumed_step and written.previous:
            command = f"intertie submit FILE --resume-from {task.id}@{earlier.n}:previous"
            return f"{text}, go back to snapshot {written.previous.step}: `{command}`."
    return f"{text}, start again: `intertie task retry {task.id} --from-start`."
