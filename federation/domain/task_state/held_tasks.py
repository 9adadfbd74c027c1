"""Decide when automatic retries stop and a task becomes HELD, and explain why.

A task is held if infrastructure failures have used up its attempts, or if the same failure repeats
on different nodes. A manual retry or change may fix both. Errors in the program itself make the
task FAILED at once (see `serverlib.rules.failure.recovery`).
"""

from intertie.model.codes import HoldCode
from intertie.model.failure import EvidenceSource, Failure, Held
from intertie.model.run_conditions import ConditionKind, find_condition
from intertie.model.sharing import CHECKPOINT_DIRECTORY, OUTPUT_DIRECTORY, UNEVEN_SAVES
from intertie.model.snapshot_choice import is_torn
from intertie.model.states import FailureClass, Outcome, TaskState
from intertie.model.task import Task
from serverlib.rules.failure.remedies import NODE_FAULT, remedy
from serverlib.scheduling.blame import repeated_signature

MAX_LISTED_FAILURES = 8
"""An explanation lists at most this many of the newest failures."""
MAX_FALLBACKS = 3
MAX_WALL_TIMES = 2


def evaluate_hold(task: Task, failure: FailureClass | None, now_ms: int) -> Held | None:
    """Return why a task whose run has just failed must be held, or None to retry it.

    Args:
        task: The task, with the failed run and the updated number of attempts.
        failure: The class of the last failure, or None if the run was lost.
        now_ms: The current time (UTC).
    """
    assert task.spec is not None, "a live task has its spec"
    assert task.run is not None, "a held task has had a run"
    failures = failures_of(task)
    signature = repeated_signature(failures)
    max_attempts = task.spec.tolerance.max_attempts
    if signature:
        code = HoldCode.REPEATED_FAILURE
        locations = sorted({f.location for f in failures if f.signature == signature})
        reason = (
            f"it fails the same way on different nodes, so the cause is the task: {signature} on "
        )
        reason += ", ".join(locations)
    elif task.attempts >= max_attempts:
        code = HoldCode.ATTEMPTS_EXHAUSTED
        reason = (
            f"its {max_attempts} attempts are used up"
            if max_attempts > 1
            else "its only attempt is used up"
        )
    else:
        return None
    last = failures[-1].diagnosis if failures else None
    rule_action = last.action if last is not None and last.source is EvidenceSource.LOG else ""
    is_node_fault = failure is FailureClass.ENVIRONMENT and failures and failures[-1].is_node_fault
    return Held(
        code=code,
        reason=reason,
        remedy=NODE_FAULT if is_node_fault else rule_action or remedy(failure),
        since_ms=now_ms,
        failures=failures[-MAX_LISTED_FAILURES:],
    )


def fallback_hold(task: Task, now_ms: int) -> Held | None:
    """Return a hold if the last runs all ended within a save, and fell back to one snapshot."""
    runs = [run for run in task.runs if run.n > task.retried_run and run.started_ms]
    runs = runs[-MAX_FALLBACKS:]
    steps = {run.checkpoint.step if run.checkpoint else 0 for run in runs}
    if sum(map(is_torn, runs)) < MAX_FALLBACKS or len(steps) > 1:
        return None
    return Held(
        code=HoldCode.SAVES_INTERRUPTED,
        reason=f"{MAX_FALLBACKS} runs in a row were stopped within a save, and made no progress",
        remedy="see which file is cut off (intertie task checkpoint --last-disk); it may need a "
        "longer checkpoint.write_time, or an entry in checkpoint.ignore",
        since_ms=now_ms,
    )


def uneven_saves_hold(task: Task, now_ms: int) -> Held | None:
    """Return a hold if a gang's ranks may miss each other's saves. Its retry accepts that."""
    saved = task.checkpoint
    if saved is None or not saved.has_uneven_saves or saved.is_inherited:
        return None
    # A retry from the start has discarded the saves instead of accepting them.
    clean = max((run.n for run in task.runs if run.started_ms and not run.resumed_step), default=0)
    retried = (run.checkpoint for run in task.runs if clean <= run.n <= task.retried_run)
    if any(ref is not None and ref.has_uneven_saves for ref in retried):
        return None
    caveat = ""
    if task.spec is not None and task.spec.run.setup:
        caveat = " (all ranks then run run.setup in one directory, so let only rank 0 write there)"
    return Held(
        code=HoldCode.UNEVEN_SAVES,
        reason=f"{UNEVEN_SAVES}, and each would get back only its own",
        remedy=f"repeat your `intertie submit` with `--resume-from {task.id} --set "
        f"'gang.shared=[., {OUTPUT_DIRECTORY}, {CHECKPOINT_DIRECTORY}]'`{caveat}; or if no rank "
        "reads another's saves",
        since_ms=now_ms,
    )


def partial_disk_hold(task: Task, now_ms: int) -> Held | None:
    """Return a hold if the last run's saves are only in a disk that lacks other files."""
    run = task.run
    if run is None or run.last_disk is None or not run.last_disk.is_partial:
        return None
    command = f"intertie submit FILE --resume-from {task.id}@{run.n}:last-disk"
    return Held(
        code=HoldCode.PARTIAL_DISK,
        reason=f"only a part of the disk of run {run.n} could be saved. To continue with its "
        f"saves, list the rest in checkpoint.ignore, and run `{command}`",
        remedy="accept that it restarts without those saves",
        since_ms=now_ms,
    )


