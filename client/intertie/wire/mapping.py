"""Convert between value classes and protobuf messages, based only on their declarations.

`mapper(Model, PbMessage)` compiles each converter once per pair. An invalid message raises
INVALID_FIELD with the model's field path, such as `resources.cpu` or `run.files[2].size`.
"""

import logging
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Generic, TypeVar, cast

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

from intertie.base.partial import upgrade_error
from intertie.errors import IntertieError, Reason, invalid
from intertie.wire.generate import Read, Write, generate_reader, generate_writer
from intertie.wire.matching import Match, Override, match_fields
from intertie.wire.scalars import FieldError, UnknownStateError
from intertie.wire.strictness import is_strict

M = TypeVar("M")
P = TypeVar("P", bound=Message)

_log = logging.getLogger("intertie.files")


@dataclass(eq=False)
class Converters:
    """The reader and the writer of a class. Most go unused, so each is compiled on first use."""

    model: type[Any]
    message: Descriptor
    overrides: Sequence[Override]
    strict: bool

    @cached_property
    def matches(self) -> Sequence[Match]:
        """The pairs of fields."""
        return match_fields(self.model, self.message, self.overrides)

    @cached_property
    def read(self) -> Read:
        """Converts a message to a value."""
        return generate_reader(
            self.model,
            self.matches,
            self.overrides,
            lambda match: self.nested(match).read,
            strict=self.strict,
        )

    @cached_property
    def write(self) -> Write:
        """Writes a value into a message."""
        return generate_writer(
            self.model, self.matches, self.overrides, lambda match: self.nested(match).write
        )

    def nested(self, match: Match) -> "Converters":
        """Return the converters of a field that holds messages."""
        assert match.inner is not None, match.name
        assert match.descriptor.message_type is not None, match.name
        return _converters(match.inner, match.descriptor.message_type, inherited=self.strict)


class Mapper(Generic[M, P]):
    """Converts between values of one class and messages of one type."""

    __slots__ = ("_converters", "_message", "model")

    def __init__(self, model: type[M], message: type[P], converters: Converters) -> None:
        self.model = model
        self._message = message
        self._converters = converters

    def to_pb(self, value: M) -> P:
        """Convert a value to a message. Raises INVALID_FIELD if a field is out of range.

        Raises VERSION_UNSUPPORTED if a part of the value was skipped when it was read.
        """
        message = self._message()
        self.fill(value, message)
        return message

    def fill(self, value: M, message: P) -> None:
        """Write a value into an existing empty message, such as a nested one."""
        try:
            self._converters.write(value, message)
        except FieldError as exc:
            raise _invalid(exc) from None

    def from_pb(self, message: P, field: str = "") -> M:
        """Convert a message to a value. Raises INVALID_FIELD, with `field` as the path prefix.

        Raises VERSION_UNSUPPORTED for an unknown state or outcome.
        """
        try:
            value: M = self._converters.read(message)
        except UnknownStateError as exc:
            name = getattr(message, "name", "") or getattr(message, "task", "")
            subject = f"{self.model.__name__} {name}".strip()
            raise upgrade_error(f"Cannot read {subject}: {exc.path} {exc.text}.") from None
        except FieldError as exc:
            raise _invalid(exc.under(field) if field else exc) from None
        return value

    def readable(self, messages: Iterable[P]) -> list[M]:
        """Convert the entries of a list. Warn about each with an unknown state, and omit it."""
        values = []
        for message in messages:
            try:
                values.append(self.from_pb(message))
            except IntertieError as exc:
                if exc.reason is not Reason.VERSION_UNSUPPORTED:
                    raise
                _log.warning("the list is incomplete. %s", exc)
        return values


_CONVERTERS: dict[tuple[type[Any], str, bool], Converters] = {}


def mapper(model: type[M], message: type[P], overrides: Sequence[Override] = ()) -> Mapper[M, P]:
    """Return the mapper for a class and a message. Its first use asserts that they match."""
    converters = _converters(model, cast(Descriptor, message.DESCRIPTOR), overrides)
    return Mapper(model, message, converters)


def _converters(
    model: type[Any],
    message: Descriptor,
    overrides: Sequence[Override] = (),
    *,
    inherited: bool = False,
) -> Converters:
    strict = is_strict(message.name, inherited=inherited)
    key = (model, message.full_name, strict)
    return _CONVERTERS.setdefault(key, Converters(model, message, overrides, strict))


def _invalid(exc: FieldError) -> IntertieError:
    return invalid(exc.path or "message", exc.text)
