"""Helpers for asyncio background tasks."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from typing import Any, ParamSpec, TypeVar

INLINE_BYTES = 16 << 10
"""Up to this size, hashing or decoding takes less time than a change of threads."""

P = ParamSpec("P")
T = TypeVar("T")


async def in_thread_if_large(
    size: int, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs
) -> T:
    """Compute something from `size` bytes in memory, without delaying the event loop for long."""
    if size <= INLINE_BYTES:
        return work(*args, **kwargs)
    return await asyncio.to_thread(work, *args, **kwargs)


async def cancel_and_wait(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel tasks and wait until they have ended. Ignore their errors, and skip None."""
    started = [task for task in tasks if task is not None]
    for task in started:
        task.cancel()
    await asyncio.gather(*started, return_exceptions=True)


async def in_order(awaitables: Iterable[Awaitable[T]], window: int) -> AsyncGenerator[T, None]:
    """Run up to `window` awaitables at once, and yield their results in order.

    Pass a lazy iterable. Closing the generator cancels those that have started.
    """
    started: deque[asyncio.Future[T]] = deque()
    try:
        for awaitable in awaitables:
            started.append(asyncio.ensure_future(awaitable))
            if len(started) >= window:
                yield await started.popleft()
        while started:
            yield await started.popleft()
    finally:
        await cancel_and_wait(*started)


async def in_order_of_stream(
    awaitables: AsyncGenerator[Awaitable[T], None], window: int
) -> AsyncGenerator[T, None]:
    """Like `in_order`, for awaitables that arrive one after another. It closes their stream."""
    started: deque[asyncio.Future[T]] = deque()
    try:
        async for awaitable in awaitables:
            started.append(asyncio.ensure_future(awaitable))
            if len(started) >= window:
                yield await started.popleft()
        while started:
            yield await started.popleft()
    finally:
        await cancel_and_wait(*started)
        await awaitables.aclose()


async def wait_first(*awaitables: Awaitable[object]) -> None:
    """Wait for the first awaitable to finish, raise its error, and cancel the others."""
    tasks = [asyncio.ensure_future(awaitable) for awaitable in awaitables]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    finally:
        await cancel_and_wait(*tasks)


async def wait_all(*awaitables: Awaitable[object]) -> None:
    """Wait for all awaitables. If one fails, cancel the others and raise its error."""
    tasks = [asyncio.ensure_future(awaitable) for awaitable in awaitables]
    try:
        await asyncio.gather(*tasks)
    finally:
        await cancel_and_wait(*tasks)
