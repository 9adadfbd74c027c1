"""Gives back the room of a blob root: unfinished uploads that stand still, blobs nobody needs.

Which blobs are needed is the service's to say, blob by blob. Must not delete a blob while somebody
holds it (`BlobStore.hold`).
"""

import asyncio
from collections.abc import Awaitable, Callable

from intertie.blobs.store import BlobStore
from intertie.ports import Clock

PAUSE_EVERY = 100
PAUSE_S = 0.05
"""After so many blobs: the store is there for others first."""

LetGo = Callable[[str, int], Awaitable[bool]]
"""Called with a digest and an instant (UTC ms) while the blob is held: whether nobody needs it, nor
has asked for it since. What says yes has made that durable.
"""


class BlobCollector:
    """Sweeps one blob root.

    Args:
        blobs: the root.
        clock: what time it is.
        upload_ms: unfinished uploads that got no byte for so long are given up.
        keep_ms: for how long a blob stays at least after it came.
        let_go: judges blobs.
    """

    def __init__(
        self,
        blobs: BlobStore,
        clock: Clock,
        *,
        upload_ms: int,
        keep_ms: int,
        let_go: LetGo,
    ) -> None:
        self._blobs = blobs
        self._clock = clock
        self._upload_ms = upload_ms
        self._keep_ms = keep_ms
        self._let_go = let_go

    async def sweep(self) -> int:
        """Give up everything that is due; how many uploads and blobs there were."""
        now_ms = self._clock.now().utc_ms
        uploads = await self._blobs.collect_uploads(now_ms - self._upload_ms)
        seen = gone = 0
        async for sha256 in self._blobs.aged(now_ms - self._keep_ms):
            gone += await self._collect(sha256, now_ms - self._keep_ms)
            seen += 1
            if seen % PAUSE_EVERY == 0:
                await asyncio.sleep(PAUSE_S)
        return uploads + gone

    async def _collect(self, sha256: str, before_ms: int) -> bool:
        async with self._blobs.hold(sha256):
            return await self._let_go(sha256, before_ms) and await self._blobs.delete(sha256)
