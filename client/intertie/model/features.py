"""Which features a spec uses, and which ones this version declares to its peers (ADR 71).

Each peer says which fields and values it understands, and work goes only to a peer that has all
that it uses. A feature is the path of a field (`run.shell`) or an enum value (`objective=cost`).
The set is derived from `TaskSpec`, so a new field or value needs no code here.

All peers have the features of 0.6.1 (`base_features`). Those are never listed, so a peer that
declares nothing has exactly them.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from enum import Enum
from functools import cache, partial
from typing import Any, get_args

from intertie.base.values import fallback, fields, is_value
from intertie.model.base_features import base_features
from intertie.model.spec import TaskSpec

UsesFeature = Callable[[TaskSpec], bool]

PARTNER_RUNS = "partner_runs"
"""An agent has a lease for each federation. No spec uses it: the region requires it (ADR 74)."""
PINS = "pins"
"""An agent accepts `StartRun.pins`. No spec uses it (ADR 17)."""
OWNER_RESOURCES = "owner_resources"
"""An agent accepts `StartRun.at_home` and `StartRun.asks_for_nvlink`. No spec uses it."""


def _shares_directories(spec: TaskSpec) -> bool:
    gangs = (spec.gang, *(variant.gang for variant in spec.run.variants))
    return any(gang is not None and gang.nodes > 1 and gang.shared != () for gang in gangs)


NAMED_FEATURES: Mapping[str, UsesFeature] = {
    PARTNER_RUNS: lambda _: False,
    OWNER_RESOURCES: lambda _: False,
    PINS: lambda _: False,
    "shared_locks": _shares_directories,
}
"""Changes that the type does not show, such as a new meaning of an old field.

Each has a name, and a function that returns whether a spec depends on it.
"""

MAX_FEATURES = 256
MAX_FEATURE_CHARS = 128
_PAYLOAD_FEATURES = "payload.features"


@cache
def declared_features() -> tuple[str, ...]:
    """Return the features that this version has beyond those of 0.6.1, in order."""
    return tuple(_features())


def used_features(spec: TaskSpec) -> tuple[str, ...]:
    """Return the features beyond those of 0.6.1 that a peer needs for a spec, in order.

    A field that has its default is not used, because it is not sent. All variants count, because
    a peer reads the whole spec.
    """
    used = [name for name, is_used in _features().items() if is_used(spec)]
    if spec.payload is not None and spec.payload.features:
        return tuple(sorted({*used, *spec.payload.features} - {_PAYLOAD_FEATURES}))
    return tuple(used)


def missing_features(used: Iterable[str], declared: Collection[str]) -> tuple[str, ...]:
    """Return the used features that a peer has not declared."""
    return tuple(name for name in used if name not in declared)


def common_features(declared: Collection[str]) -> tuple[str, ...]:
    """Return the features that both this version and a peer have."""
    return tuple(name for name in declared_features() if name in declared)


def are_features_valid(names: Collection[str]) -> bool:
    """Return whether a list from a peer is within the limits."""
    if len(names) > MAX_FEATURES:
        return False
    return all(len(name) <= MAX_FEATURE_CHARS and name.isprintable() for name in names)


def format_features(names: Iterable[str]) -> str:
    """Format features as a task file has them, such as `objective: cost`."""
    return ", ".join(f"`{name.replace('=', ': ')}`" for name in names)


@cache
def _features() -> Mapping[str, UsesFeature]:
    found = dict(_new_parts(TaskSpec, ())) | dict(NAMED_FEATURES)
    return dict(sorted(found.items()))


def _new_parts(cls: type[Any], parent: tuple[str, ...]) -> Iterator[tuple[str, UsesFeature]]:
    """Yield the fields and enum values at any depth of a class that 0.6.1 lacks."""
    for field in fields(cls):
        path = (*parent, field.name)
        name = ".".join(path)
        if (cls.__name__, field.name) not in base_features():
            yield name, partial(_is_set, path, fallback(field))
        for inner in _classes_in(field.type):
            if is_value(inner):
                yield from _new_parts(inner, path)
            elif issubclass(inner, Enum):
                for member in inner:
                    is_new = (inner.__name__, member.value) not in base_features()
                    if is_new and member != fallback(field):
                        yield f"{name}={member.value}", partial(_has_member, path, member)


def _classes_in(hint: object) -> Iterator[type[Any]]:
    """Yield the classes in a type hint such as `tuple[Gang, ...] | None`."""
    if arguments := get_args(hint):
        for argument in arguments:
            yield from _classes_in(argument)
    elif isinstance(hint, type):
        yield hint


def _is_set(path: tuple[str, ...], default: object, spec: TaskSpec) -> bool:
    if getattr(spec, path[0]) is None:  # Every submission passes here, and most fields are unset.
        return len(path) == 1 and default is not None
    return any(getattr(owner, path[-1]) != default for owner in _values_at(path[:-1], spec))


def _has_member(path: tuple[str, ...], member: Enum, spec: TaskSpec) -> bool:
    if isinstance(value := getattr(spec, path[0]), Enum):
        return value is member
    return member in _values_at(path, spec)


def _values_at(path: tuple[str, ...], spec: TaskSpec) -> list[object]:
    """Return the values at a path. A list or a mapping on the way counts with each entry."""
    values: list[object] = [spec]
    for name in path:
        owners = values
        values = []
        for owner in owners:
            value = getattr(owner, name)
            if isinstance(value, tuple):
                values += value
            elif isinstance(value, dict):
                values += value.values()
            elif value is not None:
                values.append(value)
    return values
