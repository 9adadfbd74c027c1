"""How a remote input is kept in a region's blob store (docs/tasks/datasets.md).

Every blob of a cached input begins with the ID of its cache entry. No blob therefore belongs to two
entries, and a node can tell an index of another input.
"""

from collections.abc import Mapping

import msgspec

from intertie.base.values import Value, field
from intertie.errors import invalid

MAX_INDEX_BYTES = 32 << 20
"""Enough for the parts of about 2 TiB in large files."""


class StoredPart(Value, frozen=True, array_like=True):
    """The blob of one part. `size` is in bytes, and includes the entry's ID."""

    sha256: str
    size: int


class InputIndex(Value, frozen=True, kw_only=True):
    """The blobs of a cached input.

    Attributes:
        parts: By a key that nodes derive from the names and versions of the files in the part.
        description: What a node needs to use a pinned version without its origin, or empty.
    """

    parts: Mapping[str, StoredPart] = field(default_factory=dict)
    description: bytes = b""


def encode_input_index(entry_id: str, index: InputIndex) -> bytes:
    """Return the blob of an index."""
    return entry_id.encode() + msgspec.msgpack.encode(index)


def decode_input_index(entry_id: str, blob: bytes) -> InputIndex:
    """Decode the blob of an index. Raises INVALID_FIELD."""
    if not blob.startswith(entry_id.encode()):
        raise invalid("index", "belongs to another input")
    try:
        return msgspec.msgpack.decode(blob[len(entry_id) :], type=InputIndex)
    except (ValueError, RecursionError) as exc:
        raise invalid("index", f"cannot be decoded: {exc}") from None
