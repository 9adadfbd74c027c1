"""Report the progress of a region's fetch to the nodes that wait for it.

One large tree can take hours. A node shows the progress, and gives up only if there is none.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable

from intertie.base.background import cancel_and_wait


async def progress_of(
    work: Awaitable[object], count: Callable[[], int], interval_s: float = 1.0
) -> AsyncGenerator[int]:
    """Run `work`, and periodically yield `count` if it has grown.

    The error of `work` is raised after its last count. Closing the generator cancels the work.
    """
    reported = 0
    task = asyncio.ensure_future(work)
    try:
        while not task.done():
            await asyncio.wait([task], timeout=interval_s)
            if count() > reported:
                reported = count()
                yield reported
        task.result()
    finally:
        if not task.done():
            await cancel_and_wait(task)
        elif not task.cancelled():
            task.exception()  # Otherwise asyncio logs it if the caller has left.
