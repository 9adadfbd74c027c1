"""Parse task files (YAML, or equivalent Python data) into a TaskSpec.

The parser follows the type hints of the model, so the file format always matches it. It parses
units, suggests the closest name for an unknown field, and collects every error with its field path
and line. `intertie.model.validate` checks the rules that involve several fields.
"""

import difflib
import logging
import re
import types
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from decimal import Decimal
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import Annotated, Any, TypeVar, Union, get_args, get_origin, get_type_hints

from intertie.base.values import changed, fields, is_value
from intertie.errors import CallerError, FieldViolation, Reason, error, invalid
from intertie.formats.field_hints import field_hint, foreign_format
from intertie.formats.specwriter import format_spec
from intertie.formats.strictyaml import (
    MAX_BYTES,
    Scalar,
    YamlNode,
    from_python,
    parse,
    parse_documents,
)
from intertie.model import money
from intertie.model.retry import RetryLimits
from intertie.model.sharing import MERGE_REMOVED
from intertie.model.spec import (
    REMOVED_FIELDS,
    Accelerators,
    Budget,
    Bytes,
    Millis,
    RunSpec,
    TaskSpec,
    Unit,
)
from intertie.model.task_updates import SETTING_PATHS, UpdateSettings
from intertie.model.units import MIB, parse_bytes, parse_milli, parse_millis, parse_task_duration
from intertie.model.validate import validate
from intertie.model.validate.credentials import check_credentials
from intertie.model.validate.exports import check_exports, shared_exports
from intertie.model.validate.violations import Violations

_UNITS: Mapping[Unit, Callable[..., int]] = {
    Unit.BYTES: parse_bytes,
    Unit.MILLIS: parse_task_duration,
    Unit.MILLI: parse_milli,
}
_RETRY_LIMITS: Mapping[str, object] = {
    "run.timeout": Millis,
    "resources.memory": Bytes,
    "resources.disk": Bytes,
    "budget.total": money.Money,
    "budget.per_hour": money.Money,
    "tolerance.deadline": Millis,
}
T = TypeVar("T")

_RANGES = re.compile(r"([0-9]+[-,][^%]*)(?:%([0-9]{1,9}))?")
_STEP = re.compile(r"((?<=^labels\.).+|(?<=^annotations\.).+|[^.\[\]]+)|\[(\d+)\]")
"""A name or an index in a field path. The key of a label may contain dots."""
_INVALID = object()
"""Placeholder for a value whose error has been recorded."""

_log = logging.getLogger("intertie.files")


def load_spec(path: Path | str, changes: Mapping[str, str] | None = None) -> TaskSpec:
    """Read and validate a task file. `run.workdir` and `run.files` are not packed yet.

    Args:
        path: The task file.
        changes: YAML values by field path (`resources.cpu`, `run.command[1]`) that override or add
            to the file.

    Raises:
        IntertieError: NOT_FOUND if the file cannot be read.
        CallerError: The spec is invalid. Lists every error with its line and field path.
    """
    return parse_spec(_read(Path(path)), str(path), changes)


def load_value(path: Path, model: type[T]) -> T:
    """Read a YAML file into any model class, with the same rules and errors as `load_spec`."""
    return load_named_fields(path, model)[0]


def load_named_fields(path: Path, model: type[T]) -> tuple[T, set[str]]:
    """Like `load_value`, and also return the names of the top-level fields that the file has."""
    root, violations = parse(_read(path), str(path)), Violations()
    try:
        value = _Converter(violations).value(model, root, "")
        violations.raise_if_any()
    except CallerError as exc:
        raise with_line_numbers(exc, root, str(path)) from None
    assert isinstance(value, model), "a conversion without errors returns the model"
    return value, set(_fields_of(root))


