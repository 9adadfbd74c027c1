"""Apply `--set PATH=VALUE`, and the options and form fields that stand for it, to a task.

A text field takes the value as it was typed. For any other field, a value that starts with a
bracket, a brace or a quote is YAML.
"""

import types
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Union, get_args, get_origin

from intertie.base.values import is_value
from intertie.errors import invalid
from intertie.formats.converter import PATH_STEP, hints_of, long_accelerators
from intertie.formats.short_forms import expand_build, expand_python
from intertie.formats.strictyaml import YamlNode, bare_scalar, parse
from intertie.model.spec import TaskSpec

_Steps = Sequence[tuple[str, str]]
"""Each step of a path has a name or an index."""


def with_changes(root: YamlNode, changes: Mapping[str, str]) -> YamlNode:
    """Return the task with each value set at its path, creating missing parents."""
    for path, text in changes.items():
        root = _put(root, _steps(path), override_node(path, text), path)
    return root


def override_node(path: str, text: str) -> YamlNode:
    """Return the value that `text` gives to a field of a task."""
    if not text or _is_text_field(_steps(path)):
        return YamlNode(text, 0, text)
    if text.lstrip().startswith(("[", "{", '"', "'")):
        return parse(text.encode(errors="surrogateescape"), f"--set {path}")
    return bare_scalar(text.strip())


def _steps(path: str) -> _Steps:
    steps = PATH_STEP.findall(path)
    field_path = "".join(f".{name}" if name else f"[{index}]" for name, index in steps)
    if not steps or field_path.removeprefix(".") != path:
        raise invalid(path, "is not a valid field path", remedy="Use a path such as resources.cpu.")
    return steps


def _is_text_field(steps: _Steps) -> bool:
    hint: Any = TaskSpec
    for name, _ in steps:
        if get_origin(hint) is Mapping:
            hint = get_args(hint)[1]
        elif get_origin(hint) is tuple and not name:
            hint = get_args(hint)[0]
        elif is_value(hint) and name in hints_of(hint):
            hint = hints_of(hint)[name]
        else:
            return False
        if get_origin(hint) in (Union, types.UnionType):
            hint = get_args(hint)[0]
    return hint is str


def _put(node: YamlNode, steps: _Steps, value: YamlNode, path: str) -> YamlNode:
    if not steps:
        return replace(value, line=node.line)
    (name, index), rest = steps[0], steps[1:]
    inside = {} if node.value is None else node.value
    if name and isinstance(inside, dict):
        if name == "python" and rest:
            expand_python(node)
        if name == "build" and rest:
            expand_build(node)
        below = inside.get(name, YamlNode(None, node.line))
        if name == "accelerators" and rest:
            below = long_accelerators(below)
        return YamlNode({**inside, name: _put(below, rest, value, path)}, node.line)
    if index and isinstance(inside, list) and int(index) < len(inside):
        at = int(index)
        below = _put(inside[at], rest, value, path)
        return YamlNode([*inside[:at], below, *inside[at + 1 :]], node.line)
    raise invalid(path, "this path does not exist in the task")
