"""What a reader does with the fields and enum values of a newer version (ADR 71).

A server refuses an unknown part of a strict message, because it may be a constraint. It skips one
of a tolerant message. A message without a marker in proto/ has the class of the one around it.

Responses are tolerant. A client shows the known part of a strict message in a response, but never
writes it back (`intertie.base.partial`).
"""

from collections.abc import Mapping
from functools import cache
from typing import Any

from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet

from intertie.api.declared import IS_STRICT, UNKNOWN_VALUES
from intertie.errors import FieldViolation, IntertieError, Reason, error

STATE_ENUMS = frozenset(name for name, rule in UNKNOWN_VALUES.items() if rule == "refuse")
"""Callers wait for these values, or bill by them. Clients refuse an unknown one too."""
DESCRIPTIVE_ENUMS: Mapping[str, str | None] = {
    name: None if rule == "skip" else rule
    for name, rule in UNKNOWN_VALUES.items()
    if rule not in ("refuse", "show")
}
"""The member that an unknown value becomes. Without one, the value is skipped. If its field is
required, the message that it describes, such as a condition, is skipped with it."""


def is_strict(name: str, *, inherited: bool = False) -> bool:
    """Return whether a message is strict, given its name and the class of the one around it."""
    return IS_STRICT.get(name, inherited)


def check_known(message: Message, field: str = "") -> None:
    """Raise UNKNOWN_FIELD if a server must refuse a message, whose path is `field`.

    A `TaskSpec` inside the message is left to `requested_spec`, which first checks its size. So
    one item of a batch can also fail alone.
    """
    if found := _unknown_part(message, _checks(message.DESCRIPTOR, inherited=False)):
        path, problem = found
        raise unknown_error(f"{field}{path}".lstrip(".") or "request", problem)


def is_known(message: Message) -> bool:
    """Return whether `check_known` accepts a message."""
    return _unknown_part(message, _checks(message.DESCRIPTOR, inherited=False)) is None


def is_unknown_kind(envelope: Message) -> bool:
    """Return whether an envelope of a stream has a newer member in its oneof `message`."""
    return (
        "message" in envelope.DESCRIPTOR.oneofs_by_name
        and envelope.WhichOneof("message") is None
        and len(UnknownFieldSet(envelope)) > 0
    )


def unknown_error(field: str, problem: str) -> IntertieError:
    """Return the refusal of a field or value that this version does not know."""
    return error(
        Reason.UNKNOWN_FIELD,
        f"{field}: {problem}, which this version cannot ignore.",
        remedy="Leave it out, or upgrade the side that refused it (docs/operate/upgrade.md).",
        fields=[FieldViolation(field, problem)],
    )


class _Checks:
    """What to check in one type of message. Fields that hold nothing strict are left out."""

    def __init__(self, descriptor: Any, *, strict: bool) -> None:  # noqa: ANN401 - upb's or Python's descriptor
        self.strict = strict
        self.enums: list[tuple[str, bool, frozenset[int]]] = []
        self.messages: list[tuple[str, bool, _Checks]] = []
        for field in descriptor.fields:
            enum, nested = field.enum_type, field.message_type
            if enum is not None and (strict or enum.name not in DESCRIPTIVE_ENUMS):
                self.enums.append((field.name, field.is_repeated, frozenset(enum.values_by_number)))
            # The parser keeps a map entry that has an unknown field as an unknown field of the map.
            if nested is None or nested.GetOptions().map_entry or nested.name == "TaskSpec":
                continue
            inner = _checks(nested, inherited=strict)
            if inner.strict or inner.enums or inner.messages:
                self.messages.append((field.name, field.is_repeated, inner))


@cache
def _checks(descriptor: Any, *, inherited: bool) -> _Checks:  # noqa: ANN401 - upb's or Python's descriptor
    return _Checks(descriptor, strict=is_strict(descriptor.name, inherited=inherited))


def _unknown_part(message: Message, checks: _Checks) -> tuple[str, str] | None:
    """Return the path and the description of the first part to refuse, or None."""
    if checks.strict and (unknown := UnknownFieldSet(message)):
        return "", f"has the unknown field number {unknown[0].field_number}"
    for name, is_list, known in checks.enums:
        value = getattr(message, name)
        for number in value if is_list else (value,):
            if number not in known:
                return f".{name}", f"has the unknown value {number}"
    for name, is_list, inner in checks.messages:
        if is_list:
            for index, entry in enumerate(getattr(message, name)):
                if found := _unknown_part(entry, inner):
                    return f".{name}[{index}]{found[0]}", found[1]
        elif message.HasField(name) and (found := _unknown_part(getattr(message, name), inner)):
            return f".{name}{found[0]}", found[1]
    return None
