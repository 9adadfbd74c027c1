"""Match the fields of a value class with the fields of a protobuf message.

This runs once per pair, when its mapper is built. Every field must have a counterpart of a
compatible type; a mismatch is a bug and fails an assertion. `intertie.wire.generate` turns the
matches into code.
"""

import types
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Union, get_args, get_origin, get_type_hints

from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor
from msgspec.structs import FieldInfo

from intertie.base.values import fallback, fields, is_value
from intertie.model import spec as spec_model
from intertie.model.pool import ResourceRequest


class FieldKind(StrEnum):
    """How one field is converted."""

    SCALAR = "scalar"
    ENUM = "enum"
    MESSAGE = "message"
    DURATION = "duration"
    TIMESTAMP = "timestamp"
    SCALARS = "scalars"
    STRING_LIST = "string_list"
    MESSAGES = "messages"
    MAP = "map"


@dataclass(frozen=True, slots=True)
class Override:
    """A custom conversion between one message field and one or more model fields.

    `read` returns the values of `fields` in order, or raises ValueError with a message for the
    user.
    """

    fields: tuple[str, ...]
    pb: str
    read: Callable[[Any], tuple[Any, ...]]
    write: Callable[[Any], Any]


@dataclass(frozen=True, slots=True)
class Match:
    """A pair of matching fields. `inner` is the nested value class or enum, if any.

    `fallback` is the value of an unset message field, or NODEFAULT if the field is required.
    """

    name: str
    pb: str
    kind: FieldKind
    descriptor: FieldDescriptor
    optional: bool
    fallback: Any
    inner: type[Any] | None = None


_ALIASES: Mapping[str, str] = {
    "delivered_ms": "delivery_time",
    "currency": "currency_code",
    "created_ms": "create_time",
    "updated_ms": "update_time",
    "assigned_ms": "assign_time",
    "started_ms": "start_time",
    "ended_ms": "end_time",
    "committed_ms": "commit_time",
    "scheduled_ms": "scheduled_time",
    "since_ms": "since_time",
    "next_ms": "next_time",
    "at_ms": "event_time",
    "seen_ms": "seen_time",
    "queued_ms": "queue_time",
    "expires_ms": "expire_time",
    "issued_ms": "issue_time",
    "decided_ms": "decide_time",
    "reclaimed_ms": "reclaim_time",
    "returned_ms": "return_time",
    "retry_ms": "retry_time",
    "until_ms": "until_time",
}
"""Protobuf field names that differ from the model's by more than a unit."""

MESSAGE_NAMES: Mapping[str, str] = {
    "When": "VariantCondition",
    "PolicyVersion": "Policy",
    "WhoAmI": "WhoAmIResponse",
    "AuditHead": "LogHead",
    "StoredEvent": "LogEntry",
}
"""Protobuf message names that differ from the class name."""

_DURATION, _TIMESTAMP = "google.protobuf.Duration", "google.protobuf.Timestamp"
_F = FieldDescriptor
_SCALARS: Mapping[type, frozenset[int]] = {
    str: frozenset({_F.TYPE_STRING}),
    bytes: frozenset({_F.TYPE_BYTES}),
    bool: frozenset({_F.TYPE_BOOL}),
    int: frozenset({_F.TYPE_INT32, _F.TYPE_INT64}),
    float: frozenset({_F.TYPE_DOUBLE}),
}


def match_fields(
    model: type[Any], message: Descriptor, overrides: Sequence[Override] = ()
) -> tuple[Match, ...]:
    """Pair the fields of a class with those of a message. Asserts that none is left over."""
    expected = MESSAGE_NAMES.get(model.__name__, model.__name__)
    assert message.name == expected, f"{model.__name__} is paired with {message.full_name}"
    hints = get_type_hints(model)
    taken = {name for override in overrides for name in override.fields}
    matches = tuple(
        _match(model, field, hints[field.name], message)
        for field in fields(model)
        if field.name not in taken
    )
    found = {match.pb for match in matches} | {override.pb for override in overrides}
    # A deprecated field keeps its name and number, and is neither read nor written.
    current = {field.name for field in message.fields if not field.GetOptions().deprecated}
    left = current - found
    assert not left, f"{message.full_name} has {sorted(left)}, but {model.__name__} does not"
    return matches


