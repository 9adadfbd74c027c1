"""How one task moves: pure functions from a task and what happened to the changed task.

Each returns the new `Task` (with its run replaced or added) and never touches anything else; the
core turns the difference into writes, log entries and messages. The table of allowed moves is in
`intertie.model.states`.
"""

from federation.domain.tasks import holds
from intertie.model.failure import Attestation, Failure
from intertie.model.federation_session import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import (
    FailureClass,
    OnDisconnect,
    Outcome,
    RunState,
    TaskState,
    WaitReason,
    check_task,
)
from intertie.model.task import CheckpointRef, Run, Task
from intertie.model.token import Epoch, Token
from intertie.model.validate.limits import MAX_ATTEMPTS
from intertie.values import changed

_MAX_CHECKPOINT_STEP = 1 << 52
"""The next region's nodes count on from the step, and it disconnects a node that reaches 2**53."""

RETRYABLE_FAILURES = frozenset(
    {
        FailureClass.HARDWARE,
        FailureClass.COMMUNICATION,
        FailureClass.IO,
        FailureClass.ENVIRONMENT,
        FailureClass.OOM_DEVICE,
        FailureClass.HANG,
        FailureClass.UNKNOWN,
    }
)
"""Failures that another node may not have. The others (USER, OOM_HOST, TIME_LIMIT) would only
repeat.
"""

UNCOUNTED_OUTCOMES = frozenset(
    {Outcome.EVICTED, Outcome.RECLAIMED, Outcome.PREEMPTED, Outcome.REJECTED}
)
"""Outcomes that do not count as an attempt of the task."""

MAX_RUNS = 32
"""Runs that a task remembers: the newest."""

LIVE_STATE: dict[RunState, TaskState] = {
    RunState.ASSIGNED: TaskState.ASSIGNED,
    RunState.QUEUED: TaskState.ASSIGNED,
    RunState.STAGING: TaskState.ASSIGNED,
    RunState.STARTING: TaskState.ASSIGNED,
    RunState.RUNNING: TaskState.RUNNING,
    RunState.STOPPING: TaskState.RUNNING,
}


def spec_of(task: Task) -> TaskSpec:
    """Return the spec of a live task. Only the stored row of an array member lacks it."""
    assert task.spec is not None, "a live task has its spec"
    return task.spec


def is_movable(task: Task) -> bool:
    """Return whether the task has `on_disconnect: move`, so its run stops when its lease expires."""
    return spec_of(task).tolerance.on_disconnect is OnDisconnect.MOVE


def transition(task: Task, state: TaskState, now_ms: int, **changes: object) -> Task:
    """The task in another (or the same) state, with further changes and a new version."""
    if state is not task.state:
        check_task(task.state, state)
    ended_ms = now_ms if state.name in {"SUCCEEDED", "FAILED", "CANCELLED"} else task.ended_ms
    return changed(
        task,
        state=state,
        updated_ms=now_ms,
        ended_ms=ended_ms,
        version=task.version + 1,
        **changes,
    )


def assign(
    task: Task, region: str, jurisdiction: str, variant: int, now_ms: int, generation: int = 1
) -> Task:
    """The task with a new run under the next epoch. Commit before it is sent."""
    if task.state is not TaskState.PENDING:
        assert needs_duplicate(task), "one owner at a time: only a waiting task is assigned"
    elif task.run is not None:
        assert task.run.state is RunState.ENDED, "the run before has not ended"
    assert task.duplicate_run is None, "never a third run"
    epoch = task.epoch.next()
    if generation > epoch.generation:  # beyond all that was given before a restore
        epoch = Epoch(generation, epoch.n)
    assert epoch > task.epoch, "epochs grow (I5)"
    run = Run(
        n=epoch.n,
        token=Token(epoch, 0),
        region=region,
        jurisdiction=jurisdiction,
        variant=variant,
        assigned_ms=now_ms,
    )
    return transition(
        task,
        TaskState.ASSIGNED,
        now_ms,
        epoch=epoch,
        region=region,
        runs=(*task.runs[1 - MAX_RUNS :], run),
        attempts=task.attempts + 1,
    )


