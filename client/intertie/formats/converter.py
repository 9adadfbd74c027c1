"""Convert the nodes of a YAML or JSON file to a model class, by its type hints.

Task files, lending policies, tariffs and test cases all use this, so a value means the same in
each. It parses units, suggests the closest name for an unknown field, and collects every error
with its field path and line. A text field gets its characters as they were typed.
"""

import difflib
import re
import types
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from decimal import Decimal
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import Annotated, Any, TypeVar, Union, get_args, get_origin, get_type_hints

from intertie.base.text_input import read_bytes
from intertie.base.values import fields, is_value
from intertie.errors import CallerError, FieldViolation, Reason, invalid
from intertie.formats.field_hints import field_hint
from intertie.formats.strictyaml import Scalar, YamlNode, bare_scalar, parse
from intertie.model import money, units
from intertie.model.lookalikes import with_lookalike_hint
from intertie.model.sharing import MERGE_REMOVED
from intertie.model.spec import REMOVED_FIELDS, Accelerators, RunSpec, TaskSpec, Unit
from intertie.model.validate.violations import Violations

T = TypeVar("T")

PATH_STEP = re.compile(r"((?<=^labels\.).+|(?<=^annotations\.).+|[^.\[\]]+)|\[(\d+)\]")
"""A name or an index in a field path. The key of a label may contain dots."""

_UNITS: Mapping[Unit, Callable[..., int]] = {
    Unit.BYTES: units.parse_bytes,
    Unit.MILLIS: units.parse_millis,
    Unit.MILLI: units.parse_milli,
}
_INVALID = object()
"""Placeholder for a value whose error has been recorded."""


def load_value(path: Path, model: type[T]) -> T:
    """Read a file into a model class. Raises NOT_FOUND, or CallerError with all errors."""
    root = parse(read_bytes(path), str(path))
    with located_errors(root, str(path)):
        return convert(model, root)


def convert(model: type[T], root: YamlNode) -> T:
    """Convert a document. Raises one CallerError with all errors."""
    violations = Violations()
    value = Converter(violations).value(model, root, "")
    violations.raise_if_any()
    assert isinstance(value, model), "a conversion without errors returns the model"
    return value


def fields_of(node: YamlNode | None) -> dict[str, YamlNode]:
    """Return the fields of a mapping, or none for any other node."""
    return node.value if node is not None and isinstance(node.value, dict) else {}


def long_accelerators(node: YamlNode) -> YamlNode:
    """Expand the short forms `MODEL[,MODEL...][:COUNT]` and `COUNT`. Other nodes are unchanged."""
    if node.value is None or isinstance(node.value, dict | list | bool):
        return node
    models, colon, count = str(node.value).partition(":")
    if re.fullmatch(r"[0-9]{1,2}(, ?[0-9]{1,2})+", models):
        remedy = f"For that many devices, write {models.count(',') + 1}. The node chooses which."
        raise invalid("accelerators", f"{models} looks like device numbers", remedy=remedy)
    if not colon:
        models, count = ("", models) if re.fullmatch(r"[-+.0-9]*", models) else (models, "1")
    count = count.strip()
    number: Scalar = int(count) if re.fullmatch(r"-?[0-9]{1,18}", count) else count or None
    amount = {
        "fraction" if re.fullmatch(r"0\.[0-9]+", count) else "count": YamlNode(number, node.line)
    }
    names = [YamlNode(name.strip(), node.line) for name in models.split(",") if models]
    return YamlNode({**amount, "model": YamlNode(names, node.line)}, node.line)


def as_text(node: YamlNode) -> YamlNode:
    """Turn a number, a boolean or a spelled-out null into the text that the user wrote."""
    if node.typed and not isinstance(node.value, str | list | dict):
        return YamlNode(node.typed, node.line)
    if isinstance(node.value, Decimal):
        return YamlNode(f"{node.value:f}", node.line)
    return YamlNode(describe(node), node.line) if isinstance(node.value, int) else node


# --- lines ---------------------------------------------------------------------------------------


@contextmanager
def located_errors(root: YamlNode, source: str) -> Iterator[None]:
    """Add the file and the line to each invalid field. A missing one gets its parent's line."""
    try:
        yield
    except CallerError as exc:
        if not exc.fields:
            raise
        raise _with_line_numbers(exc, root, source) from None


def _with_line_numbers(exc: CallerError, root: YamlNode, source: str) -> CallerError:
    messages = []
    located = []
    lines = []
    for violation in exc.fields:
        node = _node_at(root, violation.field)
        key = violation.field.rpartition(".")[2]
        typed = "" if violation.field == "name" else node.typed or ""  # It has few ASCII marks too.
        text = with_lookalike_hint(violation.description, key, typed)
        place = f"{source}:{node.line}" if node.line else source
        messages.append(f"{place}: {violation.field}: {text}")
        located.append(
            FieldViolation(violation.field, f"line {node.line}: {text}" if node.line else text)
        )
        lines.append(node.line)
    more = f"; and {len(messages) - 5} more." if len(messages) > 5 else "."
    return CallerError(
        exc.reason,
        "; ".join(messages[:5]) + more,
        remedy=exc.remedy,
        fields=located,
        metadata={"line": str(lines[0])},
    )


