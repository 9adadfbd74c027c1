"""Task transitions: pure functions that take a task and an event, and return the changed task.

`TaskStore.update` stores the result. `intertie.model.states` lists the allowed transitions. A
task's last run is its current run, which determines its state and region.
"""

from federation.domain.task_state import held_tasks, requeues, torn_checkpoints
from federation.domain.task_state.move_costs import with_move_cost
from intertie.base.values import changed
from intertie.model.disconnect import disconnect_policy, is_autonomous
from intertie.model.failure import Attestation, Failure, Held
from intertie.model.report_limits import MAX_EXCLUDED
from intertie.model.run_conditions import ConditionKind, find_condition
from intertie.model.run_update import RunUpdate
from intertie.model.snapshot_choice import has_failed_trial, has_unused_restore
from intertie.model.spec import TaskSpec
from intertie.model.states import (
    TASK_FINAL,
    FailureClass,
    OnDisconnect,
    Outcome,
    Party,
    RunState,
    TaskState,
    WaitReason,
    check_task,
)
from intertie.model.stored_items import ItemKind
from intertie.model.task import CheckpointRef, Run, Task
from intertie.model.token import Epoch, Token
from intertie.model.validate.limits import MAX_ATTEMPTS
from serverlib.rules.failure.recovery import Action, Recovery, costs_no_attempt, max_free_attempts
from serverlib.rules.failure.remedies import remedy

_CLOCK_ERROR_MS = 600_000
"""How much longer than the federation has observed a run may claim to have lasted."""

_RESTART = Recovery(Action.RESTART)
_IO_BACKOFF = 5
"""Added to the number of I/O failures to get the backoff level. The first wait is about 6 s."""

UNCOUNTED_OUTCOMES = frozenset(
    {Outcome.EVICTED, Outcome.RECLAIMED, Outcome.PREEMPTED, Outcome.REJECTED}
)
"""Outcomes that do not count as an attempt of the task."""

MAX_RUNS = 32
"""A task keeps this many of its newest runs."""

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
    """Return whether the task's latest run stops when the lease of its region expires."""
    return bool(task.runs) and stops_with_region_lease(task, task.runs[-1])


def stops_with_region_lease(task: Task, run: Run) -> bool:
    """Return whether a run stops when the lease of its region expires."""
    if is_autonomous(spec_of(task), at_home=run.at_home):
        return False
    return disconnect_policy(spec_of(task)) is OnDisconnect.MOVE


def is_fetching_checkpoint(task: Task) -> bool:
    """Return whether the task's run waits in a region for its checkpoint to arrive."""
    wait = task.run.wait if task.run is not None else None
    is_fetching = wait is not None and wait.reason is WaitReason.CHECKPOINT
    return is_fetching and task.state is TaskState.ASSIGNED


def is_moving_soon(task: Task) -> bool:
    """Return whether the task's run must stop, and goes on while its destination prepares."""
    run = task.run
    if run is None or run.state is not RunState.RUNNING:
        return False
    return find_condition(run.conditions, ConditionKind.MOVING_SOON) is not None


def follows_move(task: Task) -> bool:
    """Return whether the task's run is in the region for which the previous run was stopped."""
    return len(task.runs) > 1 and task.runs[-2].moved_to == task.runs[-1].region


def transition(task: Task, state: TaskState, now_ms: int, **changes: object) -> Task:
    """Return the next version of a task, in `state` and with further field changes."""
    if state is not task.state:
        check_task(task.state, state)
    if state in TASK_FINAL and task.is_workspace and task.state is not TaskState.HELD:
        # Only live tasks keep their checkpoint, its copies and their name (ADR 29).
        held = held_tasks.workspace_hold(changed(task, **changes), state, now_ms)
        changes |= {"held": held, "region": "", "message": held.reason, "cancel_reason": ""}
        state = TaskState.HELD
    if state in TASK_FINAL and task.update is not None and task.update.is_pending:
        changes["update"] = changed(task.update, is_pending=False, refusal="the task ended first")
    ended_ms = now_ms if state.name in {"SUCCEEDED", "FAILED", "CANCELLED"} else task.ended_ms
    after = changed(
        task,
        state=state,
        updated_ms=now_ms,
        ended_ms=ended_ms,
        version=task.version + 1,
        **changes,
    )
    return after if after.checkpoint is task.checkpoint else _with_late_writers(after)