def adopt_run(task: Task, run: Run, now_ms: int) -> Task:
    """The task of a restored store with a run that it was given after the copy was made."""
    assert run.token.epoch > task.epoch, "epochs grow (I5)"
    if task.state is TaskState.HELD:
        task = retry(task, now_ms)
    superseded = {
        "state": RunState.ENDED,
        "outcome": Outcome.SUPERSEDED,
        "ended_ms": run.assigned_ms,
        "cause": "federation",
        "message": f"run {run.n} followed it after the restored copy was made",
        "wait": None,
    }
    runs = [r if r.state is RunState.ENDED else changed(r, **superseded) for r in task.runs]
    return transition(
        task,
        task.state if task.state is TaskState.CANCELLING else TaskState.ASSIGNED,
        now_ms,
        epoch=run.token.epoch,
        region=run.region,
        runs=(*runs[1 - MAX_RUNS :], run),
        attempts=task.attempts + 1,
    )


def with_grant(task: Task, grant_sha256: str) -> Task:
    """The task whose newest run cites this grant."""
    return changed(
        task, runs=(*task.runs[:-1], changed(_primary_run(task), grant_sha256=grant_sha256))
    )


def with_decision(task: Task, decision: str) -> Task:
    """The task whose newest run names the decision that sent it there."""
    return changed(task, runs=(*task.runs[:-1], changed(_primary_run(task), decision=decision)))


def confirm_run(task: Task, state: RunState, now_ms: int) -> Task:
    """The task of unknown state after its region's digest named its run as live."""
    assert task.state is TaskState.UNKNOWN, "only an unknown state is found out by a digest"
    return transition(task, LIVE_STATE[state], now_ms)


def apply_update(task: Task, update: RunUpdate, now_ms: int) -> Task:
    """The task after its region's word on the present run that is not its end."""
    run = _merge_update(_primary_run(task), update)
    state = task.state if task.state is TaskState.CANCELLING else LIVE_STATE[update.state]
    return transition(
        task,
        state,
        now_ms,
        runs=(*task.runs[:-1], run),
        checkpoint=_newest_checkpoint(task, update),
        backoff=0 if state is TaskState.RUNNING else task.backoff,
    )


def apply_duplicate_update(task: Task, update: RunUpdate, now_ms: int) -> Task:
    """The same for the run beside it, which changes neither state nor region of the task."""
    assert task.duplicate_run is not None, "an update of a run that is over"
    runs = (*task.runs[:-2], _merge_update(task.duplicate_run, update), task.runs[-1])
    return transition(
        task, task.state, now_ms, runs=runs, checkpoint=_newest_checkpoint(task, update)
    )


def end_run(task: Task, update: RunUpdate, now_ms: int) -> Task:
    """The task after the end of its present run: final, waiting, or going on by its other run."""
    assert update.state is RunState.ENDED, "an update that is no end"
    assert update.outcome is not None, "an end without an outcome"
    run = _merge_update(_primary_run(task), update)
    # Each placement inside the region is an attempt; the first was counted with the assignment.
    # The region chooses the number, so it is capped to keep the sum within the API's 32 bits.
    local_retries = min(max(0, update.placements - 1), MAX_ATTEMPTS)
    task = changed(task, attempts=task.attempts + local_retries)
    changes: dict[str, object] = {
        "runs": (*task.runs[:-1], run),
        "checkpoint": _newest_checkpoint(task, update),
        "exit_code": update.exit_code,
        "failure_class": update.failure_class,
        "message": update.message,
    }
    return _after_end(task, update.outcome, update.failure_class, now_ms, changes)


def lose_run(task: Task, now_ms: int, message: str, attestation: Attestation | None = None) -> Task:
    """The task after its run was given up: the region is silent and every lease is over, or
    somebody vouched that no process of it lives.
    """
    before = _primary_run(task)
    assert before.state is not RunState.ENDED, "a run that ended cannot be lost"
    failure = Failure(
        node=before.node, outcome=Outcome.LOST, message=message, region=before.region, run=before.n
    )
    run = changed(
        before,
        state=RunState.ENDED,
        outcome=Outcome.LOST,
        ended_ms=now_ms,
        cause="region",
        message=message,
        failures=(*before.failures, failure),
        attestation=attestation or before.attestation,
        wait=None,
    )
    changes: dict[str, object] = {"runs": (*task.runs[:-1], run), "message": message}
    return _after_end(task, Outcome.LOST, None, now_ms, changes)


