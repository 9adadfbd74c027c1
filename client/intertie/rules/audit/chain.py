"""The hash chain of a shard's log. Each link covers the previous link and the entry.

    link(n) = SHA-256(link(n-1) || "shard n len(key) key len(scope) scope " || body)

An entry is stored as MARK, its link and its body. Changing, removing or reordering an entry breaks
its link or the next one. Rewriting all later entries too is detected with the links that other
services have recorded (`entry.AuditHead`). An entry without MARK fails verification.
"""

from hashlib import sha256

MARK = b"\x01"
LINK_BYTES = 32
GENESIS = bytes(LINK_BYTES)
"""The link that precedes the first entry."""

_BODY = len(MARK) + LINK_BYTES


def link(previous: bytes, shard: int, seq: int, key: str, scope: str, body: bytes) -> bytes:
    """Compute an entry's link. `previous` is the link of the preceding entry."""
    position = f"{shard} {seq} {len(key)} {key} {len(scope)} {scope} "
    return sha256(previous + position.encode() + body).digest()


def join_link(link_: bytes, body: bytes) -> bytes:
    """Return the stored form of an entry."""
    return MARK + link_ + body


def split_link(stored: bytes) -> tuple[bytes, bytes]:
    """Split a stored entry into link and body. The link is empty if it was removed."""
    if not stored.startswith(MARK):
        return b"", stored
    return stored[len(MARK) : _BODY], stored[_BODY:]
