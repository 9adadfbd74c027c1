"""Timeouts that the server applies to unary calls without a deadline, and to idle streams.

gRPC keepalive may miss a frozen peer, because its kernel still acknowledges packets.
Peers send a message at every heartbeat, so an idle stream means that the peer has failed.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager

from intertie.errors import Reason, error

MAX_LAG_S = 0.5
"""A timer that fires later than this shows that messages may be waiting to be read."""


async def with_idle_timeout[M](
    messages: AsyncIterator[M], timeout_s: float, peer: str
) -> AsyncGenerator[M]:
    """Yield the messages, waiting at most `timeout_s` seconds for each.

    Time that the consumer spends between messages does not count.

    Raises:
        IntertieError: DEADLINE_EXCEEDED, naming `peer`.
    """
    watchdog = _Watchdog(timeout_s)
    try:
        while True:
            async with asyncio.timeout(None) as timeout:
                watchdog.arm(timeout)
                message = await anext(messages)
            watchdog.timeout = None
            yield message
    except StopAsyncIteration:
        return
    except TimeoutError:
        text = f"{peer} sent nothing for {timeout_s:g} s."
        raise error(Reason.DEADLINE_EXCEEDED, text, remedy="Reconnect.") from None
    finally:
        watchdog.timer.cancel()


class _Watchdog:
    """Expires a timeout, unless this process was too busy to read.

    Otherwise an overloaded server would close healthy sessions, whose reconnects add to its load.
    """

    def __init__(self, timeout_s: float) -> None:
        self._loop = asyncio.get_running_loop()
        self._timeout_s = timeout_s
        self._armed_at = self._loop.time()
        self.timeout: asyncio.Timeout | None = None
        self._check_in(timeout_s)

    def arm(self, timeout: asyncio.Timeout) -> None:
        """Start counting for `timeout`."""
        self.timeout, self._armed_at = timeout, self._loop.time()

    def _check_in(self, delay_s: float) -> None:
        self.timer = self._loop.call_later(delay_s, self._check, self._loop.time() + delay_s)

    def _check(self, due: float) -> None:
        now = self._loop.time()
        left_s = self._armed_at + self._timeout_s - now
        if self.timeout is None:
            self._check_in(self._timeout_s)
        elif left_s > 0:
            self._check_in(left_s)
        elif now - due > MAX_LAG_S:
            self._check_in(MAX_LAG_S)
        else:
            self.timeout.reschedule(now)


@asynccontextmanager
async def default_deadline(seconds: float) -> AsyncIterator[None]:
    """Cancel the body after `seconds` and raise DEADLINE_EXCEEDED."""
    try:
        async with asyncio.timeout(seconds) as timeout:
            yield
    except TimeoutError as exc:
        if not timeout.expired():
            raise
        raise error(
            Reason.DEADLINE_EXCEEDED,
            f"The call had no deadline and exceeded the server's default of {seconds:g} s.",
            remedy="Set a longer deadline explicitly.",
        ) from exc
