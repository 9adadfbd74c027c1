"""Validation of names, labels, tolerance, checkpoint, budget and estimate."""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache

from intertie.model.features import are_features_valid
from intertie.model.names import LABEL_KEY, PROJECT, TASK_ID, is_display_name
from intertie.model.outputs import normalized_pattern
from intertie.model.spec import CheckpointSpec, Estimate, RunSpec, TaskSpec, Tolerance
from intertie.model.texts import relative_path_error, text_error
from intertie.model.units import format_bytes, format_millis
from intertie.model.validate import limits
from intertie.model.validate.violations import Violations

_DEFAULT = TaskSpec(run=RunSpec()).tolerance
"""Most specs share this default object, so an identity check can skip its validation."""
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")


def check_task(spec: TaskSpec, violations: Violations) -> None:
    """Check the fields that the other validation modules do not cover."""
    if spec.name and not is_display_name(spec.name):
        violations.add(
            "name",
            f"{spec.name[:80]!r} is not a valid name: use up to 63 letters, digits, spaces and "
            "_.#-, starting with a letter or digit",
        )
    if TASK_ID.fullmatch(spec.name):
        violations.add("name", "would be taken for the ID of another task: add a word to it")
    if spec.project and not PROJECT.fullmatch(spec.project):
        violations.add(
            "project",
            (
                f"{spec.project[:80]!r} is not a valid project ID: use a-z, 0-9 and -, "
                "starting with a letter"
            ),
        )
    _check_pairs("label", spec.labels, limits.MAX_LABEL_BYTES, violations)
    _check_pairs("annotation", spec.annotations, limits.MAX_ANNOTATION_BYTES, violations)
    if spec.payload is not None and not are_features_valid(spec.payload.features):
        violations.add("payload.features", "must be the list that StorePayload returns")
    if spec.tolerance is not _DEFAULT:
        _check_tolerance(spec.tolerance, violations)
        _check_max_memory(spec, violations)
    _check_checkpoint(spec, violations)
    if not 0 <= spec.max_requeues <= limits.MAX_REQUEUES:
        violations.add(
            "checkpoint.max_requeues",
            f"{spec.max_requeues} is not between 0 and {limits.MAX_REQUEUES}",
        )
    _check_budget(spec, violations)
    if spec.submit_limit is not None and not spec.allow_submit:
        violations.contradiction("submit_limit", "requires allow_submit: true, or --allow-submit")
    if spec.submit_limit is not None and spec.submit_limit.total_nanos < 0:
        violations.add("submit_limit", f"{spec.submit_limit} is negative")
    if spec.estimate is not None:
        _check_estimate(spec, spec.estimate, violations)


def check_duration(field: str, ms: int, violations: Violations) -> None:
    """Check that a duration is between 0 and 366 days."""
    if ms < 0:
        violations.add(field, "must not be negative")
    elif ms > limits.MAX_DURATION_MS:
        violations.add(field, "is longer than 366 days")


def _check_estimate(spec: TaskSpec, estimate: Estimate, violations: Violations) -> None:
    """An estimate for one device model may exceed the timeout, since others may be faster."""
    check_duration("estimate.duration", estimate.duration, violations)
    if 0 < spec.total_timeout < estimate.duration and not estimate.on:
        duration, limit = format_millis(estimate.duration), format_millis(spec.run.timeout)
        if spec.max_requeues:
            limit += f" in each of {spec.max_requeues + 1} runs"
        violations.contradiction(
            "estimate.duration",
            (
                f"{duration} is longer than run.timeout ({limit}), so the task would be stopped "
                "before it finishes"
            ),
            remedy=f"Set run.timeout to more than {duration}, or lower estimate.duration.",
        )
    problem = text_error(estimate.on)
    if problem or len(estimate.on) > limits.MAX_LABEL_BYTES:
        violations.add(
            "estimate.on", problem or f"is longer than {limits.MAX_LABEL_BYTES} characters"
        )


def _check_pairs(
    kind: str, pairs: Mapping[str, str], max_bytes: int, violations: Violations
) -> None:
    for key, value in pairs.items():
        if len(key) > limits.MAX_LABEL_KEY_CHARS or not _is_label(key):
            violations.add(
                f"{kind}s",
                (
                    f"{key[:80]!r} is not a valid {kind} key: use up to 63 letters, digits and "
                    "_.-, starting with a letter or digit, after an optional prefix such as "
                    "example.com/"
                ),
            )
        elif value.isascii() and value.isprintable() and len(value) <= max_bytes:
            continue  # fast path for most values
        elif _CONTROL.search(value) or text_error(value):
            violations.add(f"{kind}s.{key[:80]}", "must be text without control characters")
        elif len(value.encode()) > max_bytes:
            violations.too_large(f"{kind}s.{key[:80]}", f"is longer than {max_bytes} bytes")


