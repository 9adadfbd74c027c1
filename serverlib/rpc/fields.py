"""Count the fields of a large request before it is parsed.

The parser allocates memory for each field and cannot be interrupted. A request of 4 MiB can have
two million empty messages, which take it a third of a second. The format is that of
https://protobuf.dev/programming-guides/encoding/.
"""

from collections.abc import Iterator
from functools import cache
from typing import Any

from intertie.errors import Reason, error, invalid
from serverlib.rpc.slices import Slices

MAX_FIELDS = 150_000
"""Each entry of a list is a field. A spec of 2 MiB with 10,000 files has about 10,000."""
MAX_PEER_FIELDS = 400_000
"""For other callers than projects: a full batch of session messages, and then the largest one."""
_VARINT, _FIXED64, _DELIMITED, _FIXED32 = 0, 1, 2, 5
_MAX_VARINT_BITS = 70
_FIELDS_PER_STEP = 500


async def check_field_count(data: bytes, descriptor: Any, limit: int = MAX_FIELDS) -> None:  # noqa: ANN401 - of a message
    """Raise TOO_LARGE if a serialized message has too many fields, INVALID_FIELD if malformed."""
    if len(data) <= 2 * limit:  # A field has at least two bytes.
        return
    try:
        await Slices().run(_count(data, descriptor, limit))
    except IndexError, ValueError:
        raise invalid("request", "is not a valid message of this method") from None


def _count(data: bytes, descriptor: Any, limit: int) -> Iterator[None]:  # noqa: ANN401 - of a message
    count, pending = 0, [(0, len(data), _messages_with_lists(descriptor))]
    while pending:
        at, end, nested = pending.pop()
        while at < end:
            tag, at = _varint(data, at)
            if (wire_type := tag & 7) == _DELIMITED:
                size, at = _varint(data, at)
                if inner := nested.get(tag >> 3):
                    pending.append((at, at + size, _messages_with_lists(inner)))
                at += size
            elif wire_type == _VARINT:
                _, at = _varint(data, at)
            elif wire_type in (_FIXED64, _FIXED32):
                at += 8 if wire_type == _FIXED64 else 4
            else:
                raise ValueError("groups are not used")
            if (count := count + 1) > limit:
                message = f"request: has more than {limit} fields and list entries."
                raise error(Reason.TOO_LARGE, message, remedy="Split the batch, or shorten lists.")
            if count % _FIELDS_PER_STEP == 0:
                yield
        if at > end:
            raise ValueError("a field is longer than its message")


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the number at an offset, and the offset after it."""
    number = 0
    for shift in range(0, _MAX_VARINT_BITS, 7):
        byte, at = data[at], at + 1
        number |= (byte & 0x7F) << shift
        if not byte & 0x80:
            return number, at
    raise ValueError("a number is too long")


@cache
def _messages_with_lists(descriptor: Any) -> dict[int, Any]:  # noqa: ANN401 - of a message
    """Return the nested messages by field number, except those whose size is fixed when parsed."""
    return {
        field.number: field.message_type
        for field in descriptor.fields
        if field.message_type is not None
        and any(inner.is_repeated or inner.message_type for inner in field.message_type.fields)
    }
