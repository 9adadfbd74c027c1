"""Choose the recovery of a task whose run has failed, and explain it in the task's events."""

from collections.abc import Mapping

from federation.domain.routing.router import Router
from federation.domain.task_state.lifecycle import failures_in, spec_of
from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.failure import EvidenceSource, Failure
from intertie.model.run_update import RunUpdate
from intertie.model.runtimes import is_within
from intertie.model.spec import TaskSpec
from intertie.model.states import FailureClass, Outcome, TaskState
from intertie.model.task import Run, Task
from intertie.model.validate import validate
from intertie.model.variants import required_variant, with_variant
from serverlib.rules.failure.recovery import (
    Action,
    Recovery,
    action_for,
    costs_no_attempt,
    max_free_attempts,
    plan_recovery,
    with_runtime,
)
from serverlib.rules.failure.remedies import remedy

_SOURCES: Mapping[EvidenceSource, str] = {
    EvidenceSource.KERNEL: "the kernel",
    EvidenceSource.DEVICE: "the device",
    EvidenceSource.WATCHDOG: "the node's watchdog",
    EvidenceSource.EXIT: "the exit status",
    EvidenceSource.LOG: "the task's log only",
    EvidenceSource.PROBE: "the node's network probe",
}


def choose_recovery(task: Task, update: RunUpdate, router: Router, now: Now) -> Recovery:
    """Return the recovery for an update that ends the task's current run."""
    assert task.run is not None, "an assigned task has a run"
    failure = _final_failure(task.run, update)
    if failure is None:
        return Recovery(Action.RESTART)
    if task.is_workspace and failure.failure_class is FailureClass.IO:
        return Recovery(Action.STOP)  # A full home would also fill the disk of the next run.
    variant = max(task.run.variant, 0)
    task = changed(task, checkpoint=update.checkpoint or task.checkpoint)  # It can pin a variant.

    def can_run(spec: TaskSpec) -> bool:
        if not _is_valid(spec):
            return False
        return router.could_ever(router.classes.of_task(changed(task, spec=spec)), now)

    free = task.free_attempts + sum(f.is_retried and costs_no_attempt(f) for f in update.failures)
    recovery = plan_recovery(failure, spec_of(task), free, can_run)
    if recovery.action is Action.MATCH_DRIVER:
        spec = with_runtime(spec_of(task), variant, failure.runtime)
        if not failure.runtime or not _is_valid(spec):
            return Recovery(Action.RESTART)
        stated = with_variant(spec_of(task), variant).resources.accelerators.runtime
        if not is_within(failure.runtime, stated):  # A region must not overrule the user.
            return Recovery(Action.STOP, f"accelerators.runtime is {stated}, not {failure.runtime}")
        # A task that has run waits, because borrowed nodes come and go.
        if can_run(spec) or any(run.started_ms for run in task.runs):
            return changed(recovery, detail=failure.runtime, spec=spec)
        return Recovery(Action.STOP, f"no node that the task may use runs {failure.runtime}", spec)
    if recovery.spec is not None and not _is_valid(recovery.spec):
        return changed(recovery, spec=None)
    is_too_small = (
        recovery.action is Action.STOP and failure.failure_class is FailureClass.OOM_DEVICE
    )
    if is_too_small and required_variant(task) is not None:
        detail = f"{recovery.detail}, and other variants need checkpoint.portable"
        return changed(recovery, detail=detail)
    advice = failure.diagnosis.action if failure.diagnosis is not None else ""
    if failure.failure_class is FailureClass.USER and advice != remedy(FailureClass.USER):
        return changed(recovery, advice=advice)
    return recovery


