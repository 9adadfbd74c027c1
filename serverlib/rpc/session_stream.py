"""The server side of a session stream, shared by the federation and the regions.

A session is a bidirectional stream of message batches whose first message is a hello.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from typing import Protocol

from google.protobuf.message import Message

from intertie.errors import Reason, error, invalid
from serverlib.rpc.layers.timeouts import with_idle_timeout
from serverlib.rpc.outbox import Outbox
from serverlib.rpc.slices import Slices

MAX_BACKLOG = 20_000
"""Queued events at which a session stops reading. gRPC flow control then slows the peer."""
STEP_S = 0.01
"""A session lets other tasks run after it has handled messages for this long."""
MAX_QUEUED_PER_SESSION = 1_000
"""Messages of one session that may wait for the core. Other sessions queue behind them."""


class EventSink(Protocol):
    """The part of the commit loop that a session needs."""

    def post(self, event: object) -> None:
        """Queue an event for the core."""
        ...

    async def wait_for_backlog(self, limit: int, /) -> None:
        """Wait until at most `limit` events are queued."""
        ...


class SessionSink(EventSink, Protocol):
    """The part of the commit loop that the server of a session needs."""

    async def catch_up(self) -> None:
        """Wait until the core has taken the events that are queued now."""
        ...

    def check_peer(self, peer: str, /) -> None:
        """Raise RATE_LIMITED if the peer's messages have caused too many internal errors."""
        ...


class MessageBatch[In](Protocol):
    """One request of a session stream."""

    @property
    def messages(self) -> Sequence[In]:
        """The messages, in order."""
        ...


async def read_first_batch[In](
    requests: AsyncIterator[MessageBatch[In]], timeout_s: float
) -> Sequence[In]:
    """Return the messages of the first request, which starts with the hello.

    Raises:
        IntertieError: DEADLINE_EXCEEDED if none arrives in time; INVALID_FIELD if it is empty.
    """
    # A plain timeout would reject the hellos that an overloaded server has not read yet.
    async with aclosing(with_idle_timeout(requests, timeout_s, "The new peer")) as timed:
        first = await anext(timed, None)
    if first is None:
        raise error(Reason.DEADLINE_EXCEEDED, "The stream ended before the hello.")
    if not first.messages:
        raise invalid("messages", "must not be empty")
    return first.messages


@asynccontextmanager
async def receiving[In, Out: Message](
    first: Sequence[In],
    requests: AsyncIterator[MessageBatch[In]],
    handle: Callable[[Sequence[In]], None],
    *,
    outbox: Outbox[Out],
    core: SessionSink,
    peer: str,
    idle_timeout_s: float,
) -> AsyncIterator[None]:
    """Receive messages in the background while the body sends the contents of `outbox`.

    On exit, raises the error that stopped the receiver or closed the outbox.

    Args:
        first: The result of `read_first_batch`. Its hello is skipped.
        requests: The rest of the stream.
        handle: Processes a batch, or a part of one. An exception ends the session.
        outbox: Closed when the receiver stops, which ends the body's loop.
        core: Provides backpressure.
        peer: The peer's name, for error messages.
        idle_timeout_s: Time without a request after which the session ends.
    """
    queued = 0

    async def handle_in_steps(messages: Sequence[In], skip: int = 0) -> None:
        nonlocal queued
        slices = Slices(STEP_S)
        # An empty batch is handled too, because it shows that the peer is alive.
        for start in range(skip, max(len(messages), skip + 1)):
            await slices.pause()
            handle(messages[start : start + 1])
            queued += 1
            if queued >= MAX_QUEUED_PER_SESSION:
                await core.catch_up()
                queued = 0

    async def receive() -> None:
        try:
            await handle_in_steps(first, skip=1)
            async for request in with_idle_timeout(requests, idle_timeout_s, peer):
                await handle_in_steps(request.messages)
                await core.wait_for_backlog(MAX_BACKLOG)
        finally:
            outbox.close()

    receiver = asyncio.create_task(receive(), name=f"session of {peer}")
    try:
        yield
    finally:
        receiver.cancel()
        await asyncio.wait([receiver])
    if not receiver.cancelled():
        receiver.result()
    if outbox.error is not None:
        raise outbox.error
