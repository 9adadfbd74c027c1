"""Timeouts that the server applies to unary calls without a deadline, and to idle streams.

gRPC keepalive may miss a frozen peer, because its kernel still acknowledges packets.
Peers send a message at every heartbeat, so an idle stream means that the peer has failed.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TypeVar

from intertie.errors import Reason, error

M = TypeVar("M")


async def with_idle_timeout(
    messages: AsyncIterator[M], timeout_s: float, peer: str
) -> AsyncIterator[M]:
    """Yield the messages, waiting at most `timeout_s` seconds for each.

    Time that the consumer spends between messages does not count.

    Raises:
        IntertieError: DEADLINE_EXCEEDED, naming `peer`.
    """
    while True:
        try:
            async with asyncio.timeout(timeout_s):
                message = await anext(messages)
        except StopAsyncIteration:
            return
        except TimeoutError:
            text = f"{peer} sent nothing for {timeout_s:g} s."
            raise error(Reason.DEADLINE_EXCEEDED, text, remedy="Reconnect.") from None
        yield message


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
