"""Move the chunks of large files (`intertie.model.chunks`) between a run's directory and a store.

Several chunks are in flight at once, and each is in memory from its only read to its only write.
"""

import asyncio
import hashlib
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from edge_agent.run_files.blobs import MESSAGE_BYTES, UploadSource
from intertie.base.background import in_order
from intertie.model.chunks import chunk_ranges
from intertie.model.spec import FileRef
from intertie.tree.reader import RefusedError, TreeReader

WINDOW = 6
"""Chunks in flight for one run. It bounds the memory of a transfer."""
SendChunk = Callable[[UploadSource], Awaitable[None]]
"""Stores a chunk, unless the receiver has it."""


@dataclass(frozen=True, slots=True)
class _LoadedChunk:
    """A chunk in memory, in pieces of one message each, so that sending it copies nothing."""

    sha256: str
    size: int
    pieces: Sequence[bytes]

    def read(self, offset: int, limit: int) -> bytes:
        number, start = divmod(offset, MESSAGE_BYTES)
        return self.pieces[number][start : start + limit] if offset < self.size else b""


class ChunkReader:
    """Reads and hashes the large files of a tree, and passes each chunk to `send`.

    `cpu_s` is the CPU time that reading and hashing have taken.
    """

    def __init__(self, tree: TreeReader, send: SendChunk | None) -> None:
        self._tree = tree
        self._send = send
        self.cpu_s = 0.0

    async def digests(
        self,
        entry: FileRef,
        *,
        may_grow: bool = False,
        on_data: Callable[[bytes], None] | None = None,
    ) -> tuple[str, ...]:
        """Return the digests of a file's chunks.

        Args:
            entry: A file of the tree.
            may_grow: Whether the file is a log, of which any beginning is valid.
            on_data: Receives the whole content in order, in a worker thread.

        Raises:
            RefusedError: The file has changed since its scan.
            OSError: It cannot be read.
            IntertieError: An error of `send`.
        """
        digests = []
        moves = (
            self._move(entry, offset, size, may_grow) for offset, size in chunk_ranges(entry.size)
        )
        async with aclosing(in_order(moves, WINDOW)) as chunks:
            async for chunk in chunks:
                digests.append(chunk.sha256)
                if on_data is not None:
                    await asyncio.to_thread(list, map(on_data, chunk.pieces))
        return tuple(digests)

    async def _move(self, entry: FileRef, offset: int, size: int, may_grow: bool) -> _LoadedChunk:
        chunk, cpu_s = await asyncio.to_thread(self._load, entry, offset, size, may_grow)
        self.cpu_s += cpu_s
        if self._send is not None:
            await self._send(chunk)
        return chunk

    def _load(
        self, entry: FileRef, offset: int, size: int, may_grow: bool
    ) -> tuple[_LoadedChunk, float]:
        started_s = time.thread_time()
        digest, pieces = hashlib.sha256(), []
        ranges = ((entry, at, MESSAGE_BYTES) for at in range(offset, offset + size, MESSAGE_BYTES))
        for piece in self._tree.read_ranges(ranges):
            digest.update(piece)
            pieces.append(piece)
        # Stop early, because the chunks of a file that is being rewritten only fill the store.
        if sum(map(len, pieces)) != size or not (may_grow or self._tree.is_unchanged(entry)):
            raise RefusedError(f"{entry.path!r} changed while it was read")
        return _LoadedChunk(digest.hexdigest(), size, pieces), time.thread_time() - started_s