def _with_late_writers(task: Task) -> Task:
    """Record that a live run may get another run's new checkpoint, if it is assigned again."""
    ref = task.checkpoint
    run = task.live_run
    if ref is None or run is None or run.n == ref.token.epoch.n:
        return task
    writers = tuple(sorted({*run.inherited_writers, *task.writers}))
    return changed(task, runs=(*task.runs[:-1], changed(run, inherited_writers=writers)))


def assign(
    task: Task, region: str, jurisdiction: str, variant: int, now_ms: int, generation: int = 1
) -> Task:
    """Add a run with the next epoch. The result must be committed before the run is sent."""
    assert task.state is TaskState.PENDING, "only a pending task can be assigned"
    assert task.live_run is None, "the previous run has not ended"
    epoch = task.epoch.next()
    if generation > epoch.generation:  # Exceed every epoch issued before a restore.
        epoch = Epoch(generation, epoch.n)
    assert epoch > task.epoch, "epochs must increase (docs/internals/guarantees.md, I5)"
    origin = task.checkpoint_origin
    run = Run(
        n=epoch.n,
        token=Token(epoch, 0),
        region=region,
        jurisdiction=jurisdiction,
        variant=variant,
        assigned_ms=now_ms,
        checkpoint_from=origin.region if origin is not None else "",
        inherited_writers=task.writers,
    )
    return transition(
        task,
        TaskState.ASSIGNED,
        now_ms,
        epoch=epoch,
        region=region,
        runs=(*_kept_runs(task, task.runs), run),
        attempts=task.attempts + 1,
    )


def adopt_run(task: Task, run: Run, now_ms: int) -> Task:
    """Add a run that was assigned after the restored backup was taken, superseding all others."""
    assert run.token.epoch > task.epoch, "epochs must increase (I5)"
    if task.state is TaskState.HELD:
        task = retry(task, now_ms)
    writers = {*task.writers, task.region} if task.region else task.writers
    run = changed(run, inherited_writers=tuple(sorted(writers)))
    runs = [r if r.state is RunState.ENDED else _replaced_by(run, r) for r in task.runs]
    return transition(
        task,
        task.state if task.state is TaskState.CANCELLING else TaskState.ASSIGNED,
        now_ms,
        epoch=run.token.epoch,
        region=run.region,
        waits_for=(),  # It was assigned, so they had succeeded.
        runs=(*_kept_runs(task, tuple(runs)), run),
        # A superseded run may have been preempted, which uses no attempt.
        attempts=task.attempts if task.region else task.attempts + 1,
    )


def add_earlier_run(task: Task, run: Run) -> Task:
    """List a run that the restored backup lacks, and that was reported after its successor.

    It says where its snapshots are. Return `task` itself if nothing changes.
    """
    earlier = tuple(each for each in task.runs if each.n < run.n)
    later = task.runs[len(earlier) :]
    if not later or later[0].n == run.n or len(task.runs) >= MAX_RUNS:
        return task
    if task.checkpoint is not None and task.checkpoint.token.epoch == run.token.epoch:
        run = changed(run, checkpoint=task.checkpoint)  # A newer one has replaced it, if any.
    writers = {w for each in earlier for w in (each.region, *each.inherited_writers)}
    run = changed(run, inherited_writers=tuple(sorted({*writers, *task.inherited_writers})))
    return changed(task, runs=(*earlier, _replaced_by(later[0], run), *later))


def _replaced_by(successor: Run, run: Run) -> Run:
    return changed(
        run,
        state=RunState.ENDED,
        outcome=Outcome.SUPERSEDED,
        ended_ms=successor.assigned_ms,
        cause=Party.FEDERATION,
        message=f"run {successor.n} replaced it after the restored backup was taken",
        wait=None,
        conditions=(),
        progress=None,
    )


def _kept_runs(task: Task, runs: tuple[Run, ...]) -> tuple[Run, ...]:
    """Make room for a new run. The one that wrote the checkpoint stays: it says where that is."""
    newest, ref = runs[1 - MAX_RUNS :], task.checkpoint
    for run in runs[: 1 - MAX_RUNS]:
        if ref is not None and run.n == ref.token.epoch.n:
            return (run, *newest[1:])
    return newest


def give_up_checkpoint(task: Task, now_ms: int) -> Task:
    """Make the next run start from the beginning. The work of the ended runs counts as lost."""
    return transition(task, task.state, now_ms, **_without_checkpoint(task))


