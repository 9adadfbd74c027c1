"""Compatibility of messages with the peers and clients of 0.5.

0.5 refuses a whole message that has an unknown enum value, but ignores unknown fields. So
`conditions` has only the kinds that it knows. If there are others, `all_conditions` has the list.
"""

from typing import Any

from intertie.wire.generate import Read, Write

_FIRST_NEWER_KIND = 30


def split_conditions(message: Any) -> None:  # noqa: ANN401 - any message with both fields
    """Make the conditions of a message readable for 0.5."""
    if any(each.kind >= _FIRST_NEWER_KIND for each in message.conditions):
        message.all_conditions.extend(message.conditions)
        del message.conditions[:]
        older = (each for each in message.all_conditions if each.kind < _FIRST_NEWER_KIND)
        message.conditions.extend(older)


def with_all_conditions(read: Read) -> Read:
    """Extend the reader of a message that has both fields."""

    def read_all(message: Any) -> Any:  # noqa: ANN401 - as `Read`
        if not message.all_conditions:
            return read(message)
        joined = type(message)()
        joined.CopyFrom(message)
        del joined.conditions[:]
        joined.conditions.extend(message.all_conditions)
        return read(joined)

    return read_all


def with_split_conditions(write: Write) -> Write:
    """Extend the writer of a message that has both fields."""

    def write_split(value: object, message: Any) -> None:  # noqa: ANN401 - as `Write`
        write(value, message)
        split_conditions(message)

    return write_split
