"""Validation of arrays and dependencies."""

from collections.abc import Generator, Iterator

from intertie.model.arrays import MAX_INDEX, combinations, is_array, parse_indexes
from intertie.model.dependencies import (
    COUNTERPART,
    TASK,
    counterpart_arrays,
    input_tasks,
    references,
    split_task_uri,
)
from intertie.model.inputs import items_of
from intertie.model.names import is_task_reference
from intertie.model.spec import RunIf, TaskSpec
from intertie.model.texts import relative_path_error, text_error
from intertie.model.validate import limits
from intertie.model.validate.run import DEVICE_ENV, RESERVED_ENV
from intertie.model.validate.violations import Violations

MAX_SIZE = MAX_INDEX + 1
_MAX_VALUE_BYTES = 1_024


def check_array(spec: TaskSpec, violations: Violations) -> Iterator[None]:
    """Check `array`, `indexes`, `matrix` and `max_parallel`."""
    if not is_array(spec):
        if spec.max_parallel and not counterpart_arrays(spec):  # It gets their indexes.
            violations.contradiction("max_parallel", "needs array, indexes or matrix")
        return
    if not 0 <= spec.array <= MAX_SIZE:
        violations.add("array", f"{spec.array} is not between 0 (no array) and {MAX_SIZE}")
    if not 0 <= spec.max_parallel <= MAX_SIZE:
        violations.add("max_parallel", f"is not between 0 (no limit) and {MAX_SIZE}")
    size = yield from _check_matrix(spec, violations)
    source = "matrix"
    if spec.indexes:
        try:
            indexes = parse_indexes(spec.indexes)
        except ValueError as exc:
            violations.add("indexes", str(exc), remedy="Write ranges such as 0-99:2,200.")
            return
        if size and (last := indexes[len(indexes) - 1]) >= size:
            message = f"the matrix has the indexes 0 to {size - 1}, but not {last}"
            violations.contradiction("indexes", message)
        size, source = len(indexes), "indexes"
    if size and spec.array not in (0, size):
        message = f"is {spec.array}, but {source} gives {size} members"
        violations.contradiction("array", message, remedy="Remove array.")


def _check_matrix(spec: TaskSpec, violations: Violations) -> Generator[None, None, int]:
    """Return the number of combinations."""
    seen = set()
    for parameter in spec.matrix:
        name, field = parameter.name, f"matrix.{parameter.name[:80]}"
        if not (name.isascii() and name.isidentifier()):
            violations.add("matrix", f"{name[:80]!r} is not a valid variable name")
        elif name.startswith(RESERVED_ENV) or name in DEVICE_ENV:
            violations.add(field, "is set by the agent; choose another name")
        elif name in seen or name in spec.run.env:
            violations.contradiction(field, "is set twice in matrix and run.env; remove one")
        seen.add(name)
        if not parameter.values:
            violations.add(field, "needs at least one value")
        for i, value in enumerate(parameter.values):
            yield
            if problem := text_error(value):
                violations.add(f"{field}[{i}]", problem)
            elif len(value.encode()) > _MAX_VALUE_BYTES:
                violations.too_large(f"{field}[{i}]", f"is longer than {_MAX_VALUE_BYTES} bytes")
    size = combinations(spec.matrix)
    if size > MAX_SIZE:
        violations.too_large("matrix", f"has more than {MAX_SIZE} combinations")
    return size


def check_dependencies(spec: TaskSpec, violations: Violations) -> None:
    """Check the syntax of `depends_on` and of `task:` inputs."""
    if spec.allow_failed_members and not any(references(spec)):
        violations.contradiction(
            "allow_failed_members",
            "needs depends_on or a task: input",
            remedy="Set it in the task that depends on the array.",
        )
    _check_run_if(spec, violations)
    if not (spec.depends_on or spec.data or spec.model_weights):
        return
    if any(len(item.uri) > limits.MAX_URI_CHARS for _, item in items_of(spec)):
        return  # `check_data` reports it.
    for field, name in references(spec):
        if not is_task_reference(name.removesuffix(COUNTERPART)):
            violations.add(field, f"{name[:80]!r} is not the name or ID of a task")
    for field, item in items_of(spec):
        if not item.uri.startswith(TASK):
            continue
        if (path := split_task_uri(item.uri)[1]) and (problem := relative_path_error(path)):
            violations.add(f"{field}.uri", problem, remedy="Write task:NAME/PATH.")
        if item.at:
            violations.contradiction(f"{field}.at", "follows from the upstream task; remove it")


def _check_run_if(spec: TaskSpec, violations: Violations) -> None:
    if spec.run_if is RunIf.SUCCESS:
        return
    if not spec.depends_on:
        remedy = "Name the steps before it in depends_on."
        violations.contradiction("run_if", "needs depends_on", remedy=remedy)
    inputs = {name.removesuffix(COUNTERPART) for name in input_tasks(spec)}
    for i, name in enumerate(spec.depends_on):
        if name.removesuffix(COUNTERPART) in inputs:
            violations.contradiction(
                f"depends_on[{i}]",
                f"{name[:80]} is also a task: input, which exists only after a success",
                remedy="Remove the input. The step gets the outcome in INTERTIE_UPSTREAM_STATE.",
            )
