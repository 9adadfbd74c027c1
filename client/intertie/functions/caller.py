"""Find what the caller's code changes in local modules, by reading that code.

A change counts if the script makes it, or a local function that is making the call. In the other
local functions that these call, only assignments to a module's variables and setters count. The
rest may be a cache or a set-up, which each worker must have for itself.
"""

import ast
import functools
import inspect
import linecache
import sys
import threading
import traceback
from collections import ChainMap, defaultdict
from collections.abc import (
    Iterator,
    Mapping,
    MutableMapping,
    MutableSequence,
    MutableSet,
)
from contextlib import suppress
from dataclasses import dataclass
from importlib.util import resolve_name
from types import FunctionType, MethodType, ModuleType
from typing import Any

from intertie.functions.module_objects import (
    ModuleObject,
    ObjectIndex,
    is_plain,
    resolve,
)
from intertie.functions.sources import is_local
from intertie.functions.statements import (
    OWN_MODULE,
    Definition,
    NameCall,
    NameUses,
    NameWrite,
    parse_statements,
    statements_of,
)

_CACHED_FUNCTION = type(functools.cache(len))
_CONTAINERS = (MutableMapping, MutableSequence, MutableSet)


@dataclass(slots=True)
class AssignedVariables:
    """The variables of one module that the caller changes. `model.rate` is an attribute of one.

    Attributes:
        from_outside: As in `config.RATE = 2` or `model.rate = 2`.
        from_inside: By calling a function of the module that has `global RATE`.
        in_place: As in `SIZES.append(2)`.
        has_unnamed: Whether it also assigns variables that its code does not name.
    """

    from_outside: frozenset[str] = frozenset()
    from_inside: frozenset[str] = frozenset()
    in_place: frozenset[str] = frozenset()
    has_unnamed: bool = False


@dataclass(frozen=True, slots=True)
class _Code:
    """Statements, and the variables that they see."""

    statements: NameUses
    variables: MutableMapping[str, Any]
    only_setters: bool = False


class CallerAssignments:
    """Records which variables of local modules the caller assigns. Several threads may use it.

    Args:
        sent_functions: The functions that are pickled for workers. Their assignments count
            only if the caller's code calls them too.
    """

    def __init__(self, sent_functions: set[Definition]) -> None:
        self._sent_functions = sent_functions
        self._found = defaultdict[str, AssignedVariables](AssignedVariables)
        self._followed: set[object] = set()
        self._loaded = (0, 0)
        self._index = ObjectIndex([])
        self._lock = threading.Lock()

    def read(self) -> defaultdict[str, AssignedVariables]:
        """Return the assignments by the name of their module."""
        script = vars(sys.modules["__main__"])
        # IPython keeps its cells in `_ih`.
        cells = script.get("_ih") or ["".join(linecache.getlines(script.get("__file__") or ""))]
        pending = [_Code(parse_statements(cell, is_function=False), script) for cell in cells]
        for frame, _ in traceback.walk_stack(inspect.currentframe()):
            if statements := statements_of(frame.f_code, frame.f_globals):
                pending.append(_Code(statements, ChainMap(frame.f_locals, frame.f_globals)))
        with self._lock:
            # A new module or cell can give a name in an old function its meaning.
            if self._loaded != (len(sys.modules), len(cells)):
                self._loaded = (len(sys.modules), len(cells))
                self._followed.clear()
                self._index = ObjectIndex(_local_modules())
            while pending:
                pending += self._follow(pending.pop())
        return self._found

    def _follow(self, code: _Code) -> Iterator[_Code]:
        """Record the assignments of some code, and yield the new functions that it calls."""
        statements = code.statements
        imported = _imported(statements.imports, code.variables.get("__package__"))
        variables = ChainMap[str, Any](imported, code.variables)
        for alias, name in statements.aliases:
            if variables.get(alias) is None:
                variables[alias] = resolve(name, variables)
        own = self._found[variables.get("__name__", "")]
        own.from_inside |= statements.rebound_globals
        for assignment in statements.assignments:
            module = resolve(assignment.owner, variables)
            if type(module) is ModuleType and self._sent_functions.isdisjoint(assignment.inside):
                self._found[module.__name__].from_outside |= {assignment.attribute}
        for write in statements.writes:
            if write.owner == OWN_MODULE:
                own.has_unnamed = True
            elif target := self._index.find(write.owner, variables):
                self._add_write(write, target, only_setters=code.only_setters)
        for call in statements.calls:
            yield from self._called(call, variables)

    def _called(self, call: NameCall, variables: Mapping[str, Any]) -> Iterator[_Code]:
        """Yield what a call runs, unless it was read before with the same objects of modules."""
        for function in _functions_of(resolve(call.function, variables)):
            code = function.__code__
            if not (statements := statements_of(code, function.__globals__)):
                continue
            parameters = {}
            for parameter, argument in _arguments(call, function, variables):
                if (target := self._index.find(argument, variables)) and target.is_exact:
                    parameters[parameter] = target.value
            identities = frozenset((name, id(value)) for name, value in parameters.items())
            if (key := (code, id(function.__globals__), identities)) not in self._followed:
                self._followed.add(key)
                seen = ChainMap(dict.fromkeys(code.co_varnames) | parameters, function.__globals__)
                yield _Code(statements, seen, only_setters=function.__module__ != "__main__")

    def _add_write(self, write: NameWrite, target: ModuleObject, *, only_setters: bool) -> None:
        is_container = issubclass(type(target.value), _CONTAINERS)
        if write.only_containers and not (target.is_exact and is_container):
            return
        first = target.paths[0]
        if not first.names and target.is_exact and not write.attribute:
            self._found[first.module].has_unnamed = True
        elif write.is_setter or not only_setters:
            attributes = _assigned_attributes(write, target)
            for path in [first.below(name) for name in attributes] or target.paths:
                if path.names and not any(name.startswith("_") for name in path.names):
                    found = self._found[path.module]
                    found.from_outside |= {".".join(path.names)}
                    if not attributes:
                        found.in_place |= {".".join(path.names)}