def unset_is_default(model: type[Any]) -> bool:
    """Return whether a zero value in a message means the model's default.

    This holds for specs, which users write in any language, and for the resource requests derived
    from them. In all other messages, zero means zero.
    """
    return model.__module__ == spec_model.__name__ or model is ResourceRequest


def pb_name(name: str, message: Descriptor) -> str:
    """Return the name of the message field that matches a model field."""
    with_units = (f"{name}_bytes", f"{name}_millis")
    candidates = (name, _ALIASES.get(name, ""), name.removesuffix("_ms"), *with_units)
    for candidate in candidates:
        if candidate in message.fields_by_name:
            return candidate
    raise AssertionError(f"{message.full_name} has none of {candidates}")


def enum_numbers(enum: type[StrEnum], descriptor: EnumDescriptor) -> Mapping[StrEnum, int]:
    """Return each member's protobuf number. Asserts that both enums have the same members."""
    prefix = descriptor.values_by_number[0].name.removesuffix("UNSPECIFIED")
    numbers = {member: descriptor.values_by_name[prefix + member.name].number for member in enum}
    assert len(numbers) + 1 == len(descriptor.values), f"{enum.__name__}, {descriptor.full_name}"
    return numbers


def _match(model: type[Any], field: FieldInfo, hint: object, message: Descriptor) -> Match:
    name = pb_name(field.name, message)
    descriptor = message.fields_by_name[name]
    hint, optional = _without_none(hint)
    kind, inner = _field_kind(hint, descriptor)
    where = f"{model.__name__}.{field.name}"
    if optional and kind is FieldKind.SCALAR:
        assert descriptor.has_presence, f"{where}: `optional` is missing in the message"
    default = fallback(field)
    if kind is FieldKind.SCALAR and unset_is_default(model):
        assert default is not True, f"{where}: a default of true makes false impossible to send"
    return Match(field.name, name, kind, descriptor, optional, default, inner)


def _without_none(hint: object) -> tuple[object, bool]:
    if get_origin(hint) not in (Union, types.UnionType):
        return hint, False
    inner = [part for part in get_args(hint) if part is not type(None)]
    assert len(inner) == 1, f"{hint} is not one type or None"
    return inner[0], True


def _field_kind(hint: object, descriptor: FieldDescriptor) -> tuple[FieldKind, type[Any] | None]:
    origin = get_origin(hint)
    if origin is Mapping:
        assert descriptor.message_type is not None, descriptor.full_name
        entry = descriptor.message_type.fields_by_name
        key, value = get_args(hint)
        enum = key if issubclass(key, StrEnum) else None  # Protobuf has no enums as keys.
        _assert_scalar(str if enum else key, entry["key"])
        _assert_scalar(value, entry["value"])
        return FieldKind.MAP, enum
    if descriptor.message_type is not None and descriptor.message_type.name == "StringList":
        assert hint == tuple[str, ...], descriptor.full_name
        return FieldKind.STRING_LIST, None
    assert descriptor.is_repeated == (origin is tuple), descriptor.full_name
    if origin is tuple:
        item = get_args(hint)[0]
        if is_value(item):
            assert isinstance(item, type), item
            assert descriptor.message_type is not None, descriptor.full_name
            return FieldKind.MESSAGES, item
        _assert_scalar(item, descriptor)
        return FieldKind.SCALARS, None
    if descriptor.message_type is not None:
        return _message_kind(hint, descriptor)
    if descriptor.enum_type is not None:
        assert isinstance(hint, type), descriptor.full_name
        assert issubclass(hint, StrEnum), descriptor.full_name
        return FieldKind.ENUM, hint
    _assert_scalar(hint, descriptor)
    return FieldKind.SCALAR, None


def _message_kind(hint: object, descriptor: FieldDescriptor) -> tuple[FieldKind, type[Any] | None]:
    known = {_DURATION: FieldKind.DURATION, _TIMESTAMP: FieldKind.TIMESTAMP}
    assert descriptor.message_type is not None, descriptor.full_name
    kind = known.get(descriptor.message_type.full_name)
    if kind is not None:
        assert hint is int, descriptor.full_name
        return kind, None
    assert isinstance(hint, type), descriptor.full_name
    assert is_value(hint), descriptor.full_name
    return FieldKind.MESSAGE, hint


def _assert_scalar(hint: object, descriptor: FieldDescriptor) -> None:
    assert isinstance(hint, type), descriptor.full_name
    assert descriptor.type in _SCALARS[hint], f"{descriptor.full_name} is not of type {hint}"