def _node_at(root: YamlNode, path: str) -> YamlNode:
    node = root
    for name, index in PATH_STEP.findall(path):
        inner: YamlNode | None = None
        if name and isinstance(node.value, dict):
            inner = node.value.get(name)
        elif index and isinstance(node.value, list) and int(index) < len(node.value):
            inner = node.value[int(index)]
        if inner is None:
            break
        node = inner
    return node


# --- values --------------------------------------------------------------------------------------


@cache
def hints_of(model: type[Any]) -> Mapping[str, Any]:
    """Return the type of each field, with its unit."""
    return get_type_hints(model, include_extras=True)


class Converter:
    """Converts nodes to values of the hinted types and records the violations."""

    def __init__(self, violations: Violations) -> None:
        self._violations = violations

    def value(self, hint: Any, node: YamlNode, path: str) -> Any:  # noqa: ANN401 - the hinted type
        """Convert one node. The hint `YamlNode` keeps it, for a field with several forms."""
        origin = get_origin(hint)
        if origin in (Union, types.UnionType):
            if node.value is None:
                return None
            return self.value(get_args(hint)[0], node, path)
        if node.value is None:
            why = "; a # starts a comment unless it is in quotes" if hint is str else ""
            return self._reject(path, f"has no value: set one or remove the field{why}")
        if hint is YamlNode:
            return node
        if origin is Annotated:
            return self._unit(get_args(hint)[1], node, path)
        if origin is tuple:
            return self._tuple(get_args(hint)[0], node, path)
        if origin is Mapping:
            return self._mapping(get_args(hint)[1], node, path)
        if hint is money.Money and not isinstance(node.value, dict):
            return self._money(node, path)
        if is_value(hint):
            long_form = long_accelerators(node) if hint is Accelerators else node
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
        parse_unit = _UNITS[unit]
        if path == "tolerance.deadline":  # In Slurm, a deadline of 18:00:00 is a time of day.
            parse_unit = units.parse_delay
        elif path.endswith("].size"):  # of a file
            parse_unit = units.parse_byte_count
        try:
            number = parse_unit(raw, path)
        except CallerError as exc:
            self._violations.add(path, exc.fields[0].description, remedy=exc.remedy)
            return _INVALID
        if not number and path.endswith(("resources.cpu", "resources.memory", "resources.disk")):
            return self._reject(path, "must be above 0: remove the field to get the default")
        return number

    def _money(self, node: YamlNode, path: str) -> object:
        try:
            return money.parse_money(describe(node), path)
        except CallerError as exc:
            return self._reject(path, exc.fields[0].description)

    def _tuple(self, item: Any, node: YamlNode, path: str) -> object:  # noqa: ANN401 - a type hint
        if not isinstance(node.value, list):
            if path.endswith("run.command"):
                return self._reject(path, "must be a list: [python, train.py]; or set shell: true")
            if path in ("data", "model_weights"):
                return self._reject(path, 'must be a list, such as [{name: x, uri: "file:PATH"}]')
            return self._reject(path, f"must be a list: [{describe(node)}]")
        nodes = node.value
        if path.endswith((".command", ".entrypoint")):  # `null` and `~` are arguments too.
            nodes = [as_text(inner) if inner.typed else inner for inner in nodes]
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
        hints = hints_of(model)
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
        known = [each for each in hints_of(model) if (model, each) not in REMOVED_FIELDS]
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
        matches = difflib.get_close_matches(describe(node).lower(), values, n=1)
        hint = f"did you mean {matches[0]}?" if matches else f"valid values are {', '.join(values)}"
        return self._reject(path, f"{describe(node)} is not allowed; {hint}")

    def _scalar(self, hint: type[Any], node: YamlNode, path: str) -> object:
        if type(node.value) is hint:
            return node.value
        if hint is str:
            if isinstance(node.value, list | dict):
                return self._reject(path, "must be a string: write it in quotes")
            return node.typed or str(node.value)
        expected = {bool: "true or false", int: "an integer"}[hint]
        text = describe(node)
        if isinstance(node.value, str) and type(bare_scalar(node.value).value) is hint:
            return self._reject(path, f"{text!r} is a text, not {expected}: remove its quotes")
        return self._reject(path, f"{text} is not {expected}{units.number_hint(text)}")


def describe(node: YamlNode) -> str:
    """Return a node as an error message quotes it."""
    if isinstance(node.value, list):
        return "a list"
    if isinstance(node.value, dict):
        return "a mapping"
    if isinstance(node.value, bool):
        return str(node.value).lower()
    return str(node.value)[:80]
