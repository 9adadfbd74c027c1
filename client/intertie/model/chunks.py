"""How a large file is split into chunks. Each chunk is a blob, and a manifest lists their digests.

Chunks move in parallel, and one that the receiver already has is not sent again.
"""

import hashlib
from collections.abc import Mapping, Sequence

from intertie.base.values import Value

CHUNK_BYTES = 8 << 20
"""The size of every chunk but a file's last. It is part of the stored format."""

ZERO_CHUNK = "2daeb1f36095b44b318410b3f4e8b5d989dcc7bb023d1426c492dab0a3053e74"
"""The digest of a chunk of zeros, such as a hole in a sparse file."""

ChunkLists = Mapping[str, tuple[str, ...]]
"""The digests of the chunks of files, in order, by the digest of the file."""


class Extent(Value, frozen=True, kw_only=True):
    """A blob of `size` bytes. From `offset`, it holds a file or the next chunk of one."""

    sha256: str
    size: int
    offset: int = 0


def chunk_ranges(size: int) -> list[tuple[int, int]]:
    """Return the offset and size of each chunk of a file, in bytes."""
    return [(at, min(CHUNK_BYTES, size - at)) for at in range(0, size, CHUNK_BYTES)]


def digest_of_chunks(chunks: Sequence[str]) -> str:
    """Return the digest of a file of a tree, given the digests of its chunks.

    For one chunk, that is the SHA-256 of the content. For more, that would need a second pass,
    which only one core could do.
    """
    if len(chunks) == 1:
        return chunks[0]
    return hashlib.sha256("\n".join(["chunked file", *chunks]).encode()).hexdigest()


class ChunkedHash:
    """Computes `digest_of_chunks` from a file's content, with the methods of a `hashlib` object."""

    def __init__(self) -> None:
        self._chunks: list[str] = []
        self._current = hashlib.sha256()
        self._filled = 0

    def update(self, data: bytes, /) -> None:
        """Add the next bytes of the file."""
        rest = memoryview(data)
        while part := rest[: CHUNK_BYTES - self._filled]:
            self._current.update(part)
            self._filled += len(part)
            rest = rest[len(part) :]
            if self._filled == CHUNK_BYTES:
                self._chunks.append(self._current.hexdigest())
                self._current = hashlib.sha256()
                self._filled = 0

    def hexdigest(self) -> str:
        """Return the digest of the bytes so far."""
        last = [self._current.hexdigest()] if self._filled or not self._chunks else []
        return digest_of_chunks([*self._chunks, *last])
