"""Select a snapshot other than a task's current one, and tell the user when that may be wanted.

See "The previous snapshot" in docs/tasks/checkpoints.md.
"""

import re

from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.model.states import FailureClass, Outcome, RunState, TaskState
from intertie.model.task import CheckpointRef, Run, Task

_SELECTOR = re.compile(r"(?P<run>[1-9][0-9]{0,8})(:(?P<which>previous|passed-over))?")
_SOON_MS = 300_000
"""A resumed program that fails within this time may have failed to load its save."""
_PROGRAM_FAILURES = frozenset({FailureClass.USER, FailureClass.UNKNOWN})


def as_of_run(task: Task, n: int, *, passed_over: bool = False) -> Task:
    """Return the task with the last checkpoint that its run `n` wrote. 0 keeps the current one.

    With `passed_over`, use that run's passed-over snapshot, or for 0 the newest. Raises NOT_FOUND.
    """
    if not n and not passed_over:
        return task
    refs = {run.n: run.passed_over if passed_over else _written_by(run) for run in task.runs}
    numbers = [number for number, ref in refs.items() if ref is not None]
    ref = refs.get(n or max(numbers, default=0))
    if ref is None:
        what = "passed-over snapshot" if passed_over else "checkpoint"
        raise error(
            Reason.NOT_FOUND,
            f"{task.name} has no {f'run {n}' if n else 'run'} that wrote a {what}.",
            remedy=f"Runs that wrote one: {', '.join(map(str, numbers)) or 'none'}.",
        )
    return changed(task, checkpoint=ref)


def with_selected(task: Task, selector: str) -> Task:
    """Return the task with the snapshot that the text after `@` in `resume_from` selects.

    Raises:
        IntertieError: INVALID_FIELD for a malformed selector; NOT_FOUND.
    """
    match = _SELECTOR.fullmatch(selector)
    if match is None:
        remedy = "Use TASK@RUN, TASK@RUN:previous or TASK@RUN:passed-over, as in train@2:previous."
        raise invalid("resume_from", f"{selector[:40]!r} selects no snapshot", remedy=remedy)
    task = as_of_run(task, int(match["run"]), passed_over=match["which"] == "passed-over")
    ref = task.checkpoint
    if ref is not None and match["which"] == "previous":
        ref = ref.rolled_back()
    if ref is None:
        message = f"Run {match['run']} of {task.name} has no previous snapshot."
        raise error(Reason.NOT_FOUND, message, remedy="Select an earlier run.")
    # An older copy must not stand in for the snapshot that the user has chosen.
    return changed(task, checkpoint=ref, copies=tuple(c for c in task.copies if c.has(ref)))


def snapshot_notices(task: Task) -> list[tuple[str, str]]:
    """Return an event reason and a message for each choice that the user may want to change."""
    notices = []
    for run in task.runs:
        if run.passed_over is not None and _is_last(run.passed_over, run):
            text = (
                f"run {run.n}: its newest files look like an unfinished save, and are passed over"
            )
            commands = _commands(task, run, "passed-over")
            notices.append(("CHECKPOINT_PASSED_OVER", f"{text}. To see them: {commands}"))
        ref = _written_by(run)
        if ref and ref.is_doubtful and _is_last(ref, run) and run.outcome is not Outcome.SUCCEEDED:
            text = f"run {run.n}: snapshot {ref.step} is used, but may hold an unfinished save"
            notices.append(("CHECKPOINT_DOUBTFUL", f"{text}. {_way_back(task, run)}"))
    if hint := _load_hint(task):
        notices.append(("CHECKPOINT_SUSPECT", hint))
    return notices


def _written_by(run: Run) -> CheckpointRef | None:
    ref = run.checkpoint
    return ref if ref is not None and ref.token.epoch.n == run.n else None


def _is_last(ref: CheckpointRef, run: Run) -> bool:
    """While the processes that wrote a snapshot run, their next one usually removes the doubt."""
    return run.state is RunState.ENDED or ref.token < run.token


def _commands(task: Task, run: Run, which: str) -> str:
    return (
        f"`intertie task checkpoint {task.id} --run {run.n} --{which}`. To continue from there "
        f"in a new task: `intertie submit FILE --resume-from {task.id}@{run.n}:{which}`."
    )


def _way_back(task: Task, writer: Run) -> str:
    if writer.checkpoint is None or writer.checkpoint.previous is None:
        return (
            "There is no earlier snapshot. To start again after a failure: "
            f"`intertie task retry {task.id} --from-start`."
        )
    return f"To see the previous snapshot: {_commands(task, writer, 'previous')}"


def _load_hint(task: Task) -> str:
    run = task.run
    ref = task.checkpoint
    if task.state not in (TaskState.FAILED, TaskState.HELD) or run is None or ref is None:
        return ""
    if not run.resumed_step or run.ran_ms > _SOON_MS or run.failure_class not in _PROGRAM_FAILURES:
        return ""
    text = (
        f"run {run.n} failed soon after it restored snapshot {run.resumed_step}, "
        "so the program may be unable to load that save."
    )
    if ref.previous is not None and ref.previous.step < run.resumed_step:
        command = f"intertie task retry {task.id} --previous-checkpoint"
        return f"{text} To go back to snapshot {ref.previous.step}: `{command}`."
    # The failed run may have saved again, but the run that wrote the snapshot keeps its own two.
    for earlier in reversed(task.runs):
        if (written := _written_by(earlier)) and written.step == run.resumed_step:
            return f"{text} {_way_back(task, earlier)}"
    return text