@lru_cache(maxsize=4_096)
def _is_label(key: str) -> bool:
    return LABEL_KEY.fullmatch(key) is not None


def _check_tolerance(tolerance: Tolerance, violations: Violations) -> None:
    if not 1 <= tolerance.max_attempts <= limits.MAX_ATTEMPTS:
        violations.add(
            "tolerance.max_attempts",
            f"{tolerance.max_attempts} is not between 1 and {limits.MAX_ATTEMPTS}",
        )
    codes = tolerance.retry_on_exit_codes
    if not all(1 <= code <= limits.MAX_EXIT_CODE for code in codes):
        violations.add("tolerance.retry_on_exit_codes", "must be exit codes from 1 to 255")
    elif codes and tolerance.max_attempts == 1:
        violations.contradiction("tolerance.max_attempts", "must be at least 2 to allow a retry")
    check_duration("tolerance.move_after", tolerance.move_after or 0, violations)
    check_duration("tolerance.deadline", tolerance.deadline, violations)
    check_duration("tolerance.hang_timeout", tolerance.hang_timeout, violations)


def _check_max_memory(spec: TaskSpec, violations: Violations) -> None:
    limit = spec.tolerance.max_memory
    memory = spec.resources.memory or max(spec.resources.filled().memory, spec.resources.shm)
    if not 0 <= limit <= limits.MAX_BYTES:
        violations.add("tolerance.max_memory", f"{limit} is not between 0 and 1 PiB")
    elif 0 < limit < memory:
        violations.contradiction(
            "tolerance.max_memory",
            f"{format_bytes(limit)} is below resources.memory ({format_bytes(memory)})",
            remedy="Raise tolerance.max_memory, or remove it.",
        )


def _check_budget(spec: TaskSpec, violations: Violations) -> None:
    """Both limits must use one currency, because they are compared with the same price."""
    budget = spec.budget
    if budget is None:
        return
    for name, bound in (("total", budget.total), ("per_hour", budget.per_hour)):
        if bound is not None and bound.total_nanos < 0:
            violations.add(f"budget.{name}", f"{bound} is negative")
    bounds = (budget.total, budget.per_hour)
    if len({bound.currency for bound in bounds if bound is not None}) > 1:
        violations.contradiction("budget.per_hour", "must use the same currency as budget.total")


def _check_ignore(checkpoint: CheckpointSpec, violations: Violations) -> None:
    ignore = [normalized_pattern(pattern) for pattern in checkpoint.ignore]
    remedy = "Name a path inside a saved directory, such as `cache` or `logs/*.tmp`."
    _check_patterns("checkpoint.ignore", ignore, remedy, violations)


def _check_patterns(
    field: str, patterns: Sequence[str], remedy: str, violations: Violations
) -> None:
    if len(" ".join(patterns)) > limits.MAX_SHARD_PATTERNS_LENGTH:
        message = f"the paths have over {limits.MAX_SHARD_PATTERNS_LENGTH} characters"
        violations.too_large(field, message, remedy="Use globs.")
        return
    for i, pattern in enumerate(patterns):
        if problem := relative_path_error(pattern):
            violations.add(f"{field}[{i}]", problem, remedy=remedy)
        elif "$" in pattern or "{" in pattern:
            violations.add(
                f"{field}[{i}]", "cannot expand variables or {a,b}: use *", remedy=remedy
            )
        elif pattern.partition("/")[0] == "~" or pattern.startswith("!"):
            violations.add(f"{field}[{i}]", f"cannot start with {pattern[0]}", remedy=remedy)


def _check_checkpoint(spec: TaskSpec, violations: Violations) -> None:
    checkpoint = spec.checkpoint
    if checkpoint is None:
        return
    _check_ignore(checkpoint, violations)
    check_duration("checkpoint.interval", checkpoint.interval, violations)
    check_duration("checkpoint.settle", checkpoint.settle, violations)
    check_duration("checkpoint.write_time", checkpoint.write_time, violations)
    if not 0 <= checkpoint.size <= limits.MAX_BYTES:
        violations.add("checkpoint.size", f"{checkpoint.size} is not between 0 and 1 PiB")
    if checkpoint.copies is not None and not 1 <= checkpoint.copies <= limits.MAX_CHECKPOINT_COPIES:
        violations.add(
            "checkpoint.copies",
            f"{checkpoint.copies} is not between 1 and {limits.MAX_CHECKPOINT_COPIES};"
            " the region that writes a snapshot counts as one",
        )
    if 0 < checkpoint.interval <= checkpoint.write_time:
        violations.contradiction(
            "checkpoint.write_time",
            f"{format_millis(checkpoint.write_time)} is not below checkpoint.interval "
            f"{format_millis(checkpoint.interval)}:"
            " the task would only write checkpoints",
        )
