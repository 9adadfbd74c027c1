"""Checks of what a task is called, how often it is tried, and when it saves its state."""

import re
from functools import lru_cache

from intertie.model.names import DISPLAY_NAME, LABEL_KEY, PROJECT
from intertie.model.spec import Estimate, RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect
from intertie.model.texts import text_error
from intertie.model.units import format_millis
from intertie.model.validate import limits
from intertie.model.validate.violations import Violations

_UNSAID = TaskSpec(run=RunSpec()).tolerance
"""What a spec has that says nothing of it: this very object."""
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")


def check_task(spec: TaskSpec, found: Violations) -> None:
    """Check all fields outside of `run`, `resources` and places."""
    if spec.name and not DISPLAY_NAME.fullmatch(spec.name):
        found.add(
            "name",
            f"{spec.name[:80]!r} is no display name: up to 63 letters, digits, spaces and _.-,"
            " a letter or digit first",
        )
    if spec.project and not PROJECT.fullmatch(spec.project):
        found.add("project", f"{spec.project[:80]!r} is no project: a-z, 0-9, -, a letter first")
    if not 0 <= spec.array <= limits.MAX_ARRAY:
        found.add("array", f"{spec.array} is not between 0 (no array) and {limits.MAX_ARRAY}")
    _labels(spec, found)
    if spec.tolerance is not _UNSAID:
        _tolerance(spec.tolerance, found)
    _checkpoint(spec, found)
    _budget(spec, found)
    if spec.estimate is not None:
        _estimate(spec.estimate, spec.run.timeout, found)


def check_duration(field: str, ms: int, found: Violations) -> None:
    """Check a duration: not negative, at most a leap year."""
    if ms < 0:
        found.add(field, "must not be negative")
    elif ms > limits.MAX_DURATION_MS:
        found.add(field, "is over 366 days")


def _estimate(estimate: Estimate, timeout: int, found: Violations) -> None:
    """Work that was seen `on` one device model may be done sooner on another."""
    check_duration("estimate.duration", estimate.duration, found)
    if 0 < timeout < estimate.duration and not estimate.on:
        lasts, stopped = format_millis(estimate.duration), format_millis(timeout)
        found.contradiction(
            "estimate.duration",
            f"{lasts} is longer than run.timeout, {stopped}: it would be stopped before it is done",
            remedy=f"Set run.timeout to more than {lasts}, or estimate.duration to less.",
        )
    fault = text_error(estimate.on)
    if fault or len(estimate.on) > limits.MAX_LABEL_BYTES:
        found.add("estimate.on", fault or f"is over {limits.MAX_LABEL_BYTES} characters")


def _labels(spec: TaskSpec, found: Violations) -> None:
    if len(spec.labels) > limits.MAX_LABELS:
        found.too_large("labels", f"{len(spec.labels)} labels; the limit is {limits.MAX_LABELS}")
    for key, value in spec.labels.items():
        if len(key) > limits.MAX_LABEL_BYTES or not _is_label(key):
            found.add("labels", f"{key[:80]!r} is no label: a-z, 0-9, _.-, a letter first")
        elif value.isascii() and value.isprintable() and len(value) <= limits.MAX_LABEL_BYTES:
            continue  # nearly all values
        elif _CONTROL.search(value) or text_error(value):
            found.add(f"labels.{key[:80]}", "must be text without control characters")
        elif len(value.encode()) > limits.MAX_LABEL_BYTES:
            found.too_large(f"labels.{key[:80]}", f"is over {limits.MAX_LABEL_BYTES} bytes")


@lru_cache(maxsize=4_096)
def _is_label(key: str) -> bool:
    return LABEL_KEY.fullmatch(key) is not None


def _tolerance(tolerance: Tolerance, found: Violations) -> None:
    if not 1 <= tolerance.max_attempts <= limits.MAX_ATTEMPTS:
        found.add(
            "tolerance.max_attempts",
            f"{tolerance.max_attempts} is not between 1 and {limits.MAX_ATTEMPTS}",
        )
    elif tolerance.max_attempts == 1 and tolerance.on_disconnect is OnDisconnect.DUPLICATE:
        found.contradiction(
            "tolerance.max_attempts", "1 leaves none for the second run of on_disconnect: duplicate"
        )
    check_duration("tolerance.move_after", tolerance.move_after, found)
    check_duration("tolerance.deadline", tolerance.deadline, found)


def _budget(spec: TaskSpec, found: Violations) -> None:
    """A bound below nothing is a mistake; two currencies could not be compared with one price."""
    budget = spec.budget
    if budget is None:
        return
    for name, bound in (("total", budget.total), ("per_hour", budget.per_hour)):
        if bound is not None and bound.total_nanos < 0:
            found.add(f"budget.{name}", f"{bound} is below nothing")
    bounds = (budget.total, budget.per_hour)
    if len({bound.currency for bound in bounds if bound is not None}) > 1:
        found.contradiction("budget.per_hour", "is in another currency than budget.total")


def _checkpoint(spec: TaskSpec, found: Violations) -> None:
    checkpoint = spec.checkpoint
    if checkpoint is None:
        return
    check_duration("checkpoint.interval", checkpoint.interval, found)
    check_duration("checkpoint.settle", checkpoint.settle, found)
    check_duration("checkpoint.write_time", checkpoint.write_time, found)
    if not 0 <= checkpoint.size <= limits.MAX_BYTES:
        found.add("checkpoint.size", f"{checkpoint.size} is not between 0 and 1 PiB")
    if checkpoint.write_time and not checkpoint.interval:
        found.contradiction(
            "checkpoint.write_time", "says how long a checkpoint takes: set checkpoint.interval too"
        )
    if 0 < checkpoint.interval <= checkpoint.write_time:
        found.contradiction(
            "checkpoint.write_time",
            f"{checkpoint.write_time} ms is not below checkpoint.interval {checkpoint.interval} ms:"
            " the task would only write checkpoints",
        )
