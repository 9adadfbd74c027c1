"""Convert between value classes and protobuf messages, based only on their declarations.

`mapper(Model, PbMessage)` compiles the converters once per pair. An invalid message raises
INVALID_FIELD with the model's field path, such as `resources.cpu` or `run.files[2].size`.
"""

from collections.abc import Sequence
from typing import Any, Generic, TypeVar, cast

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

from intertie.errors import IntertieError, invalid
from intertie.wire.compatibility import with_all_conditions
from intertie.wire.generate import Read, Write, generate
from intertie.wire.matching import Match, Override, match_fields
from intertie.wire.scalars import FieldError

M = TypeVar("M")
P = TypeVar("P", bound=Message)


class Mapper(Generic[M, P]):
    """Converts between values of one class and messages of one type."""

    __slots__ = ("_message", "_read", "_write", "model")

    def __init__(self, model: type[M], message: type[P], read: Read, write: Write) -> None:
        self.model = model
        self._message = message
        self._read = read
        self._write = write

    def to_pb(self, value: M) -> P:
        """Convert a value to a message. Raises INVALID_FIELD if a field is out of range."""
        message = self._message()
        self.fill(value, message)
        return message

    def fill(self, value: M, message: P) -> None:
        """Write a value into an existing empty message, such as a nested one."""
        try:
            self._write(value, message)
        except FieldError as exc:
            raise _invalid(exc) from None

    def from_pb(self, message: P, field: str = "") -> M:
        """Convert a message to a value. Raises INVALID_FIELD, with `field` as the path prefix."""
        try:
            value: M = self._read(message)
        except FieldError as exc:
            raise _invalid(exc.under(field) if field else exc) from None
        return value


_CONVERTERS: dict[tuple[type[Any], str], tuple[Read, Write]] = {}


def mapper(model: type[M], message: type[P], overrides: Sequence[Override] = ()) -> Mapper[M, P]:
    """Return the mapper for a class and a message. Asserts that their fields match."""
    read, write = _converters(model, cast(Descriptor, message.DESCRIPTOR), overrides)
    return Mapper(model, message, read, write)


def _converters(
    model: type[Any], message: Descriptor, overrides: Sequence[Override] = ()
) -> tuple[Read, Write]:
    key = (model, message.full_name)
    if key not in _CONVERTERS:
        matches = match_fields(model, message, overrides)
        _CONVERTERS[key] = generate(model, matches, overrides, _inner)
        if "all_conditions" in message.fields_by_name:
            _CONVERTERS[key] = with_all_conditions(*_CONVERTERS[key])
    return _CONVERTERS[key]


def _inner(match: Match) -> tuple[Read, Write]:
    assert match.inner is not None, match.name
    assert match.descriptor.message_type is not None, match.name
    return _converters(match.inner, match.descriptor.message_type)


def _invalid(exc: FieldError) -> IntertieError:
    return invalid(exc.path or "message", exc.text)
