"""Print what users can depend on: Python names, commands, options, task-file fields and settings.

Each release records this list in `tests/data/public-names/`. A line is a kind and a name:

    command task list
    field run.command
    option task list --state
    python intertie.model.task:Task.state
    setting regional timing.agent_lease
"""

import ast
import inspect
import pkgutil
import re
import sys
from collections.abc import Iterator, Mapping
from enum import Enum
from functools import cache
from typing import Any, TypeVar, get_args, get_origin, get_type_hints

from typer.main import get_command

import intertie
from intertie.cli.app import COMMANDS, app
from intertie.formats.taskschema import task_schema
from tools.docs.configuration import SERVICES, keys_of

PUBLIC_MODULES = ("intertie.errors", "edge_agent.devices.plugin")
"""Every class and function that these modules define is public."""
CREATED_BY_THE_SDK = ("Connection", "Function", "FunctionCall", "PortForward", "TunnelStream")
"""Users receive these objects from a call, so their constructors are private."""
_ASSIGNED = re.compile(r"\bself\.(\w+)(?::[^=\n]+)? = ")


def public_names() -> set[str]:
    """Return all lines of the list."""
    names = {line for path in python_paths() for line in python_names(path)}
    names.update(_options(get_command(app), "intertie"))
    for name, entry in COMMANDS.items():
        names.update(_commands(entry.load(name), name))
    schema = task_schema()
    names.update(_fields(schema, schema["$defs"], ""))
    for package in SERVICES.values():
        names.update(f"setting {package} {key}" for key in keys_of(package))
    return names


def python_paths() -> set[str]:
    """Return `MODULE:NAME` of the public calls, and of each type that they take or return."""
    found = {getattr(intertie, name): f"intertie:{name}" for name in intertie.__all__}
    for module in PUBLIC_MODULES:
        for name, value in vars(pkgutil.resolve_name(module)).items():
            is_own = callable(value) and value.__module__ == module
            if is_own and not name.startswith("_"):
                found.setdefault(value, f"{module}:{name}")
    waiting = list(found)
    while waiting:
        for hint in _hints(waiting.pop()):
            for each in _own_types(hint):
                if each not in found:
                    found[each] = f"{each.__module__}:{each.__qualname__}"
                    waiting.append(each)
    in_model = {each for each in found if each.__module__.startswith("intertie.model.")}
    return {*found.values(), *(f"{each.__module__}:{each.__name__}" for each in in_model)}


def python_names(path: str) -> Iterator[str]:
    """Yield the lines of a class or function, and of its attributes and parameters."""
    value = pkgutil.resolve_name(path)
    yield f"python {path}"
    yield from _parameters(value, path)
    for name, member in _members(value).items():
        yield f"python {path}.{name}"
        yield from _parameters(member, f"{path}.{name}")


def _is_own(value: object) -> bool:
    """Return whether we wrote it. The protocol's stubs are checked by buf instead."""
    module = f"{getattr(value, '__module__', '')}."
    return module.startswith(("intertie.", "edge_agent.")) and "intertie.api." not in module


def _members(value: object) -> dict[str, object]:
    """Return the public attributes of a class. A field has its type as its value."""
    if not isinstance(value, type):
        return {}
    members: dict[str, object] = {}
    for base in filter(_is_own, reversed(value.__mro__)):
        members |= vars(base)
        if constructor := _function(vars(base).get("__init__")):
            assigned = _ASSIGNED.findall(inspect.getsource(constructor))
            members = dict.fromkeys(assigned) | members
    members |= _type_hints(value)
    if issubclass(value, Enum):
        members |= value.__members__
    return {name: member for name, member in members.items() if not name.startswith("_")}


def _function(value: object) -> Any:  # noqa: ANN401 - a function, or None
    """Return the function behind a class, a property or a method."""
    if isinstance(value, type) and value.__name__ not in CREATED_BY_THE_SDK:
        value = inspect.getattr_static(value, "__init__")
    for wrapper in ("fget", "func", "__func__"):
        value = getattr(value, wrapper, value)
    is_written = inspect.isfunction(value) and not value.__code__.co_filename.startswith("<")
    return value if is_written and _is_own(value) else None


def _parameters(value: object, path: str) -> Iterator[str]:
    is_field = isinstance(value, type) and "." in path.partition(":")[2]
    function = None if is_field else _function(value)
    for parameter in inspect.signature(function).parameters.values() if function else ():
        is_named = parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY)
        if is_named and parameter.name not in ("self", "cls"):
            yield f"python {path}({parameter.name})"


def _type_hints(value: Any) -> dict[str, Any]:  # noqa: ANN401 - a class or function
    """Return the type hints, also those that the module imports only for type checkers."""
    return get_type_hints(value, localns=_checked_imports(value.__module__) or None)


@cache
def _checked_imports(module: str) -> dict[str, object]:
    names = {}
    for block in ast.parse(inspect.getsource(sys.modules[module])).body:
        if isinstance(block, ast.If) and ast.unparse(block.test) == "TYPE_CHECKING":
            for node in block.body:
                if isinstance(node, ast.ImportFrom):
                    for alias in node.names:
                        names[alias.name] = pkgutil.resolve_name(f"{node.module}.{alias.name}")
    return names


def _hints(value: object) -> Iterator[object]:
    """Yield the type hints of a function, or those of a class's constructor and attributes."""
    if isinstance(value, type):
        yield from (hint for name, hint in _type_hints(value).items() if name[0] != "_")
    for each in (value, *_members(value).values()):
        if function := _function(each):
            yield from _type_hints(function).values()


def _own_types(hint: object) -> Iterator[type]:
    origin = get_origin(hint) or hint
    if isinstance(origin, type) and _is_own(origin) and not origin.__name__.startswith("_"):
        yield origin
    if isinstance(hint, TypeVar):
        yield from _own_types(hint.__bound__)
    for argument in hint if isinstance(hint, list) else get_args(hint):
        yield from _own_types(argument)


def _commands(command: Any, path: str) -> Iterator[str]:  # noqa: ANN401 - typer's own copy of click
    yield f"command {path}"
    yield from _options(command, path)
    if hasattr(command, "commands"):
        for name in command.list_commands(None):
            yield from _commands(command.get_command(None, name), f"{path} {name}")


def _options(command: Any, path: str) -> Iterator[str]:  # noqa: ANN401 - typer's own copy of click
    for parameter in command.params:
        if parameter.param_type_name == "option":
            for flag in (*parameter.opts, *parameter.secondary_opts):
                yield f"option {path} {flag}"


def _fields(schema: Mapping[str, Any], classes: Mapping[str, Any], prefix: str) -> Iterator[str]:
    """Yield the fields below a node of the JSON Schema of task files."""
    if "$ref" in schema:
        schema = classes[schema["$ref"].rpartition("/")[2]]
    for name, field in schema.get("properties", {}).items():
        yield f"field {prefix}{name}"
        yield from _fields(field, classes, f"{prefix}{name}.")
    for inner in (*schema.get("anyOf", ()), schema.get("items")):
        if inner:
            yield from _fields(inner, classes, prefix)


if __name__ == "__main__":
    print("\n".join(sorted(public_names())))
