"""Report the progress of a region's fetch to the nodes that wait for it.

One large file can take hours. A node shows the progress, and gives up only if there is none.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from intertie.base.background import cancel_and_wait


class SharedProgress:
    """Passes the offsets of one fetch to all callers that need the same blob."""

    def __init__(self) -> None:
        self._watchers: dict[str, list[Callable[[int], None]]] = {}

    @asynccontextmanager
    async def watching(self, sha256: str, on_offset: Callable[[int], None]) -> AsyncIterator[None]:
        """Pass the reports for a blob to `on_offset` until the context ends."""
        watchers = self._watchers.setdefault(sha256, [])
        watchers.append(on_offset)
        try:
            yield
        finally:
            watchers.remove(on_offset)
            if not watchers:
                del self._watchers[sha256]

    def report(self, sha256: str, offset: int) -> None:
        """Report how many bytes of a blob have arrived."""
        for on_offset in self._watchers.get(sha256, ()):
            on_offset(offset)


async def progress_of(
    work: Callable[[Callable[[int], None]], Awaitable[object]], interval_s: float = 1.0
) -> AsyncGenerator[int, None]:
    """Run `work`, which reports a count to its argument, and periodically yield a higher count.

    The error of `work` is raised after its last count. Closing the generator cancels the work.
    """
    latest, reported = deque([0], maxlen=1), 0
    task = asyncio.ensure_future(work(latest.append))
    try:
        while not task.done():
            await asyncio.wait([task], timeout=interval_s)
            if latest[0] > reported:
                reported = latest[0]
                yield reported
        task.result()
    finally:
        if not task.done():
            await cancel_and_wait(task)
        elif not task.cancelled():
            task.exception()  # Otherwise asyncio logs it if the caller has left.
