"""What reads add to a task: why it waits, and what each region says to it. Never stored.

Reads the core and changes nothing.
"""

from typing import TYPE_CHECKING

from federation.domain.regions.fleet import MS
from federation.domain.regions.sessions import is_move
from federation.domain.regions.states import membership_error
from federation.domain.routing.decisions import differences, since_then
from federation.domain.routing.remedies import remedy_for
from federation.domain.tasks.admission import unknown_region_warnings
from intertie.model.decision import Decision
from intertie.model.states import RunState, TaskState, WaitReason
from intertie.model.task import Plan, Run, Task, Wait
from intertie.model.units import format_millis
from intertie.ports import Now
from intertie.values import changed

if TYPE_CHECKING:
    from federation.domain.core import FederationCore


_UNDER_WAY = frozenset({TaskState.ASSIGNED, TaskState.RUNNING})


def wait_of(core: "FederationCore", task: Task, now: Now) -> Wait | None:
    """Why a live task does not run, at this moment."""
    if task.state is TaskState.PENDING:
        return core.queue.wait_of(task.id)
    run = task.run
    if run is not None and (task.duplicate_run is not None or task.id in core.queue):
        return _doubled(core, task, run)
    if run is not None and run.wait is not None and task.state in _UNDER_WAY:
        return run.wait
    if run is not None and task.state in _UNDER_WAY and run.state is RunState.STOPPING:
        return _stopping(task, run)
    if task.state is TaskState.ASSIGNED and run is not None:
        return _not_started(run)
    if task.state is TaskState.UNKNOWN:
        return _unknown(core, task, now)
    if task.state is TaskState.CANCELLING:
        return _cancelling(core, task)
    return None


def explain(core: "FederationCore", task: Task, now: Now) -> Plan:
    """Per region why a live task may or may not run there, and what would change it."""
    scheduling_class = core.router.classes.of_task(task)
    verdicts = tuple(core.router.verdicts(scheduling_class, now))
    wait, remedy = wait_of(core, task, now), ""
    if task.state is not TaskState.PENDING:
        # These predict a run that starts now, and this task is not about to start one.
        verdicts = tuple(changed(v, success_ms=0, cost=None, assumed=()) for v in verdicts)
        remedy = task.held.remedy if task.held is not None else ""
    elif (wait and wait.reason is WaitReason.NO_CAPACITY) or not any(
        v.feasible and v.units_now for v in verdicts
    ):
        remedy = remedy_for(scheduling_class, verdicts, core.fleet.members, core.at_region)
        verdicts = tuple(changed(v, units_now=0) for v in verdicts)
    assert task.spec is not None, "a live task holds its spec"
    return Plan(
        verdicts=verdicts,
        chosen=task.region,
        remedy=remedy,
        state=task.state,
        wait=wait,
        progress=_progress(task, now),
        warnings=unknown_region_warnings(task.spec, core.records),
    )


def _progress(task: Task, now: Now) -> str:
    """Compare the time since the start of a running task with its estimate."""
    if task.held is not None:
        return task.held.reason
    run = task.run
    if task.state is not TaskState.RUNNING or run is None or not run.started_ms:
        return ""
    elapsed_ms = max(0, now.utc_ms - run.started_ms)
    started = f"started {_seconds(elapsed_ms)} ago"
    estimate = task.spec.estimate if task.spec is not None else None
    if estimate is None or not estimate.duration:
        return f"{started}; it has no estimate.duration"
    saved_ms = sum(earlier.useful_ms for earlier in task.runs[:-1]) if run.resumed_step else 0
    left_ms = estimate.duration - saved_ms - elapsed_ms
    outlook = f"overdue by {_seconds(-left_ms)}" if left_ms < 0 else f"{_seconds(left_ms)} left"
    return f"{started}; {outlook} (estimate: {format_millis(estimate.duration)})"


def _seconds(ms: int) -> str:
    return format_millis(round(ms, -3))


def _not_started(run: Run) -> Wait:
    reason, detail = WaitReason.STARTING, f"{run.node_names or run.region} is preparing the run"
    if run.state is RunState.ASSIGNED:
        reason, detail = WaitReason.QUEUED_IN_REGION, f"sent to {run.region}, not yet on a node"
    elif run.state is RunState.QUEUED:
        reason, detail = WaitReason.QUEUED_IN_REGION, f"waiting for a node at {run.region}"
    return Wait(reason=reason, detail=detail, since_ms=run.assigned_ms)


