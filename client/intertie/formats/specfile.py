"""Parse task files (YAML, or equivalent Python data) into a TaskSpec.

`converter` follows the type hints of the model, so the file format always matches it.
`intertie.model.validate` checks the rules that involve several fields.
"""

import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from intertie.base.text_input import read_bytes
from intertie.base.values import changed
from intertie.errors import invalid
from intertie.formats.converter import Converter, convert, fields_of, located_errors
from intertie.formats.field_hints import foreign_format
from intertie.formats.overrides import override_node, with_changes
from intertie.formats.short_forms import expand_short_forms
from intertie.formats.specwriter import format_spec
from intertie.formats.strictyaml import YamlNode, from_python, parse, parse_documents
from intertie.model import money
from intertie.model.retry import RetryLimits
from intertie.model.spec import Budget, Bytes, Millis, RunSpec, TaskSpec
from intertie.model.task_updates import SETTING_PATHS, UpdateSettings
from intertie.model.validate import validate
from intertie.model.validate.credentials import check_credentials
from intertie.model.validate.exports import check_exports, shared_exports
from intertie.model.validate.violations import Violations

_RETRY_LIMITS: Mapping[str, object] = {
    "run.timeout": Millis,
    "resources.memory": Bytes,
    "resources.disk": Bytes,
    "budget.total": money.Money,
    "budget.per_hour": money.Money,
    "tolerance.deadline": Millis,
}

_log = logging.getLogger("intertie.files")


def load_spec(path: Path | str, changes: Mapping[str, str] | None = None) -> TaskSpec:
    """Read and validate a task file. `run.workdir` and `run.files` are not packed yet.

    Args:
        path: The task file.
        changes: Values by field path (`resources.cpu`, `run.command[1]`) that override or add to
            the file, as `--set` does. A text is taken as it is; a list or a mapping is YAML.

    Raises:
        IntertieError: NOT_FOUND if the file cannot be read.
        CallerError: The spec is invalid. Lists every error with its line and field path.
    """
    return parse_spec(read_bytes(Path(path)), str(path), changes)


def parse_spec(
    data: bytes, source: str = "task.yaml", changes: Mapping[str, str] | None = None
) -> TaskSpec:
    """Parse and validate YAML bytes, as `load_spec` does. `source` names the file in errors."""
    return _spec(with_changes(parse(data, source), changes or {}), source)


def load_pipeline(path: Path | str, changes: Mapping[str, str] | None = None) -> list[TaskSpec]:
    """Read a file with one task per YAML document, as `load_spec` does.

    A key of `changes` applies to all tasks, or to one if it has the form `NAME:FIELD`.
    """
    return parse_pipeline(read_bytes(Path(path)), str(path), changes)


def parse_pipeline(
    data: bytes, source: str = "pipeline.yaml", changes: Mapping[str, str] | None = None
) -> list[TaskSpec]:
    """Parse and validate YAML bytes, as `load_pipeline` does."""
    specs, unused = [], dict(changes or {})
    for root in parse_documents(data, source):
        name = fields_of(root).get("name")
        own = {}
        for key, text in (changes or {}).items():
            target, _, path = key.rpartition(":")
            if not target or (name is not None and target == name.typed):
                own[path] = text
                unused.pop(key, None)
        specs.append(_spec(with_changes(root, own), source))
    for key in unused:
        raise invalid(key, f"{source} has no task named {key.rpartition(':')[0]!r}")
    return specs


def parse_retry_limits(changes: Mapping[str, str]) -> RetryLimits:
    """Parse values by task file path, such as `{"run.timeout": "2h"}`. Raises CallerError."""
    violations = Violations()
    values: dict[str, Any] = {}
    for path, text in changes.items():
        if path not in _RETRY_LIMITS:
            raise invalid(
                path,
                f"a retry can change only {', '.join(_RETRY_LIMITS)}",
                remedy="To correct the code, use task rerun --failed --set run.KEY=VALUE. For "
                "other changes, use submit --resume-from.",
            )
        node = override_node(path, text)
        values[path] = Converter(violations).value(_RETRY_LIMITS[path], node, path)
        if values[path] in (0, None):
            violations.add(path, "must be greater than 0: a retry cannot remove a limit")
    violations.raise_if_any()
    budget = Budget(total=values.get("budget.total"), per_hour=values.get("budget.per_hour"))
    return RetryLimits(
        timeout_ms=values.get("run.timeout", 0),
        deadline_ms=values.get("tolerance.deadline", 0),
        memory_bytes=values.get("resources.memory", 0),
        disk_bytes=values.get("resources.disk", 0),
        budget=budget if budget != Budget() else None,
    )


def parse_settings(spec: TaskSpec, changes: Mapping[str, str]) -> UpdateSettings:
    """Parse the values of an update by task file path. Raises CallerError.

    A section such as `resources` keeps the other values that it has in `spec`.
    """
    unchanged = dict.fromkeys(SETTING_PATHS)
    for path in changes:
        names = [name for name, own in SETTING_PATHS.items() if f"{path}.".startswith(f"{own}.")]
        if not names:
            problem = f"an update can change only {', '.join(SETTING_PATHS.values())}"
            remedy = "For other changes, cancel the task, and use task rerun with --set."
            if spec.schedule is not None:
                remedy = "For other changes, cancel the schedule and submit its file again."
            raise invalid(path, problem, remedy=remedy)
        if names[0] == "paused" and spec.schedule is None:
            raise invalid(path, "the task has no schedule", remedy="Name the step that has it.")
        unchanged.pop(names[0], None)
    current = UpdateSettings.of(spec).applied_to(TaskSpec(run=RunSpec(), schedule=spec.schedule))
    root = with_changes(parse(format_spec(current).encode(), "--set"), changes)
    updated = convert(TaskSpec, root)
    return changed(UpdateSettings.of(updated), **unchanged)


def spec_from_dict(data: Mapping[str, Any], source: str = "spec") -> TaskSpec:
    """Build and validate a spec from Python data that has the structure of a task file."""
    return _spec(from_python(dict(data)), source)


def _spec(root: YamlNode, source: str) -> TaskSpec:
    task = fields_of(root)
    has_script = "run" in task and isinstance(task["run"].value, str)
    if advice := foreign_format(task, has_script=has_script):
        raise invalid(source, advice)
    with located_errors(root, source):
        spec = convert(TaskSpec, expand_short_forms(root))
        validate(spec, packed=False)
        check_credentials(spec)
        check_exports(spec)
    for i in shared_exports(spec):
        _log.warning(
            "all members upload to outputs[%d].uri, so a member fails if another has used one of "
            "its file names. Add ${INTERTIE_ARRAY_INDEX} to the URI.",
            i,
        )
    return spec
