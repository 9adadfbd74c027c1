"""Find where local modules hold the object that a name refers to. No code of the object runs."""

import inspect
import os
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from logging import Logger
from types import ModuleType, NoneType

_NOT_FOLLOWED = (NoneType, int, float, str, bytes, ModuleType, Logger, type(os.environ))
"""These cannot change, or they belong to this process. The environment also has its secrets."""


@dataclass(frozen=True, slots=True)
class AttributePath:
    """A module, one of its variables, or an attribute below that: `config.model.rate`."""

    module: str
    names: tuple[str, ...] = ()

    def below(self, attribute: str) -> "AttributePath":
        """Return the path of an attribute."""
        return AttributePath(self.module, (*self.names, attribute))

    def holds(self, value: object) -> bool:
        """Return whether `value` is here now. A module also stands for its `vars()`."""
        found: object = sys.modules.get(self.module)
        for name in self.names:
            found = _attribute(found, name)
        return found is value or (type(found) is ModuleType and vars(found) is value)


@dataclass(frozen=True, slots=True)
class ModuleObject:
    """An object, and the paths to it. Modules that import it come after the one that defines it.

    Attributes:
        is_exact: False if the name goes on below the object, for example through a property.
    """

    value: object
    paths: list[AttributePath]
    is_exact: bool


class ObjectIndex:
    """Maps an object's `id()` to the module variables that refer to it."""

    def __init__(self, modules: Iterable[ModuleType]) -> None:
        self._paths: dict[int, list[AttributePath]] = {}
        for module in modules:
            self._paths[id(module)] = self._paths[id(vars(module))] = [
                AttributePath(module.__name__)
            ]
            for name, value in list(vars(module).items()):
                if not name.startswith("_") and not issubclass(type(value), _NOT_FOLLOWED):
                    self._paths.setdefault(id(value), []).append(
                        AttributePath(module.__name__, (name,))
                    )

    def find(self, dotted_name: str, variables: Mapping[str, object]) -> ModuleObject | None:
        """Return the object that a name refers to, or None if no indexed module has it."""
        first, *parts = dotted_name.split(".")
        value = variables.get(first)
        paths = self._paths_of(value)
        for part in parts:
            if value is None or (not paths and type(value) is ModuleType):
                return None
            inner = _attribute(value, part)
            if inner is None or not is_plain(inner):
                return ModuleObject(value, paths, is_exact=False) if paths else None
            value = inner
            outer, paths = paths, self._paths_of(value)
            if outer and not paths and not issubclass(type(value), _NOT_FOLLOWED):
                paths = self._paths[id(value)] = [outer[0].below(part)]
        return ModuleObject(value, paths, is_exact=True) if paths else None

    def _paths_of(self, value: object) -> list[AttributePath]:
        """Check each path, because Python reuses the `id()` of an object that was freed."""
        return [path for path in self._paths.get(id(value), ()) if path.holds(value)]


def is_plain(attribute: object) -> bool:
    """Return whether an attribute is data, and no method, property or slot."""
    return not hasattr(type(attribute), "__get__")


def resolve(dotted_name: str, variables: Mapping[str, object]) -> object:
    """Look up a name without running any code, such as a property or a lazy import."""
    first, *parts = dotted_name.split(".")
    found = variables.get(first)
    for part in parts:
        if found is None:
            break
        found = _attribute(found, part)
    return found


def _attribute(owner: object, name: str) -> object:
    if type(owner) is ModuleType:
        return vars(owner).get(name)
    return inspect.getattr_static(owner, name, None)