def _without_checkpoint(task: Task) -> dict[str, object]:
    runs = tuple(changed(r, useful_ms=0, lost_ms=r.lost_ms + r.useful_ms) for r in task.runs)
    copies = tuple(changed(copy, is_primary=False, is_abandoned=True) for copy in task.copies)
    return {"runs": runs, "checkpoint": None, "resumed_from": None, "copies": copies}


def with_grant(task: Task, grant_sha256: str, max_share: int = 0) -> Task:
    """Set the grant digest of the current run, and the share of a device that it may occupy."""
    run = changed(_current_run(task), grant_sha256=grant_sha256, max_share=max_share)
    return changed(task, runs=(*task.runs[:-1], run))


def with_decision(task: Task, decision: str) -> Task:
    """Set the ID of the routing decision of the current run."""
    return changed(task, runs=(*task.runs[:-1], changed(_current_run(task), decision=decision)))


def mark_unreachable(task: Task, region_seen_ms: int, now_ms: int) -> Task:
    """Make a task UNKNOWN. `region_seen_ms` is the time of its region's last message, or 0."""
    run = _current_run(task)
    saved_ms = run.checkpoint.committed_ms if run.checkpoint is not None else 0
    seen_ms = max(region_seen_ms, run.assigned_ms, run.started_ms, saved_ms)
    runs = (*task.runs[:-1], changed(run, seen_ms=min(seen_ms, now_ms)))
    return transition(task, TaskState.UNKNOWN, now_ms, runs=runs)


def confirm_run(task: Task, state: RunState, now_ms: int) -> Task:
    """Resolve an UNKNOWN task whose run appears as live in its region's inventory."""
    assert task.state is TaskState.UNKNOWN, "the task is not UNKNOWN"
    runs = (*task.runs[:-1], changed(_current_run(task), seen_ms=0))
    return transition(task, LIVE_STATE[state], now_ms, runs=runs)


def apply_update(task: Task, update: RunUpdate, now_ms: int) -> Task:
    """Apply an update of the current run that does not end it."""
    run = with_move_cost(task, _merge_update(_current_run(task), update), now_ms)
    state = task.state if task.state is TaskState.CANCELLING else LIVE_STATE[update.state]
    return transition(
        task,
        state,
        now_ms,
        runs=(*task.runs[:-1], run),
        result_run=_result_run(task, run),
        checkpoint=_newest_checkpoint(task, update, now_ms),
        backoff=0 if state is TaskState.RUNNING else task.backoff,
    )


def end_run(task: Task, update: RunUpdate, recovery: Recovery, now_ms: int) -> Task:
    """End the current run. The task becomes final, is held, or waits for another run."""
    assert update.state is RunState.ENDED, "the update does not end the run"
    assert update.outcome is not None, "an ended run has an outcome"
    run = with_move_cost(task, _merge_update(_current_run(task), update), now_ms)
    # Each placement inside the region is an attempt; the first was counted with the assignment.
    # The region chooses the number, so it is capped to keep the sum within the API's 32 bits.
    local_retries = min(max(0, update.placements - 1), MAX_ATTEMPTS)
    requeued = (f.placement for f in update.failures if f.is_retried and f.outcome is Outcome.LOST)
    if update.placements in requeued and update.outcome in UNCOUNTED_OUTCOMES:
        local_retries += 1  # Leaving the queue is free, but the lost placement before it is not.
    free = min(
        sum(f.is_retried and costs_no_attempt(f) for f in update.failures) + recovery.is_free,
        local_retries + (update.outcome not in UNCOUNTED_OUTCOMES),
        max_free_attempts(spec_of(task)) - task.free_attempts,
    )
    attempts = task.attempts + local_retries - free
    task = changed(task, attempts=attempts, free_attempts=task.free_attempts + free)
    changes: dict[str, object] = {
        "runs": (*task.runs[:-1], run),
        "result_run": _result_run(task, run),
        "checkpoint": _newest_checkpoint(task, update, now_ms),
        "exit_code": update.exit_code,
        "failure_class": update.failure_class,
        "message": update.message,
    }
    return _after_end(task, update.outcome, update.failure_class, now_ms, changes, recovery)