def reject_run(task: Task, reason: str, message: str, now_ms: int) -> Task:
    """The task after its region refused the assignment: it waits again, and remembers."""
    assert _primary_run(task).state is not RunState.ENDED, "a run that ended cannot be refused"
    run = changed(
        _primary_run(task),
        state=RunState.ENDED,
        outcome=Outcome.REJECTED,
        ended_ms=now_ms,
        cause="region",
        message=f"{reason}: {message}",
    )
    changes: dict[str, object] = {"runs": (*task.runs[:-1], run)}
    return _after_end(task, Outcome.REJECTED, None, now_ms, changes)


def fail_for_budget(task: Task, message: str, now_ms: int) -> Task:
    """Fail a pending task whose budget cannot pay for another run. It keeps its checkpoint."""
    region = task.run.region if task.run is not None else ""
    return transition(
        task,
        TaskState.FAILED,
        now_ms,
        failure_class=FailureClass.BUDGET,
        message=message,
        region=region,
    )


def exclude_region(task: Task, region: str) -> Task:
    """The waiting task, not to be sent to this region again unless a person says so."""
    return changed(task, excluded=tuple(sorted({*task.excluded, region})))


def exclude_nodes(task: Task, region: str, update: RunUpdate, now_ms: int) -> Task:
    """The task after the late word of a run that was given up: its nodes are shunned as well."""
    runs = tuple(
        changed(run, excluded=tuple(sorted({*run.excluded, *update.excluded})))
        if (run.region, run.token.epoch) == (region, update.token.epoch)
        else run
        for run in task.runs
    )
    return task if runs == task.runs else transition(task, task.state, now_ms, runs=runs)


def needs_duplicate(task: Task) -> bool:
    """Whether a second run is to be started beside one that may have died (`duplicate`).

    Its region is unreachable, or says that its node is. Never a third; and each is an attempt.
    """
    run, tolerance = task.run, spec_of(task).tolerance
    if tolerance.on_disconnect is not OnDisconnect.DUPLICATE or run is None or not task.region:
        return False
    is_node_unreachable = run.wait is not None and run.wait.reason is WaitReason.STALE
    may_be_dead = task.state is TaskState.UNKNOWN or (
        task.state is not TaskState.CANCELLING and is_node_unreachable
    )
    return may_be_dead and task.duplicate_run is None and task.attempts < tolerance.max_attempts


def with_primary_run(task: Task, run: Run) -> Task:
    """The task as told by this one of its runs."""
    return task if run is task.run else swap_runs(task)


def swap_runs(task: Task) -> Task:
    """The same task as told by its other run: either of the two may end it."""
    other = task.duplicate_run
    assert other is not None, "a task with one run is told by that"
    is_cancelling = task.state is TaskState.CANCELLING
    return changed(
        task,
        state=task.state if is_cancelling else LIVE_STATE[other.state],
        region=other.region,
        runs=(*task.runs[:-2], task.runs[-1], other),
    )


def _continue_with_other_run(task: Task, now_ms: int, changes: dict[str, object]) -> Task:
    """The task after one of its two runs ended without a result: the other is all that it has."""
    after = swap_runs(changed(task, **changes))
    changes |= {"runs": after.runs, "region": after.region, "exit_code": None}
    return transition(task, after.state, now_ms, **changes)


def _finish(task: Task, state: TaskState, now_ms: int, changes: dict[str, object]) -> Task:
    """The task with its result, which is the first: a run beside it is superseded."""
    after = transition(task, state, now_ms, **changes)
    assert after.is_final, "a result is the last word (I3)"
    other = after.duplicate_run
    if other is None:
        return after
    superseded = changed(
        other,
        state=RunState.ENDED,
        outcome=Outcome.SUPERSEDED,
        ended_ms=now_ms,
        cause="federation",
        message=f"run {_primary_run(after).n} ended the task first",
        wait=None,
    )
    return changed(after, runs=(*after.runs[:-2], superseded, after.runs[-1]))