def success_hold(task: Task, now_ms: int) -> Held | None:
    """Return a hold if the last run has succeeded, but its result may be wrong."""
    run = task.run
    if run is None or run.outcome is not Outcome.SUCCEEDED or run.n <= task.retried_run:
        return None
    retry = f"intertie task retry {task.id}"
    accept = f"`{retry} --accept-outputs` lets the task succeed as it is"
    # The details of a restricted task are redacted.
    if gap := find_condition(run.conditions, ConditionKind.RESTORE_INCOMPLETE):
        why = gap.detail or "it has not continued from all its files"
        return Held(
            code=HoldCode.RESTORE_INCOMPLETE,
            reason=f"the program has succeeded, but its result may be wrong: {why}. "
            f"`{retry} --from-start` runs it again without a checkpoint; {accept}",
            remedy="set checkpoint.always_restore if the result is right",
            since_ms=now_ms,
        )
    cut = [each.detail for each in run.conditions if each.kind is ConditionKind.CUT_OUTPUTS]
    if not cut:
        return _withheld_hold(task, accept, now_ms)
    names = ", ".join(filter(None, cut)) or "an output"
    if run.resumed_step:
        why = f"an interruption has cut off {names}, and the program has not written it again"
        advice = "check that the program writes a missing file again"
    else:
        why = f"the command has not waited for a background process, which has cut off {names}"
        advice = "let the command wait for its background processes"
    return Held(
        code=HoldCode.CUT_OUTPUTS,
        reason=f"{why}. `{retry}` removes it and runs the task again; {accept}",
        remedy=advice,
        since_ms=now_ms,
    )


def _withheld_hold(task: Task, accept: str, now_ms: int) -> Held | None:
    condition = task.run and find_condition(task.run.conditions, ConditionKind.RESULT_NOT_STORED)
    if not condition:
        return None
    why = condition.detail or "a file has the value of a secret, and is left out"
    return Held(
        code=HoldCode.RESULT_NOT_STORED,
        reason=f"{why}, because your project can read the result. "
        f"`intertie task checkpoint {task.id}` lists it for you, and {accept}",
        remedy="write credentials to $TMPDIR, or name the files that matter in `outputs`",
        since_ms=now_ms,
    )


def result_hold(task: Task, now_ms: int) -> Held | None:
    """Return a hold if the program of the last run has succeeded, but its result is not stored."""
    run = task.run
    condition = run and find_condition(run.conditions, ConditionKind.RESULT_NOT_STORED)
    if not condition:
        return None
    why = condition.detail or "its result cannot be stored"  # A restricted task's is redacted.
    rerun = f"intertie task rerun {task.id} --set"
    reason = (
        f"the program has succeeded, but {why}. To keep only some files of the work or output "
        f"directory: `{rerun} 'outputs=[{{path: PATH}}]'`."
    )
    advice = "name the files that matter in `outputs`"
    if run and find_condition(run.conditions, ConditionKind.STORE_TOO_SMALL):
        advice += ", or get a larger store"
        reason += (
            f" To send them to a bucket, with its key in run.secrets: `{rerun} "
            "'outputs=[{path: PATH, uri: s3://BUCKET/DIR/}]'`; for the checkpoint directory: "
            f"`{rerun} checkpoint.uri=s3://BUCKET/DIR`. Or the region's operator can raise "
            f"`retention.max_bytes`; then run `intertie task retry {task.id}`."
        )
    return Held(
        code=HoldCode.RESULT_NOT_STORED,
        reason=f"{reason} Otherwise cancel this task",
        remedy=advice,
        since_ms=now_ms,
    )


def wall_time_hold(task: Task, now_ms: int) -> Held | None:
    """Return a hold if several runs have used up a pilot's wall time since the last snapshot."""
    count = 0
    for run in task.runs:
        has_saved = run.checkpoint is not None and run.checkpoint.token.epoch == run.token.epoch
        if has_saved or run.n <= task.retried_run:
            count = 0
        elif run.outcome is Outcome.PREEMPTED and run.failure_class is FailureClass.TIME_LIMIT:
            count += 1
    if count < MAX_WALL_TIMES:
        return None
    return Held(
        code=HoldCode.WALL_TIME,
        reason=f"{count} runs reached the wall time of their pilots without a new checkpoint",
        remedy="save to $INTERTIE_CHECKPOINT_DIR, or set estimate.duration so that it gets a node "
        "with enough time",
        since_ms=now_ms,
    )


def workspace_hold(task: Task, result: TaskState, now_ms: int) -> Held:
    """Return why a workspace has stopped, where another task would end with `result`."""
    code = HoldCode.WORKSPACE_ENDED
    reason = task.message or "its command has ended"
    advice = f"intertie workspace start {task.display_name}"
    if result is TaskState.CANCELLED:
        code = HoldCode.WORKSPACE_STOPPED
        reason = task.cancel_reason or "it was stopped"
    elif result is TaskState.FAILED:
        code = HoldCode.WORKSPACE_FAILED
        advice = f"{remedy(task.failure_class)}, then {advice}"
    return Held(code=code, reason=reason, remedy=advice, since_ms=now_ms)


def failures_of(task: Task) -> tuple[Failure, ...]:
    """Return the failures since the submission or the last manual retry."""
    assert task.retried_run <= task.epoch.n, "a retry refers to an existing run"
    counted = (run for run in task.runs if run.n > task.retried_run)
    return tuple(failure for run in counted for failure in run.failures)


def format_hold(held: Held) -> str:
    """Format the reason and remedy of a hold as one line."""
    last = held.failures[-1:]
    last_failure = "".join(f"; last: {_format_failure(failure)}" for failure in last)
    return f"{held.reason}{last_failure}. To run it: {held.remedy}, then retry it."


def _format_failure(failure: Failure) -> str:
    kind = failure.failure_class or failure.outcome
    return f"{kind} at {failure.location}" + (f" ({failure.message})" if failure.message else "")