def _result_run(task: Task, run: Run) -> int:
    # `started_ms` is set only if all ranks have started.
    has_started = run.started_ms or run.outputs or run.outcome is Outcome.SUCCEEDED
    return run.n if has_started else task.result_run


def lose_run(task: Task, now_ms: int, message: str, attestation: Attestation | None = None) -> Task:
    """End the current run as LOST, after its leases have expired or it was force-fenced."""
    before = _current_run(task)
    assert before.state is not RunState.ENDED, "a run that ended cannot be lost"
    failure = Failure(
        node=before.node, outcome=Outcome.LOST, message=message, region=before.region, run=before.n
    )
    seen_ms = before.seen_ms or (now_ms if task.state is TaskState.RUNNING else task.updated_ms)
    if before.wait is not None and before.wait.reason is WaitReason.STALE:
        seen_ms = min(seen_ms, before.wait.since_ms or seen_ms)
    run = changed(
        _with_estimated_times(before, seen_ms),
        seen_ms=seen_ms,
        state=RunState.ENDED,
        outcome=Outcome.LOST,
        ended_ms=now_ms,
        cause=Party.REGION,
        message=message,
        failures=(*before.failures, failure),
        attestation=attestation or before.attestation,
        wait=None,
        conditions=(),
        progress=None,
    )
    changes: dict[str, object] = {"runs": (*task.runs[:-1], run), "message": message}
    return _after_end(task, Outcome.LOST, None, now_ms, changes)


def _with_estimated_times(run: Run, last_seen_ms: int) -> Run:
    """Split the time of a run that its region cannot report: up to its checkpoint, and after."""
    if not run.started_ms:
        return run
    ran_ms = max(0, last_seen_ms - max(run.started_ms, run.assigned_ms))
    ref = run.checkpoint
    saved_ms = 0
    if ref is not None and ref.token == run.token:
        saved_ms = min(max(0, ref.committed_ms - run.started_ms), ran_ms)
    return changed(run, useful_ms=saved_ms, lost_ms=run.lost_ms + ran_ms - saved_ms)