def _after_end(
    task: Task,
    outcome: Outcome,
    failure: FailureClass | None,
    now_ms: int,
    changes: dict[str, object],
) -> Task:
    if outcome is Outcome.SUCCEEDED:
        return _finish(task, TaskState.SUCCEEDED, now_ms, changes)
    if task.state is TaskState.CANCELLING:
        if task.duplicate_run is not None:
            return _continue_with_other_run(task, now_ms, changes)
        return transition(task, TaskState.CANCELLED, now_ms, **changes)
    attempts = task.attempts - (1 if outcome in UNCOUNTED_OUTCOMES else 0)
    assert attempts >= 0, "more taken back than tried"
    changes["attempts"] = attempts
    deadline = spec_of(task).tolerance.deadline
    is_late = bool(deadline) and now_ms >= task.created_ms + deadline
    if outcome is Outcome.TIMED_OUT and is_late and task.duplicate_run is not None:
        # The deadline is that of both runs: the other may have ended before it, unheard as yet.
        return _continue_with_other_run(task, now_ms, changes)
    if outcome is Outcome.TIMED_OUT:
        changes["failure_class"] = FailureClass.TIME_LIMIT
        return _finish(task, TaskState.FAILED, now_ms, changes)
    if outcome is Outcome.FAILED and failure not in RETRYABLE_FAILURES:
        return _finish(task, TaskState.FAILED, now_ms, changes)
    changes["backoff"] = task.backoff + 1
    if task.duplicate_run is not None:
        return _continue_with_other_run(task, now_ms, changes)
    changes["region"] = ""
    if outcome not in UNCOUNTED_OUTCOMES:
        held = holds.evaluate_hold(changed(task, **changes), failure, now_ms)
        if held is not None:
            changes |= {"held": held, "message": holds.format_hold(held), "backoff": 0}
            return transition(task, TaskState.HELD, now_ms, **changes)
    changes["exit_code"] = None
    return transition(task, TaskState.PENDING, now_ms, **changes)


def retry(task: Task, now_ms: int) -> Task:
    """The held or failed task after a retry: with all its attempts, and its exclusions."""
    assert task.state in (TaskState.HELD, TaskState.FAILED), "only a stopped task is retried"
    return transition(
        changed(task, state=TaskState.PENDING, region="", ended_ms=0),
        TaskState.PENDING,
        now_ms,
        held=None,
        message="",
        exit_code=None,
        failure_class=None,
        attempts=0,
        backoff=0,
        retried_run=task.epoch.n,
    )


def clear_exclusions(task: Task, now_ms: int) -> Task:
    """The waiting task as a person has it tried where it was excluded."""
    assert task.state is TaskState.PENDING, "exclusions that a region holds are not lifted"
    runs = tuple(changed(run, excluded=()) for run in task.runs)
    return transition(task, task.state, now_ms, excluded=(), runs=runs, backoff=0)


def _primary_run(task: Task) -> Run:
    run = task.run
    assert run is not None, "an assigned task has a run"
    return run


def _merge_update(run: Run, update: RunUpdate) -> Run:
    """The run with all that the update says; the update is the whole state at its region."""
    assert run.token.epoch == update.token.epoch, "an update of another run"
    return changed(
        run,
        token=update.token,
        state=update.state,
        outcome=update.outcome,
        node=update.node or run.node,
        placements=update.placements,
        started_ms=update.started_ms,
        ended_ms=update.ended_ms,
        exit_code=update.exit_code,
        signal=update.signal,
        failure_class=update.failure_class,
        cause=update.cause,
        message=update.message,
        useful_ms=update.useful_ms,
        lost_ms=update.lost_ms,
        reclaimed_ms=update.reclaimed_ms,
        resumed_step=update.resumed_step,
        checkpoint=update.checkpoint,
        outputs=update.outputs,
        logs=update.logs,
        excluded=update.excluded,
        failures=_failures(run, update),
        attestation=update.attestation or run.attestation,
        wait=update.wait,
        nodes=update.nodes or run.nodes,
    )


def _failures(run: Run, update: RunUpdate) -> tuple[Failure, ...]:
    """What the region says that failed; of one that does not say, that its run did."""
    failures = update.failures
    if not failures and update.outcome in (Outcome.FAILED, Outcome.LOST):
        failures = (
            Failure(
                node=update.node or run.node,
                outcome=update.outcome,
                failure_class=update.failure_class,
                message=update.message,
            ),
        )
    return tuple(changed(failure, region=run.region, run=run.n) for failure in failures)


def _newest_checkpoint(task: Task, update: RunUpdate) -> CheckpointRef | None:
    """The committed checkpoint across epochs: a newer token wins, then a higher step (I4)."""
    new, old = update.checkpoint, task.checkpoint
    if new is None or new.step > _MAX_CHECKPOINT_STEP:
        return old
    if old is not None and (old.token, old.step) >= (new.token, new.step):
        return old
    return new
