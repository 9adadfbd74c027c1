"""Find what the caller's code changes in local modules, by reading that code.

The caller is the script, the local functions that are making the call, and the local functions and
classes that these call. Any other code may be a module's own set-up, which each worker must do for
itself.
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
from dataclasses import dataclass, replace
from importlib.util import resolve_name
from types import FunctionType, MethodType, ModuleType
from typing import Any

from intertie.functions.bodies import OWN_MODULE, Body, NameCall, NameWrite, body_of, parse_body
from intertie.functions.places import HeldObject, Place, PlaceIndex, is_plain, resolve
from intertie.functions.sources import is_local

_CACHED_FUNCTION = type(functools.cache(len))
_CONTAINERS = (MutableMapping, MutableSequence, MutableSet)


@dataclass(frozen=True, slots=True)
class AssignedVariables:
    """The variables of one module that the caller changes. `model.rate` is an attribute of one.

    Attributes:
        from_outside: As in `config.RATE = 2`, `model.rate = 2` or `SIZES.append(2)`.
        from_inside: By calling a function of the module that has `global RATE`.
        on_demand: By a module's function that tests them first, as a cache does.
        has_unnamed: Whether it also assigns variables that its code does not name.
    """

    from_outside: frozenset[str] = frozenset()
    from_inside: frozenset[str] = frozenset()
    on_demand: frozenset[str] = frozenset()
    has_unnamed: bool = False


_Code = tuple[Body, MutableMapping[str, Any]]
"""A body, and the variables that it sees."""


class CallerAssignments:
    """Collects the assignments over all calls. Several threads may use it."""

    def __init__(self) -> None:
        self._found = defaultdict[str, AssignedVariables](AssignedVariables)
        self._followed: set[object] = set()
        self._loaded = (0, 0)
        self._index = PlaceIndex([])
        self._lock = threading.Lock()

    def read(self) -> defaultdict[str, AssignedVariables]:
        """Return the assignments by the name of their module."""
        script = vars(sys.modules["__main__"])
        # IPython keeps its cells in `_ih`.
        cells = script.get("_ih") or ["".join(linecache.getlines(script.get("__file__") or ""))]
        pending: list[_Code] = [(parse_body(cell, is_function=False), script) for cell in cells]
        for frame, _ in traceback.walk_stack(inspect.currentframe()):
            if body := body_of(frame.f_code, frame.f_globals):
                pending.append((body, ChainMap(frame.f_locals, frame.f_globals)))
        with self._lock:
            # A new module or cell can give a name in an old function its meaning.
            if self._loaded != (len(sys.modules), len(cells)):
                self._loaded = (len(sys.modules), len(cells))
                self._followed.clear()
                self._index = PlaceIndex(_local_modules())
            while pending:
                pending += self._follow(*pending.pop())
        return self._found

    def _follow(self, body: Body, variables: MutableMapping[str, Any]) -> Iterator[_Code]:
        """Record the assignments of some code, and yield the new functions that it calls."""
        if body.imports:
            variables = ChainMap(_imported(body.imports, variables.get("__package__")), variables)
        own = variables.get("__name__", "")
        for name in body.rebound_globals:
            self._add(own, "from_inside", name)
        for owner, name in body.assignments:
            if type(module := resolve(owner, variables)) is ModuleType:
                self._add(module.__name__, "from_outside", name)
        for write in body.writes:
            if write.owner == OWN_MODULE:
                self._add_place(Place(own), on_demand=False)
            elif held := self._index.find(write.owner, variables):
                target = f"{write.owner}.{write.attribute}".removesuffix(".")
                on_demand = own != "__main__" and target in body.tested
                for place in _changed_places(write, held):
                    self._add_place(place, on_demand=on_demand)
        for call in body.calls:
            yield from self._called(call, variables)

    def _called(self, call: NameCall, variables: Mapping[str, Any]) -> Iterator[_Code]:
        """Yield what a call runs, unless it was read before with the same objects of modules."""
        for function in _functions_of(resolve(call.function, variables)):
            code = function.__code__
            if not (body := body_of(code, function.__globals__)):
                continue
            parameters = {}
            for parameter, argument in _arguments(call, function, variables):
                if (held := self._index.find(argument, variables)) and held.is_exact:
                    parameters[parameter] = held.value
            identities = frozenset((name, id(value)) for name, value in parameters.items())
            if (key := (code, id(function.__globals__), identities)) not in self._followed:
                self._followed.add(key)
                local = dict.fromkeys(code.co_varnames) | parameters
                yield body, ChainMap(local, function.__globals__)

    def _add_place(self, place: Place, *, on_demand: bool) -> None:
        if not place.path:
            self._found[place.module] = replace(self._found[place.module], has_unnamed=True)
        elif not any(part.startswith("_") for part in place.path):
            kind = "on_demand" if on_demand else "from_outside"
            self._add(place.module, kind, ".".join(place.path))

    def _add(self, module: str, kind: str, name: str) -> None:
        old = self._found[module]
        if name not in (names := getattr(old, kind)):
            self._found[module] = replace(old, **{kind: names | {name}})


def _local_modules() -> list[ModuleType]:
    return [
        module
        for module in list(sys.modules.values())
        if type(module) is ModuleType
        and module.__name__ != "__main__"
        and is_local(vars(module).get("__file__"))
    ]


def _changed_places(write: NameWrite, held: HeldObject) -> list[Place]:
    """Return the places that a worker must set to repeat a write."""
    kind = type(held.value)
    if write.only_containers and not (held.is_exact and issubclass(kind, _CONTAINERS)):
        return []
    if not held.is_exact and kind is ModuleType:  # The name leads to a function, or to nothing.
        return []
    if write.attribute and held.is_exact:
        return [held.places[0].below(write.attribute)]
    if issubclass(kind, type):  # A pickle has only the name of a class.
        names = [name for name, value in vars(held.value).items() if is_plain(value)]
        return [held.places[0].below(name) for name in names]
    return held.places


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
