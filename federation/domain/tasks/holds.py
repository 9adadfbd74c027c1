"""When a task is not tried again by itself, and what a person is told.

HELD is for what another try, or a change that a person can make, may heal: attempts that are used
up by faults of places, and one failure that comes back wherever the task runs. What the program
does wrong by itself ends FAILED at once (`lifecycle.RETRIED`). Must not move tasks.
"""

from intertie.failure.blame import repeated_signature
from intertie.failure.remedies import remedy
from intertie.model.failure import Failure, Held
from intertie.model.states import FailureClass
from intertie.model.task import Task

MAX_LISTED_FAILURES = 8
"""Failures that an explanation names: the newest."""


def evaluate_hold(task: Task, failure: FailureClass | None, now_ms: int) -> Held | None:
    """Why a task whose run has just failed is not tried again; None if it may be.

    Args:
        task: with all its runs, and with the attempts that count.
        failure: the class of the last failure, None if the run was lost.
        now_ms: the time.
    """
    assert task.spec is not None, "a live task holds its spec"
    assert task.run is not None, "a task is held for what its runs met"
    failures = failures_of(task)
    signature = repeated_signature(failures)
    max_attempts = task.spec.tolerance.max_attempts
    if signature:
        locations = sorted({format_location(f) for f in failures if f.signature == signature})
        reason = f"it fails alike wherever it runs, so it is the task: {signature} on "
        reason += ", ".join(locations)
    elif task.attempts >= max_attempts:
        reason = (
            f"its {max_attempts} attempts are used up"
            if max_attempts > 1
            else "its only attempt is used up"
        )
    else:
        return None
    return Held(
        reason=reason,
        remedy=remedy(failure),
        since_ms=now_ms,
        failures=failures[-MAX_LISTED_FAILURES:],
    )


def failures_of(task: Task) -> tuple[Failure, ...]:
    """What failed since the task was submitted, or since a person last had it tried again."""
    assert task.retried_run <= task.epoch.n, "a person has tried again what was run"
    counted = (run for run in task.runs if run.n > task.retried_run)
    return tuple(failure for run in counted for failure in run.failures)


def format_hold(held: Held) -> str:
    """The explanation in one line."""
    last = held.failures[-1:]
    last_failure = "".join(f"; last: {_format_failure(failure)}" for failure in last)
    return f"{held.reason}{last_failure}. To have it run: {held.remedy}, then retry it."


def format_location(failure: Failure) -> str:
    """Where it failed, for people."""
    return f"{failure.region}/{failure.node}" if failure.node else failure.region


def _format_failure(failure: Failure) -> str:
    kind = failure.failure_class or failure.outcome
    return f"{kind} at {format_location(failure)}" + (
        f" ({failure.message})" if failure.message else ""
    )