def explain_retries(task: Task, run: Run, update: RunUpdate) -> str:
    """Explain the retries that the region has made since its last update, or return ""."""
    if not update.failures:
        return ""
    spec, texts = spec_of(task), []
    known = {failure.placement for failure in run.failures if failure.is_retried}
    retried = {f.placement: f for f in failures_in(run, update)[::-1] if f.is_retried}
    attempt, free = task.attempts, task.free_attempts
    for placement, failure in sorted(retried.items()):
        is_free = costs_no_attempt(failure) and free < max_free_attempts(spec)
        if placement not in known:
            action = action_for(failure.failure_class, failure.diagnosis)
            step = update.checkpoint.step if update.checkpoint else failure.checkpoint_step
            texts += [
                _cause(failure),
                _retry(failure, Recovery(action, is_free=is_free), attempt, spec, step),
            ]
        attempt, free = attempt + (not is_free), free + is_free
    return " ".join(texts)


def explain_fallback(task: Task, run: Run, update: RunUpdate) -> str:
    """Explain a run's first report that it has resumed from the previous snapshot, or return ""."""
    ref, step = task.checkpoint, update.resumed_step
    if ref is None or ref.previous is None or ref.token >= update.token:
        return ""
    if step != ref.previous.step or step in (ref.step, run.resumed_step):
        return ""
    return f"snapshot {ref.step} is missing or damaged, so snapshot {step} was restored"


def explain_end(run: Run, update: RunUpdate, recovery: Recovery, after: Task) -> str:
    """Explain why a run ended and what happens to its task, which is now `after`."""
    if update.outcome is Outcome.TIMED_OUT:
        return after.message
    failure = _final_failure(run, update)
    if failure is None or after.state in (TaskState.CANCELLING, TaskState.CANCELLED):
        return update.message
    step = after.checkpoint.step if after.checkpoint else 0
    if after.held is not None:
        decision = f"Intertie holds the task, because {after.held.reason}."
    elif after.state is TaskState.FAILED:
        reason = recovery.detail or "it would fail in the same way"
        decision = f"Intertie {Action.STOP}, because {reason}."
    else:
        if recovery.action is Action.STOP:
            recovery = Recovery(Action.RESTART, "its exit code is in tolerance.retry_on_exit_codes")
        retry = _retry(failure, recovery, after.attempts, spec_of(after), step)
        return f"{_cause(failure)} {retry}"
    kept = f" Snapshot {step} is kept for `task retry` and `submit --resume-from`." if step else ""
    advice = after.held.remedy if after.held is not None else remedy(failure.failure_class)
    return f"{_cause(failure)} {decision} To run it: {recovery.advice or advice}.{kept}"


def _is_valid(spec: TaskSpec) -> bool:
    try:
        validate(spec)
    except IntertieError:  # Two variants have become equal, or the region's report is absurd.
        return False
    return True


def _final_failure(run: Run, update: RunUpdate) -> Failure | None:
    """Return the failure that ended a run, or None if the run did not fail."""
    if update.outcome not in (Outcome.FAILED, Outcome.LOST):
        return None
    for failure in failures_in(run, update)[::-1]:
        is_match = (failure.node, failure.failure_class) == (update.node, update.failure_class)
        if is_match and not failure.is_retried:
            return failure
    return failures_in(run, changed(update, failures=()))[0]


def _cause(failure: Failure) -> str:
    kind = failure.failure_class or failure.outcome
    if kind is FailureClass.UNKNOWN:
        kind = Outcome.FAILED
    text = f"{kind} on {failure.location}: {failure.message.rstrip('.') or 'no details'}."
    if failure.diagnosis is None:
        return text
    return f"{text} The evidence is from {_SOURCES[failure.diagnosis.source]}."


def _retry(failure: Failure, recovery: Recovery, attempt: int, spec: TaskSpec, step: int) -> str:
    detail = f" ({recovery.detail})" if recovery.detail else ""
    cost = f"This used attempt {attempt} of {spec.tolerance.max_attempts}."
    if recovery.is_free:
        cause = "An expired lease" if failure.is_lease_expiry else "A hardware fault"
        if (
            recovery.action is Action.MATCH_DRIVER
            or failure.failure_class is FailureClass.ENVIRONMENT
        ):
            cause = "This"
        cost = f"{cause} costs no attempt."
    start = f"gets the files of snapshot {step}" if step else "has no checkpoint and starts again"
    return f"Intertie {recovery.action}{detail}. {cost} The task {start}."
