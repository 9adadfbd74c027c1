"""The time limit of a run's staging."""

import asyncio
from collections.abc import Awaitable, Callable

from intertie.base.background import cancel_and_wait
from intertie.errors import Reason, error
from intertie.model.units import format_millis

_MAX_STEP_MS = 10_000


async def with_time_limit[T](
    work: Awaitable[T],
    limit_ms: int,
    is_attached: Callable[[], bool],
    progress: Callable[[], object],
) -> T:
    """Await `work`, and cancel it when `progress` has not changed for `limit_ms`.

    The time counts only while the node is attached to its region, because an accepted run waits
    for its files and secrets for as long as the region is unreachable.

    Raises:
        IntertieError: TOO_LARGE at the limit, or the error of `work`.
    """
    task, left_ms = asyncio.ensure_future(work), limit_ms
    try:
        while left_ms > 0:
            step_ms = min(left_ms, _MAX_STEP_MS)
            before = progress()
            is_done, _ = await asyncio.wait([task], timeout=step_ms / 1000)
            if is_done:
                return task.result()
            if progress() != before:
                left_ms = limit_ms
            elif is_attached():
                left_ms -= step_ms
    finally:
        if not task.done():
            await cancel_and_wait(task)
    raise error(
        Reason.TOO_LARGE,
        f"Staging made no progress for {format_millis(limit_ms)}.",
        remedy="Check the source, or ask the operator to raise timing.staging.",
    )
