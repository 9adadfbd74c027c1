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
class Place:
    """A module, one of its variables, or an attribute below that: `config.model.rate`."""

    module: str
    path: tuple[str, ...] = ()

    def below(self, attribute: str) -> "Place":
        """Return the place of an attribute."""
        return Place(self.module, (*self.path, attribute))

    def holds(self, value: object) -> bool:
        """Return whether `value` is here now. A module also stands for its `vars()`."""
        found: object = sys.modules.get(self.module)
        for name in self.path:
            found = _attribute(found, name)
        return found is value or (type(found) is ModuleType and vars(found) is value)


@dataclass(frozen=True, slots=True)
class HeldObject:
    """An object, and its places. The first is in the module whose import has ended first.

    Attributes:
        is_exact: False if the name goes on below the object, for example through a property.
    """

    value: object
    places: list[Place]
    is_exact: bool


class PlaceIndex:
    """Knows the objects of some modules by identity, so `from config import model` is followed."""

    def __init__(self, modules: Iterable[ModuleType]) -> None:
        self._places: dict[int, list[Place]] = {}
        for module in modules:
            self._places[id(module)] = self._places[id(vars(module))] = [Place(module.__name__)]
            for name, value in list(vars(module).items()):
                if not name.startswith("_") and not issubclass(type(value), _NOT_FOLLOWED):
                    self._places.setdefault(id(value), []).append(Place(module.__name__, (name,)))

    def find(self, dotted_name: str, variables: Mapping[str, object]) -> HeldObject | None:
        """Return None unless the name leads through one of the modules or their objects."""
        first, *parts = dotted_name.split(".")
        value = variables.get(first)
        places = self._places_of(value)
        for part in parts:
            if value is None or (not places and type(value) is ModuleType):
                return None
            inner = _attribute(value, part)
            if inner is None or not is_plain(inner):
                return HeldObject(value, places, is_exact=False) if places else None
            value = inner
            outer, places = places, self._places_of(value)
            if outer and not places and not issubclass(type(value), _NOT_FOLLOWED):
                places = self._places[id(value)] = [outer[0].below(part)]
        return HeldObject(value, places, is_exact=True) if places else None

    def _places_of(self, value: object) -> list[Place]:
        """The index keeps no object alive, so another object may have got the same identity."""
        return [place for place in self._places.get(id(value), ()) if place.holds(value)]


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