def _read(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(MAX_BYTES + 1)
    except OSError as exc:
        raise error(
            Reason.NOT_FOUND, f"{path}: {exc.strerror}.", remedy="Check the path."
        ) from None


def parse_spec(
    data: bytes, source: str = "task.yaml", changes: Mapping[str, str] | None = None
) -> TaskSpec:
    """Parse and validate YAML bytes, as `load_spec` does. `source` names the file in errors."""
    return _spec(_with_changes(parse(data, source), changes or {}), source)


def load_pipeline(path: Path | str, changes: Mapping[str, str] | None = None) -> list[TaskSpec]:
    """Read a file with one task per YAML document, as `load_spec` does.

    A key of `changes` applies to all tasks, or to one if it has the form `NAME:FIELD`.
    """
    return parse_pipeline(_read(Path(path)), str(path), changes)


def parse_pipeline(
    data: bytes, source: str = "pipeline.yaml", changes: Mapping[str, str] | None = None
) -> list[TaskSpec]:
    """Parse and validate YAML bytes, as `load_pipeline` does."""
    specs, unused = [], dict(changes or {})
    for root in parse_documents(data, source):
        name = root.value.get("name") if isinstance(root.value, dict) else None
        own = {}
        for key, text in (changes or {}).items():
            target, _, path = key.rpartition(":")
            if not target or (name is not None and target == name.value):
                own[path] = text
                unused.pop(key, None)
        specs.append(_spec(_with_changes(root, own), source))
    for key in unused:
        raise invalid(key, f"{source} has no task named {key.rpartition(':')[0]!r}")
    return specs


def _with_changes(root: YamlNode, changes: Mapping[str, str]) -> YamlNode:
    for path, text in changes.items():
        value = parse(text.encode() or b'""', f"--set {path}")
        root = _with_override(root, path, replace(value, typed=text))
    return root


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
        node = replace(parse(text.encode() or b'""', f"--set {path}"), typed=text)
        values[path] = _Converter(violations).value(_RETRY_LIMITS[path], node, path)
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
            raise invalid(path, problem, remedy=remedy)
        unchanged.pop(names[0], None)
    current = UpdateSettings.of(spec).applied_to(TaskSpec(run=RunSpec()))
    root = _with_changes(parse(format_spec(current).encode(), "--set"), changes)
    violations = Violations()
    updated = _Converter(violations).value(TaskSpec, root, "")
    violations.raise_if_any()
    assert isinstance(updated, TaskSpec), "a conversion without errors returns the model"
    return changed(UpdateSettings.of(updated), **unchanged)


def spec_from_dict(data: Mapping[str, Any], source: str = "spec") -> TaskSpec:
    """Build and validate a spec from Python data that has the structure of a task file."""
    return _spec(from_python(dict(data)), source)


def _spec(root: YamlNode, source: str) -> TaskSpec:
    violations = Violations()
    if isinstance(root.value, dict):
        has_script = "run" in root.value and isinstance(root.value["run"].value, str)
        if advice := foreign_format(root.value, has_script=has_script):
            raise invalid(source, advice)
        if "kind" in root.value and root.value["kind"].value == "workspace":
            root.value.setdefault("run", YamlNode({}, root.line))
        _wrap_shell_command(root.value.get("run"))
        _expand_python(root.value.get("run"))
        _expand_build(root.value.get("run"))
        _expand_variants(root)
    try:
        spec = _Converter(violations).value(TaskSpec, _long_array(root), "")
        violations.raise_if_any()
        assert isinstance(spec, TaskSpec)
        validate(spec, packed=False)
        check_credentials(spec)
        check_exports(spec)
    except CallerError as exc:
        raise with_line_numbers(exc, root, source) from None
    for i in shared_exports(spec):
        _log.warning(
            "all members upload to outputs[%d].uri, so a member fails if another has used one of "
            "its file names. Add ${INTERTIE_ARRAY_INDEX} to the URI.",
            i,
        )
    return spec


def _long_accelerators(node: YamlNode) -> YamlNode:
    """Expand the short forms `MODEL[,MODEL...][:COUNT]` and `COUNT`. Other nodes are unchanged."""
    if node.value is None or isinstance(node.value, dict | list | bool):
        return node
    models, colon, count = str(node.value).partition(":")
    if not colon:
        models, count = ("", models) if re.fullmatch(r"[-+.0-9]*", models) else (models, "1")
    count = count.strip()
    number: Scalar = int(count) if re.fullmatch(r"-?[0-9]{1,18}", count) else count or None
    amount = {
        "fraction" if re.fullmatch(r"0\.[0-9]+", count) else "count": YamlNode(number, node.line)
    }
    names = [YamlNode(name.strip(), node.line) for name in models.split(",") if models]
    return YamlNode({**amount, "model": YamlNode(names, node.line)}, node.line)


def _long_array(root: YamlNode) -> YamlNode:
    """Expand `array: RANGES[%MAX_PARALLEL]`, and `matrix` as a mapping of names to values."""
    if not isinstance(root.value, dict):
        return root
    parts = dict(root.value)
    array, matrix = parts.get("array"), parts.get("matrix")
    if array and "indexes" not in parts and (short := _RANGES.fullmatch(_describe(array))):
        del parts["array"]
        parts["indexes"] = YamlNode(short[1], array.line)
        if short[2]:
            parts.setdefault("max_parallel", YamlNode(int(short[2]), array.line))
    if "indexes" in parts:
        parts["indexes"] = _as_text(parts["indexes"])
    if matrix and isinstance(matrix.value, dict) and matrix.value:
        parameters = []
        for name, node in matrix.value.items():
            values = list(map(_as_text, node.value if isinstance(node.value, list) else [node]))
            parameter = {"name": YamlNode(name, node.line), "values": YamlNode(values, node.line)}
            parameters.append(YamlNode(parameter, node.line))
        parts["matrix"] = YamlNode(parameters, matrix.line)
    return YamlNode(parts, root.line)


def _as_text(node: YamlNode) -> YamlNode:
    """Turn a number, a boolean or a spelled-out null into the text that the user wrote."""
    if node.typed and not isinstance(node.value, str | list | dict):
        return YamlNode(node.typed, node.line)
    if isinstance(node.value, Decimal):
        return YamlNode(f"{node.value:f}", node.line)
    return YamlNode(_describe(node), node.line) if isinstance(node.value, int) else node


def _wrap_shell_command(run: YamlNode | None) -> None:
    """Accept `command`, also that of a variant, as a single string if `shell` is true."""
    if run is None or not isinstance(run.value, dict):
        return
    shell, variants = run.value.get("shell"), run.value.get("variants")
    listed = variants.value if variants and isinstance(variants.value, list) else []
    for owner in (run, *listed) if shell and shell.value is True else ():
        if not isinstance(owner.value, dict):
            continue
        if (command := owner.value.get("command")) and isinstance(command.value, str | bool):
            owner.value["command"] = YamlNode([command], command.line)


def _fields_of(node: YamlNode | None) -> dict[str, YamlNode]:
    return node.value if node is not None and isinstance(node.value, dict) else {}


def _expand_variants(root: YamlNode) -> None:
    """Expand the short forms in variants, and warn about settings that they do not inherit."""
    task = _fields_of(root)
    run = _fields_of(task.get("run"))
    variants = run.get("variants")
    if variants is None or not isinstance(variants.value, list):
        return
    for i, node in enumerate(variants.value):
        _expand_python(node)
        _expand_build(node)
        variant = _fields_of(node)
        variant.setdefault("when", YamlNode({}, node.line))
        for section, parent in (("resources", task), ("gang", task), ("python", run)):
            lost = _fields_of(parent.get(section)).keys() - _fields_of(variant.get(section)).keys()
            lost -= {"accelerators", "requirements", "file"}  # Replacing these is the purpose.
            if section in variant and lost:
                _log.warning(
                    "run.variants[%d].%s replaces the whole section. To keep %s, repeat it there.",
                    i,
                    section,
                    ", ".join(sorted(lost)),
                )


def _expand_python(run: YamlNode | None) -> None:
    """Accept the short forms of `run.python`: a list of requirements, a version or a path."""
    if run is None or not isinstance(run.value, dict):
        return
    python = run.value.get("python")
    if python is None or python.value is None:
        return
    if isinstance(python.value, dict):
        parts = dict(python.value)
    elif isinstance(python.value, list):
        parts = {"requirements": python}
    else:
        is_version = re.fullmatch(r"[0-9.]+|true|false", _describe(python))
        parts = {"version" if is_version else "file": python}
    requirements, version = parts.get("requirements"), parts.get("version")
    if requirements and isinstance(requirements.value, str) and "file" not in parts:
        parts["file"] = parts.pop("requirements")
    if (file := parts.get("file")) and isinstance(file.value, str):
        parts["file"] = YamlNode(file.value.removeprefix("./"), file.line)
    if version and isinstance(version.value, Decimal):  # A decimal keeps the zero of 3.10.
        parts["version"] = YamlNode(str(version.value), version.line)
    run.value["python"] = YamlNode(parts, python.line)


def _expand_build(run: YamlNode | None) -> None:
    """Accept a script as the short form of `run.build`, and paths such as `./kernels/`."""
    fields = _fields_of(run)
    build = fields.get("build")
    if build is None or build.value is None:
        return
    parts = dict(build.value) if isinstance(build.value, dict) else {"script": build}
    if "cache_key" in parts:
        parts["cache_key"] = _as_text(parts["cache_key"])
    if (files := parts.get("files")) and isinstance(files.value, list):
        parts["files"] = YamlNode(list(map(_plain_path, files.value)), files.line)
    fields["build"] = YamlNode(parts, build.line)


def _plain_path(node: YamlNode) -> YamlNode:
    if not isinstance(node.value, str):
        return node
    return YamlNode(node.value.removesuffix("/").removeprefix("./"), node.line)


def _with_override(root: YamlNode, path: str, value: YamlNode) -> YamlNode:
    """Return the tree with `value` set at `path`, creating missing parents."""
    steps = _STEP.findall(path)
    field_path = "".join(f".{name}" if name else f"[{index}]" for name, index in steps)
    if not steps or field_path.removeprefix(".") != path:
        raise invalid(path, "is not a valid field path", remedy="Use a path such as resources.cpu.")
    return _put(root, steps, value, path)


def _put(node: YamlNode, steps: Sequence[tuple[str, str]], value: YamlNode, path: str) -> YamlNode:
    if not steps:
        return replace(value, line=node.line)
    (name, index), rest = steps[0], steps[1:]
    inside = {} if node.value is None else node.value
    if name and isinstance(inside, dict):
        if name == "python" and rest:
            _expand_python(node)
        if name == "build" and rest:
            _expand_build(node)
        below = inside.get(name, YamlNode(None, node.line))
        if name == "accelerators" and rest:
            below = _long_accelerators(below)
        return YamlNode({**inside, name: _put(below, rest, value, path)}, node.line)
    if index and isinstance(inside, list) and int(index) < len(inside):
        at = int(index)
        below = _put(inside[at], rest, value, path)
        return YamlNode([*inside[:at], below, *inside[at + 1 :]], node.line)
    raise invalid(path, "this path does not exist in the task")


# --- lines ---------------------------------------------------------------------------------------


def with_line_numbers(exc: CallerError, root: YamlNode, source: str) -> CallerError:
    """Return the error with line numbers. A missing field gets the line of its closest parent."""
    messages = []
    lines = []
    for violation in exc.fields:
        line = _line(root, violation.field)
        place = f"{source}:{line}" if line else source
        messages.append(f"{place}: {violation.field}: {violation.description}")
        lines.append(line)
    fields = [
        FieldViolation(v.field, f"line {line}: {v.description}" if line else v.description)
        for v, line in zip(exc.fields, lines, strict=True)
    ]
    return CallerError(
        exc.reason,
        "; ".join(messages[:5])
        + (f"; and {len(messages) - 5} more." if len(messages) > 5 else "."),
        remedy=exc.remedy,
        fields=fields,
        metadata={"line": str(lines[0])},
    )


def _line(root: YamlNode, path: str) -> int:
    node = root
    for name, index in _STEP.findall(path):
        inner: YamlNode | None = None
        if name and isinstance(node.value, dict):
            inner = node.value.get(name)
        elif index and isinstance(node.value, list) and int(index) < len(node.value):
            inner = node.value[int(index)]
        if inner is None:
            break
        node = inner
    return node.line


# --- values --------------------------------------------------------------------------------------


@cache
def _hints(model: type[Any]) -> Mapping[str, Any]:
    return get_type_hints(model, include_extras=True)


class _Converter:
    """Converts nodes to values of the hinted types and records the violations."""

    def __init__(self, violations: Violations) -> None:
        self._violations = violations

    def value(self, hint: Any, node: YamlNode, path: str) -> Any:  # noqa: ANN401 - the hinted type
        origin = get_origin(hint)
        if origin in (Union, types.UnionType):
            if node.value is None:
                return None
            return self.value(get_args(hint)[0], node, path)
        if node.value is None:
            return self._reject(path, "has no value: set one or remove the field")
        if origin is Annotated:
            return self._unit(get_args(hint)[1], node, path)
        if origin is tuple:
            return self._tuple(get_args(hint)[0], node, path)
        if origin is Mapping:
            return self._mapping(get_args(hint)[1], node, path)
        if hint is money.Money and not isinstance(node.value, dict):
            return self._money(node, path)
        if is_value(hint):
            long_form = _long_accelerators(node) if hint is Accelerators else node
            return self._group(hint, long_form, path)
        if isinstance(hint, type) and issubclass(hint, StrEnum):
            return self._enum(hint, node, path)
        return self._scalar(hint, node, path)

    def _reject(self, path: str, text: str, reason: Reason = Reason.INVALID_FIELD) -> object:
        self._violations.add(path or "spec", text, reason)
        return _INVALID

    def _unit(self, unit: Unit, node: YamlNode, path: str) -> object:
        if isinstance(node.value, list | dict):
            return self._reject(path, "must be a single value")
        raw = node.value if isinstance(node.value, bool | int) else str(node.value)
        # In Slurm, a deadline of 18:00:00 is a time of day.
        parse_unit = parse_millis if path == "tolerance.deadline" else _UNITS[unit]
        try:
            number = parse_unit(raw, path)
        except CallerError as exc:
            self._violations.add(path, exc.fields[0].description, remedy=exc.remedy)
            return _INVALID
        if not number and path.endswith(("resources.cpu", "resources.memory", "resources.disk")):
            return self._reject(path, "must be above 0: remove the field to get the default")
        is_file_size = path.endswith("].size")
        if unit is Unit.BYTES and 0 < number < MIB and str(raw)[-1].isdigit() and not is_file_size:
            return self._reject(path, f"{raw} has no unit: write {raw}MiB or {raw}GiB")
        return number

    def _money(self, node: YamlNode, path: str) -> object:
        match = money.TEXT.fullmatch(_describe(node))
        if match is None:
            remedy = "write a number with up to 9 decimals and a currency, such as 200 EUR"
            return self._reject(path, f"{_describe(node)} is not an amount of money: {remedy}")
        return money.Money.parse(match[2], match[1])

    def _tuple(self, item: Any, node: YamlNode, path: str) -> object:  # noqa: ANN401 - a type hint
        if not isinstance(node.value, list):
            if path.endswith("run.command"):
                return self._reject(path, "must be a list: [python, train.py]; or set shell: true")
            if path in ("data", "model_weights"):
                return self._reject(path, 'must be a list, such as [{name: x, uri: "file:PATH"}]')
            return self._reject(path, f"must be a list: [{_describe(node)}]")
        nodes = node.value
        if path.endswith((".command", ".entrypoint")):  # `null` and `~` are arguments too.
            nodes = [_as_text(inner) if inner.typed else inner for inner in nodes]
        return tuple(self.value(item, inner, f"{path}[{i}]") for i, inner in enumerate(nodes))

    def _mapping(self, item: Any, node: YamlNode, path: str) -> object:  # noqa: ANN401 - a type hint
        if not isinstance(node.value, dict):
            advice = "; list secrets in run.secrets" if path.endswith(".env") else ""
            return self._reject(path, f"must map names to values, as in {{NAME: value}}{advice}")
        return {key: self.value(item, v, f"{path}.{key[:80]}") for key, v in node.value.items()}

    def _group(self, model: Any, node: YamlNode, path: str) -> object:  # noqa: ANN401 - a class
        if not isinstance(node.value, dict):
            example = f"{fields(model)[0].name}: ..." if path != "checkpoint" else ""
            return self._reject(path, f"must be a mapping of fields, such as {{{example}}}")
        hints = _hints(model)
        values = {}
        for name, inner in node.value.items():
            below = f"{path}.{name[:80]}" if path else name[:80]
            if (model, name) in REMOVED_FIELDS:
                self._reject(below, MERGE_REMOVED, Reason.UNKNOWN_FIELD)
            elif name in hints:
                values[name] = self.value(hints[name], inner, below)
            else:
                self._unknown(below, name, model)
        for field in fields(model):
            if field.name not in values and field.required:
                below = f"{path}.{field.name}" if path else field.name
                values[field.name] = self._reject(below, "is required")
        if any(value is _INVALID for value in values.values()):
            return _INVALID
        try:
            return model(**values)
        except CallerError as exc:
            first = exc.fields[0]
            return self._reject(f"{path}.{first.field}", first.description)

    def _unknown(self, path: str, name: str, model: type) -> None:
        known = [each for each in _hints(model) if (model, each) not in REMOVED_FIELDS]
        matches = difflib.get_close_matches(name[:80], known, n=1)
        hint = f"did you mean {matches[0]}?" if matches else f"valid fields are {', '.join(known)}"
        if not matches and model in (TaskSpec, RunSpec):
            hint = "see docs/reference/task-file.md"
        hint = field_hint(model, name) or hint
        if name == "credentials":
            hint = "list the variables with the credentials in run.secrets (docs/tasks/datasets.md)"
        if path == "checkpoint.paths":
            hint = "remove it, because `checkpoint: {}` restores the whole work directory"
        self._reject(path, f"unknown field; {hint}", Reason.UNKNOWN_FIELD)

    def _enum(self, enum: type[StrEnum], node: YamlNode, path: str) -> object:
        values = [member.value for member in enum]
        if isinstance(node.value, str) and node.value in values:
            return enum(node.value)
        if (path, node.value) == ("tolerance.on_disconnect", "duplicate"):
            return self._reject(path, "duplicate was removed; use move, which restarts elsewhere")
        matches = difflib.get_close_matches(_describe(node).lower(), values, n=1)
        hint = f"did you mean {matches[0]}?" if matches else f"valid values are {', '.join(values)}"
        return self._reject(path, f"{_describe(node)} is not allowed; {hint}")

    def _scalar(self, hint: type[Any], node: YamlNode, path: str) -> object:
        if type(node.value) is hint:
            return node.value
        if hint is str:
            if isinstance(node.value, list | dict):
                return self._reject(path, "must be a string: write it in quotes")
            return node.typed or str(node.value)
        expected = {bool: "true or false", int: "an integer"}[hint]
        return self._reject(path, f"{_describe(node)} is not {expected}")


def _describe(node: YamlNode) -> str:
    if isinstance(node.value, list):
        return "a list"
    if isinstance(node.value, dict):
        return "a mapping"
    if isinstance(node.value, bool):
        return str(node.value).lower()
    return str(node.value)[:80]
