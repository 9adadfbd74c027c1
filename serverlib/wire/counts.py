"""Count the values in a peer's message before it is converted.

An empty list entry takes two bytes on the wire, so 4 MiB can hold two million of them. Converting
those would block an event loop for seconds. Counting stops at the limit.
"""

from collections.abc import Iterator
from functools import cache
from typing import Any

from google.protobuf.message import Message

from intertie.errors import PeerError, Reason

_NESTED = 4
"""A nested message takes about as long to convert as this many more fields."""
MAX_VALUES = 120_000
"""The fields of all list entries in one message. A node's 10,000 outputs have 100,000."""


def check_value_count(envelope: Message) -> None:
    """Raise TOO_LARGE if the lists in a session message hold more than `MAX_VALUES` values."""
    for field, member in envelope.ListFields():
        check_list_sizes(member, field.name)


def check_list_sizes(message: Message, what: str) -> None:
    """Raise TOO_LARGE, naming `what`, if a message's lists hold more than `MAX_VALUES` values."""
    total = 0
    for name, values in _lists(message):
        total += values
        if total > MAX_VALUES:
            raise PeerError(
                Reason.TOO_LARGE,
                f"{what}: `{name}` has too many entries.",
                remedy=f"Send at most {MAX_VALUES} values in one message.",
            )


def _lists(message: Message) -> Iterator[tuple[str, int]]:
    """Yield the name and the number of values of each list, before the lists in its entries."""
    for name, is_list, width, has_lists in _fields_with_lists(message.DESCRIPTOR):
        if not is_list:
            if message.HasField(name):
                yield from _lists(getattr(message, name))
        elif entries := getattr(message, name):
            yield name, len(entries) * width
            for entry in entries if has_lists else ():
                yield from _lists(entry)


@cache
def _fields_with_lists(descriptor: Any) -> tuple[tuple[str, bool, int, bool], ...]:  # noqa: ANN401 - upb's or Python's descriptor
    """Describe the fields that are lists or maps, or that contain some."""
    found = []
    for field in descriptor.fields:
        entry = field.message_type
        has_lists = entry is not None and bool(_fields_with_lists(entry))
        if field.is_repeated or has_lists:
            width = _width(entry) if entry is not None else 1
            found.append((field.name, field.is_repeated, width, has_lists))
    return tuple(found)


def _width(descriptor: Any) -> int:  # noqa: ANN401 - upb's or Python's descriptor
    """Count the fields of a message and of the single messages in it."""
    nested = (f.message_type for f in descriptor.fields if f.message_type and not f.is_repeated)
    return len(descriptor.fields) + sum(_NESTED + _width(each) for each in nested)
