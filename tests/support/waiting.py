"""Helpers that poll for a condition with a timeout. Tests use them instead of sleeping.

A fixed sleep wastes time on a fast machine and fails on a slow one.
"""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar, overload

T = TypeVar("T")

POLL_INTERVAL_S = 0.01
MAX_POLL_INTERVAL_S = 0.1
WAIT_TIMEOUT_S = 60.0
"""Default timeout. It only protects against hangs and is not a performance requirement.

A test that asserts a duration passes its own timeout and is marked `alone`.
"""


class WaitTimeoutError(AssertionError):
    """The condition did not become true before the timeout."""

    def __init__(self, what: str, within_s: float, last: object) -> None:
        super().__init__(f"{what} did not happen within {within_s} s; last seen: {last!r}")


def _pause_s(every_s: float | None, started: float) -> float:
    """Poll less often in a long wait, because a condition often makes a call to a server.

    An interval that the test has chosen stays as it is, so that it can observe a brief state.
    """
    if every_s is not None:
        return every_s
    waited_s = time.perf_counter() - started
    return max(POLL_INTERVAL_S, min(waited_s / 5, MAX_POLL_INTERVAL_S))


@overload
async def eventually(
    condition: Callable[[], Awaitable[T]],
    within_s: float = ...,
    every_s: float = ...,
    *,
    what: str = ...,
) -> T: ...
@overload
async def eventually(
    condition: Callable[[], T], within_s: float = ..., every_s: float = ..., *, what: str = ...
) -> T: ...
async def eventually(
    condition: Callable[[], object],
    within_s: float = WAIT_TIMEOUT_S,
    every_s: float | None = None,
    *,
    what: str = "the condition",
) -> object:
    """Poll `condition` until it returns a true value, and return that value.

    `condition` may be a coroutine function. An `AssertionError` counts as false, so a condition can
    consist of assertions followed by `return True`.

    Raises:
        WaitTimeoutError: `within_s` seconds have passed.
    """
    started = time.perf_counter()
    deadline = started + within_s
    while True:
        try:
            result = condition()
            value = await result if inspect.isawaitable(result) else result
        except AssertionError as error:
            last: object = error
        else:
            if value:
                return value
            last = value
        if time.perf_counter() >= deadline:
            raise WaitTimeoutError(what, within_s, last)
        await asyncio.sleep(_pause_s(every_s, started))


def eventually_sync(
    condition: Callable[[], T],
    within_s: float = WAIT_TIMEOUT_S,
    every_s: float | None = None,
    *,
    what: str = "the condition",
) -> T:
    """Blocking version of `eventually`."""
    started = time.perf_counter()
    deadline = started + within_s
    while True:
        try:
            value = condition()
        except AssertionError as error:
            last: object = error
        else:
            if value:
                return value
            last = value
        if time.perf_counter() >= deadline:
            raise WaitTimeoutError(what, within_s, last)
        time.sleep(_pause_s(every_s, started))


async def consistently(
    condition: Callable[[], object],
    for_s: float,
    every_s: float = POLL_INTERVAL_S,
    *,
    what: str = "the condition",
) -> None:
    """Assert that `condition` stays true for `for_s` seconds."""
    stop_at = time.perf_counter() + for_s
    while time.perf_counter() < stop_at:
        assert condition(), f"{what} stopped being true"
        await asyncio.sleep(every_s)


async def let_pass(duration_s: float, why: str) -> None:
    """Sleep because the duration is itself the fault, such as a pause. `why` describes it.

    Use `eventually` to wait for an outcome.
    """
    assert why, "describe which fault takes this time"
    await asyncio.sleep(duration_s)