def reject_run(
    task: Task, reason: str, message: str, failure: FailureClass | None, now_ms: int
) -> Task:
    """End the current run as REJECTED by its region. This does not count as an attempt."""
    assert _current_run(task).state is not RunState.ENDED, "an ended run cannot be rejected"
    run = changed(
        _current_run(task),
        state=RunState.ENDED,
        outcome=Outcome.REJECTED,
        failure_class=failure,
        ended_ms=now_ms,
        cause=Party.REGION,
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


def fail_pending(task: Task, failure: FailureClass, message: str, now_ms: int) -> Task:
    """Fail a pending task. An array stops creating members, and fails when none is live."""
    state = TaskState.FAILED if task.members is None else task.state
    return transition(task, state, now_ms, failure_class=failure, message=message)


def exclude_region(task: Task, region: str) -> Task:
    """Exclude a region for this task, until a manual retry clears the exclusions."""
    return changed(task, excluded=tuple(sorted({*task.excluded, region})))


def exclude_nodes(task: Task, region: str, update: RunUpdate, now_ms: int) -> Task:
    """Add the node exclusions from a late update to a run that has already ended."""
    runs = tuple(
        changed(run, excluded=tuple(sorted({*run.excluded, *update.excluded}))[:MAX_EXCLUDED])
        if (run.region, run.token.epoch) == (region, update.token.epoch)
        else run
        for run in task.runs
    )
    return task if runs == task.runs else transition(task, task.state, now_ms, runs=runs)


def accept_late_checkpoint(task: Task, region: str, update: RunUpdate, now_ms: int) -> Task:
    """Take the snapshots of a lost run whose region has returned, if no later run was placed.

    The run may have saved more during the outage. Its region then no longer serves the snapshots
    that the federation knows. The task may have failed or been cancelled. It keeps its version
    and times. Return `task` itself if nothing changes.
    """
    epoch = update.token.epoch
    lost = next((r for r in task.runs if (r.region, r.token.epoch) == (region, epoch)), None)
    if lost is None or lost.outcome is not Outcome.LOST or task.state is TaskState.SUCCEEDED:
        return task
    is_replaced = any(
        run.placements and run.failure_class not in (FailureClass.CHECKPOINT, FailureClass.DRIVER)
        for run in task.runs
        if run.n > lost.n
    )
    was_given_up = task.checkpoint is None and any(run.checkpoint for run in task.runs)
    newest = _last_save(update, epoch)
    known = _last_save(lost, epoch)
    if is_replaced or was_given_up or newest is None or (known is not None and newest < known):
        return task
    checkpoint = task.checkpoint
    run = changed(lost, last_disk=update.last_disk)
    if update.checkpoint is not None and update.checkpoint.token.epoch == epoch:
        checkpoint = update.checkpoint
        if _newest_checkpoint(task, update, now_ms) != checkpoint:
            return task
        run = changed(run, checkpoint=checkpoint)
    if update.state is RunState.ENDED:
        run = changed(
            run,
            seen_ms=0,
            useful_ms=update.useful_ms,
            lost_ms=update.lost_ms,
            staging_ms=update.staging_ms,
            billed_staging_ms=update.billed_staging_ms,
        )
    if (run, checkpoint) == (lost, task.checkpoint):
        return task
    items = task.items
    if run.last_disk != lost.last_disk:
        items = tuple(i for i in items if (i.kind, i.run) != (ItemKind.LAST_DISK, run.n))
    runs = tuple(run if each is lost else each for each in task.runs)
    after = changed(task, runs=runs, checkpoint=checkpoint, items=items)
    return after if checkpoint is task.checkpoint else _with_late_writers(after)


def _last_save(run: Run | RunUpdate, epoch: Epoch) -> tuple[Token, int] | None:
    """Return the token and step of the newest snapshot that the run of an epoch has written."""
    refs = filter(None, (run.checkpoint, run.last_disk))
    return max(((ref.token, ref.step) for ref in refs if ref.token.epoch == epoch), default=None)


def _after_end(
    task: Task,
    outcome: Outcome,
    failure: FailureClass | None,
    now_ms: int,
    changes: dict[str, object],
    recovery: Recovery = _RESTART,
) -> Task:
    if outcome is Outcome.SUCCEEDED:
        return _after_success(task, changes, now_ms)
    if task.state is TaskState.CANCELLING:
        return transition(task, TaskState.CANCELLED, now_ms, **changes)
    if outcome is Outcome.CANCELLED and task.is_workspace:  # Its node found it idle.
        return transition(task, TaskState.SUCCEEDED, now_ms, **changes)
    attempts = task.attempts - (1 if outcome in UNCOUNTED_OUTCOMES else 0)
    assert attempts >= 0, "negative number of attempts"
    changes["attempts"] = attempts
    if outcome is Outcome.TIMED_OUT:
        is_requeued, decision = requeues.may_requeue(changed(task, **changes), now_ms)
        changes["message"] = "; ".join(filter(None, (str(changes["message"]), decision)))
        if not is_requeued:
            changes["failure_class"] = FailureClass.TIME_LIMIT
            return transition(task, TaskState.FAILED, now_ms, **changes)
        attempts = max(0, attempts - 1)
        changes |= {"attempts": attempts, "requeues": task.requeues + 1, "failure_class": None}
        outcome = Outcome.EVICTED  # From here on, it is an interruption like any other.
    ended = changed(task, **changes)
    if after := _after_failure_of_files(task, changes, now_ms):
        return after
    changes["checkpoint"] = torn_checkpoints.counting_skipped_work(ended)
    is_own_failure = outcome is Outcome.FAILED and recovery.action is Action.STOP
    if is_own_failure and not _asks_for_retry(task, changes.get("exit_code")):
        changes |= _recovery_changes(task, failure, recovery)
        if advice := _advice(failure, recovery):
            changes["message"] = f"{changes['message']}; {advice}"
        return transition(task, TaskState.FAILED, now_ms, **changes)
    changes["backoff"] = task.backoff + 1
    changes["region"] = ""
    changes |= _recovery_changes(changed(task, **changes), failure, recovery)
    # Even if this end is free, the placements before it can have used the last attempt.
    is_used_up = attempts >= spec_of(task).tolerance.max_attempts
    ended = changed(task, **changes)
    held = held_tasks.fallback_hold(ended, now_ms) or held_tasks.wall_time_hold(ended, now_ms)
    if (outcome not in UNCOUNTED_OUTCOMES or is_used_up) and not is_own_failure:
        held = held_tasks.evaluate_hold(ended, failure, now_ms) or held
    held = held_tasks.uneven_saves_hold(ended, now_ms) or held
    held = held_tasks.partial_disk_hold(ended, now_ms) or held
    if held is not None:
        changes |= {"held": held, "message": held_tasks.format_hold(held), "backoff": 0}
        return transition(task, TaskState.HELD, now_ms, **changes)
    changes["exit_code"] = None
    return transition(task, TaskState.PENDING, now_ms, **changes)


def _after_failure_of_files(task: Task, changes: dict[str, object], now_ms: int) -> Task | None:
    """Handle a run that has failed because of what it restored or left. Otherwise return None."""
    ended = changed(task, **changes)
    run = _current_run(ended)
    # Without the files of `resume_from`, the task would not be the one that was submitted.
    if has_unused_restore(run) and task.resumed_from is None:
        return _start_clean(task, changes, now_ms)
    if held := held_tasks.result_hold(ended, now_ms):
        return _hold_result(task, held, changes, now_ms)
    if ended.checkpoint is not None and has_failed_trial(run):
        return _go_back(task, changes, now_ms)
    return None


def _after_success(task: Task, changes: dict[str, object], now_ms: int) -> Task:
    held = held_tasks.success_hold(changed(task, **changes), now_ms)
    if held is None:
        return transition(task, TaskState.SUCCEEDED, now_ms, **changes)
    if task.state is TaskState.CANCELLING:
        return transition(task, TaskState.CANCELLED, now_ms, **changes)
    return _hold_result(task, held, changes, now_ms)


def _hold_result(task: Task, held: Held, changes: dict[str, object], now_ms: int) -> Task:
    changes |= {"held": held, "message": held.reason, "region": "", "backoff": 0}
    return transition(task, TaskState.HELD, now_ms, **changes)


def accept_outputs(task: Task, now_ms: int) -> Task | None:
    """Let a task succeed whose result was in doubt. Return None for any other task."""
    if task.state is not TaskState.HELD or held_tasks.success_hold(task, now_ms) is None:
        return None
    run = _current_run(task)
    return transition(
        task, TaskState.SUCCEEDED, now_ms, held=None, message=run.message, region=run.region
    )


def _start_clean(task: Task, changes: dict[str, object], now_ms: int) -> Task:
    """End a run whose program has not resumed. On an empty disk, its result will be right."""
    ended = changed(task, **changes)
    changes |= _without_checkpoint(ended)
    changes |= {"attempts": max(0, ended.attempts - 1), "region": "", "backoff": 0}
    changes |= {"exit_code": None, "failure_class": None}
    return transition(task, TaskState.PENDING, now_ms, **changes)


def _go_back(task: Task, changes: dict[str, object], now_ms: int) -> Task:
    """End a run whose program has failed on a torn snapshot. That uses no attempt."""
    ended = changed(task, **changes)
    changes |= {"attempts": max(0, ended.attempts - 1), "region": "", "backoff": 0}
    choice = torn_checkpoints.after_failed_trial(ended, now_ms)
    if isinstance(choice, Held):
        changes |= {"held": choice, "message": held_tasks.format_hold(choice)}
        return transition(task, TaskState.HELD, now_ms, **changes)
    changes |= {"checkpoint": choice.checkpoint, "exit_code": None, "backoff": task.backoff + 1}
    if choice.checkpoint is None:
        changes |= _without_checkpoint(ended)
    return transition(task, TaskState.PENDING, now_ms, **changes)


def _advice(failure: FailureClass | None, recovery: Recovery) -> str:
    if recovery.detail:
        return f"not retried, because {recovery.detail}. To run it: {remedy(failure)}."
    return recovery.advice and f"to run it: {recovery.advice}."


def _recovery_changes(
    task: Task, failure: FailureClass | None, recovery: Recovery
) -> dict[str, object]:
    changes: dict[str, object] = {}
    if recovery.spec is not None:
        changes |= {"spec": recovery.spec, "spec_ref": ""}  # An array member gets its own copy.
    if recovery.action is Action.BACK_OFF:
        repeats = sum(each.failure_class is failure for each in held_tasks.failures_of(task))
        changes["backoff"] = _IO_BACKOFF + repeats
    return changes


def _asks_for_retry(task: Task, exit_code: object) -> bool:
    tolerance = spec_of(task).tolerance
    return exit_code in tolerance.retry_on_exit_codes and task.attempts < tolerance.max_attempts


def retry(task: Task, now_ms: int) -> Task:
    """Make a held or failed task pending again. Its attempts are reset; its exclusions stay."""
    assert task.state in (TaskState.HELD, TaskState.FAILED), "only a held or failed task is retried"
    return transition(
        changed(task, state=TaskState.PENDING, region="", ended_ms=0),
        TaskState.PENDING,
        now_ms,
        held=None,
        message="",
        failed_upstream="",
        exit_code=None,
        failure_class=None,
        attempts=0,
        free_attempts=0,
        requeues=0,
        backoff=0,
        retried_run=task.epoch.n,
    )


def reopen_array(array: Task, now_ms: int) -> Task:
    """Return the next version of an array whose members are retried. It is not final."""
    state = TaskState.PENDING if array.is_final else array.state
    return transition(changed(array, state=state, ended_ms=0), state, now_ms)


def clear_exclusions(task: Task, now_ms: int) -> Task:
    """Clear the region and node exclusions of a pending task."""
    assert task.state is TaskState.PENDING, "an assigned task keeps its exclusions"
    runs = tuple(changed(run, excluded=()) for run in task.runs)
    return transition(task, task.state, now_ms, excluded=(), runs=runs, backoff=0)


def _current_run(task: Task) -> Run:
    run = task.run
    assert run is not None, "an assigned task has a run"
    return run


def _merge_update(run: Run, update: RunUpdate) -> Run:
    """Copy an update, which holds the run's full state at its region, into the run."""
    assert run.token.epoch == update.token.epoch, "the update belongs to another run"
    return changed(
        run,
        token=update.token,
        state=update.state,
        outcome=update.outcome,
        node=update.node or run.node,
        placements=update.placements,
        started_ms=update.started_ms,
        ended_ms=update.ended_ms,
        seen_ms=0,
        exit_code=update.exit_code,
        signal=update.signal,
        failure_class=update.failure_class,
        cause=update.cause,
        message=update.message,
        useful_ms=update.useful_ms,
        lost_ms=update.lost_ms,
        save_warning=update.save_warning,
        interruption=update.interruption,
        reclaimed_ms=update.reclaimed_ms,
        staging_ms=update.staging_ms,
        billed_staging_ms=update.billed_staging_ms,
        device_model=update.device_model or run.device_model,
        fetch_rates=run.fetch_rates or update.fetch_rates,
        resumed_step=update.resumed_step,
        image_digest=run.image_digest or update.image_digest,
        pins=update.pins or run.pins,
        checkpoint=update.checkpoint,
        last_disk=update.last_disk,
        outputs=update.outputs,
        logs=update.logs,
        excluded=update.excluded,
        failures=failures_in(run, update),
        attestation=update.attestation or run.attestation,
        wait=update.wait,
        conditions=update.conditions,
        progress=update.progress,
        is_redacted=update.is_redacted,
        nodes=update.nodes or run.nodes,
        placement_reasons=update.placement_reasons or run.placement_reasons,
    )


def failures_in(run: Run, update: RunUpdate) -> tuple[Failure, ...]:
    """Return the reported failures, or else one derived from a failed outcome."""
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


def _newest_checkpoint(task: Task, update: RunUpdate, now_ms: int) -> CheckpointRef | None:
    """Return the newest checkpoint across epochs: by token first, then by step (I4)."""
    new, old = update.checkpoint, task.checkpoint
    # The next node counts on from this step, and its region refuses one above the time in ms.
    if new is None or new.step > now_ms:
        return old
    is_own = new.token.epoch == update.token.epoch
    if old is not None and is_own and new == changed(old, previous=None):
        return new  # A full region has dropped the previous snapshot.
    if old is not None and (old.token, old.step) >= (new.token, new.step):
        return old
    return new


def with_possible_durations(update: RunUpdate, elapsed_ms: int) -> RunUpdate:
    """Limit reported durations, which feed the history and the task's place in other queues."""
    max_ms = max(0, elapsed_ms) + _CLOCK_ERROR_MS
    started_ms = update.started_ms and max(update.started_ms, update.ended_ms - max_ms)
    return changed(
        update,
        started_ms=started_ms,
        useful_ms=min(update.useful_ms, max_ms),
        lost_ms=min(update.lost_ms, max_ms),
        reclaimed_ms=min(update.reclaimed_ms, max_ms),
        staging_ms=min(update.staging_ms, max_ms),
        billed_staging_ms=min(update.billed_staging_ms, max_ms),
    )
