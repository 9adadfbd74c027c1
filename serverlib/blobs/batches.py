"""Sign or commit several chunks in one call.

While the link is busy anyway, a request waits briefly for others. The server handles the first
request of a batch as if it were alone, and answers the others only if it can do so at once. Those
without an answer are repeated alone, so that each gets its own wait or error.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from serverlib.blobs.window import TransferWindow

BATCH_CHUNKS = 4
"""Fewer than a transfer has in flight, so that its link stays busy while these wait."""
MAX_SMALL_TREE_BYTES = 1 << 20
MAX_SMALL_TREE_BLOBS = 64
"""The limits of UploadSmallTrees."""
MAX_BATCH_CHUNKS = 16
"""The most further chunks that a server accepts with a request."""
MAX_WAIT_S = 1.0


@dataclass(slots=True)
class _Batch[T]:
    digests: list[str]
    answers: dict[str, T] = field(default_factory=dict)
    has_ended: asyncio.Event = field(default_factory=asyncio.Event)


class RequestBatches[T]:
    """The batches that are still open."""

    def __init__(self) -> None:
        self._open: dict[Hashable, _Batch[T]] = {}

    async def request(
        self,
        window: TransferWindow,
        kind: Hashable,
        sha256: str,
        call: Callable[[Sequence[str]], Awaitable[dict[str, T]]],
    ) -> T | None:
        """Return the answer for a chunk, or None if the server has none. Raises as `call`.

        Args:
            window: That of the chunk's link.
            kind: Requests of the same kind use the same link, and may share a call.
            sha256: The digest of the chunk.
            call: Sends one request for some digests, and returns the answers by digest.
        """
        batch = self._open.get(kind)
        if batch is None:
            batch = _Batch([sha256])
            try:
                await self._fill(window, kind, batch)
                batch.answers = await call(batch.digests)
            finally:
                batch.has_ended.set()
            return batch.answers.get(sha256)
        if sha256 not in batch.digests:  # An upload URL works only once.
            batch.digests.append(sha256)
            if len(batch.digests) == BATCH_CHUNKS:
                del self._open[kind]
                window.changed.set()
            await batch.has_ended.wait()
            if sha256 in batch.answers:
                return batch.answers[sha256]
        return (await call([sha256])).get(sha256)

    async def _fill(self, window: TransferWindow, kind: Hashable, batch: _Batch[T]) -> None:
        self._open[kind] = batch
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(MAX_WAIT_S):
                    while window.is_busy and len(batch.digests) < BATCH_CHUNKS:
                        window.changed.clear()
                        await window.changed.wait()
        finally:
            if self._open.get(kind) is batch:
                del self._open[kind]