def _local_modules() -> list[ModuleType]:
    return [
        module
        for module in list(sys.modules.values())
        if type(module) is ModuleType
        and module.__name__ != "__main__"
        and is_local(vars(module).get("__file__"))
    ]


def _assigned_attributes(write: NameWrite, target: ModuleObject) -> list[str]:
    """Return the attributes that a write may have set, or none if the whole object must be sent."""
    if write.attribute and target.is_exact:
        return [write.attribute]
    kind = type(target.value)
    if kind is ModuleType or hasattr(kind, "__setitem__"):
        return []
    return [
        name for name, value in getattr(target.value, "__dict__", {}).items() if is_plain(value)
    ]


def _arguments(
    call: NameCall, function: FunctionType, variables: Mapping[str, Any]
) -> list[tuple[str, str]]:
    """Return the parameters of a call's function, each with the dotted name that it gets."""
    names = function.__code__.co_varnames[: function.__code__.co_argcount]
    receiver = call.function.rpartition(".")[0]
    arguments = call.arguments
    if issubclass(type(resolve(call.function, variables)), type):
        if function.__name__ != "__init__":
            return []
        arguments = ("", *arguments)
    elif receiver and names[:1] in (("self",), ("cls",)):
        arguments = (receiver, *arguments)
    return [*zip(names, arguments, strict=False), *call.keywords]


def _functions_of(target: Any) -> Iterator[FunctionType]:
    """Yield what a call of `target` can run. Whoever creates an object may call its methods."""
    is_class = issubclass(type(target), type)
    members = [m for base in target.__mro__ for m in vars(base).values()] if is_class else [target]
    for member in members:
        if type(member) in (MethodType, classmethod, staticmethod):
            member = member.__func__
        while type(member) in (FunctionType, _CACHED_FUNCTION):
            if type(member) is FunctionType:
                yield member
            member = vars(member).get("__wrapped__")


def _imported(imports: list[ast.Import | ast.ImportFrom], package: str | None) -> dict[str, object]:
    """Return what a function's own imports refer to, among the modules that are loaded."""
    found: dict[str, object] = {}
    for statement in imports:
        for alias in statement.names:
            if isinstance(statement, ast.Import):
                name = alias.name if alias.asname else alias.name.partition(".")[0]
                found[alias.asname or name] = sys.modules.get(name)
                continue
            with suppress(ImportError):  # A relative import outside a package.
                name = resolve_name("." * statement.level + (statement.module or ""), package)
                value = inspect.getattr_static(sys.modules.get(name), alias.name, None)
                found[alias.asname or alias.name] = value
    return found