def _stopping(task: Task, run: Run) -> Wait:
    return Wait(
        reason=WaitReason.STOPPING,
        detail=f"stopping run {run.n} at {run.region}",
        since_ms=task.updated_ms,
        next="it exits, or is killed at the end of its grace period",
    )


def explain_decision(core: "FederationCore", task: Task, decision: Decision) -> Plan:
    """A past decision as it was kept, made again, and compared with the world of now."""
    runs = (run for run in task.runs if run.decision == decision.id)
    return Plan(
        verdicts=(),
        chosen=next((run.region for run in runs), ""),
        state=task.state,
        decision=decision,
        differences=differences(decision),
        changed_inputs=since_then(decision, core.fleet.members, core.router.inputs()),
    )


def _doubled(core: "FederationCore", task: Task, run: Run) -> Wait | None:
    """What a task with two runs waits for, or one that looks for its second (`duplicate`)."""
    other = task.duplicate_run
    if other is None:
        seeking = core.queue.wait_of(task.id)
        why = f" ({seeking.detail})" if seeking is not None and seeking.detail else ""
        return Wait(
            reason=WaitReason.STALE,
            detail=f"run {run.n} at {run.region} is unreachable, and may live",
            since_ms=task.updated_ms,
            next=f"a second run starts elsewhere{why} unless it is back; the first result counts",
            next_ms=seeking.next_ms if seeking is not None else 0,
        )
    if task.state is TaskState.CANCELLING:
        return _cancelling(core, task)
    return Wait(
        reason=WaitReason.STALE,
        detail=f"runs {other.n} at {other.region} and {run.n} at {run.region} may both live",
        since_ms=run.assigned_ms,
        next="the first result counts, and ends the other run",
    )


def _cancelling(core: "FederationCore", task: Task) -> Wait:
    """A task is cancelled when its region has said that nothing runs any longer, not before."""
    run = task.run
    assert run is not None, "a task that holds no run is cancelled at once"
    if _is_left_behind(core, task):
        return _left_behind(task)
    if core.fleet.unreachable_since(task.region) is not None:
        return Wait(
            reason=WaitReason.STALE,
            detail=f"{task.region} is unreachable; it hears of the cancellation when it is back",
            since_ms=task.updated_ms,
            next="waits until the region reconnects",
        )
    # The message of a run that is not stopping yet is about an earlier placement.
    if run.state is RunState.STOPPING and run.message:
        return Wait(
            reason=WaitReason.STALE,
            detail=run.message,
            since_ms=task.updated_ms,
            next="waits until the node reconnects or is confirmed dead",
        )
    if run.wait is not None and run.wait.reason is WaitReason.STALE:
        return run.wait
    return _stopping(task, run)


def _is_left_behind(core: "FederationCore", task: Task) -> bool:
    """Whether nobody will tell what became of a run: no lease ends it, and its region has left."""
    return not is_move(task) and membership_error(core.records.get(task.region)) is not None


def _left_behind(task: Task) -> Wait:
    return Wait(
        reason=WaitReason.STALE,
        detail=f"{task.region} is no member any more, and a run there may still live",
        since_ms=task.updated_ms,
        next="an administrator makes sure that it ended, and vouches for it (task fence)",
    )


def _unknown(core: "FederationCore", task: Task, now: Now) -> Wait:
    assert task.spec is not None, "a live task holds its spec"
    detail = f"{task.region} is unreachable; nothing was restarted"
    if core.fleet.unreachable_since(task.region) is None:
        # Its store was restored, or it answers in a moment: whatever it forgot may still run.
        detail = f"{task.region} is in touch and does not report the run; nothing was restarted"
    if _is_left_behind(core, task):
        return _left_behind(task)
    if not is_move(task):
        return Wait(
            reason=WaitReason.STALE,
            detail=detail,
            since_ms=task.updated_ms,
            next="waits until the region reports it or an administrator fences it (task fence)",
        )
    due = core.regions.move_due(task)
    return Wait(
        reason=WaitReason.STALE,
        detail=detail,
        since_ms=task.updated_ms,
        next="unless the region reports it, a new run starts elsewhere when its lease ends",
        next_ms=now.utc_ms + max(0, (due - now.boot_ns) // MS),
    )
