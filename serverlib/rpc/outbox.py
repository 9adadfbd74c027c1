"""A bounded queue of messages for one outgoing stream, read in batches.

If the peer stops reading, the outbox fills up and closes, which ends the stream. The peer then
reconnects and recovers the lost messages through resends and run inventories.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Iterable

from google.protobuf.message import Message

from intertie.errors import IntertieError, Reason, error

MAX_BATCH_BYTES = 1 << 20
"""A batch ends with the message that exceeds this size. Session messages are at most about 2 MiB.
"""


def take_batch[M: Message](messages: Iterable[M]) -> list[M]:
    """Take messages until they reach `MAX_BATCH_BYTES`. The rest is not consumed."""
    batch: list[M] = []
    size = 0
    for message in messages:
        batch.append(message)
        size += message.ByteSize()
        if size >= MAX_BATCH_BYTES:
            break
    return batch


class Outbox[M: Message]:
    """Messages waiting to be sent to one peer. Use it from one event loop.

    Args:
        capacity: Maximum queued messages.
        batch: Maximum messages per batch.
    """

    def __init__(self, capacity: int = 20_000, batch: int = 256) -> None:
        self._capacity = capacity
        self._batch = batch
        self._waiting: deque[M] = deque()
        self._wake = asyncio.Event()
        self._idle = asyncio.Event()
        self._idle.set()
        self._closed = False
        self.error: IntertieError | None = None

    @property
    def is_closed(self) -> bool:
        """Whether the outbox is closed."""
        return self._closed

    async def flushed(self) -> None:
        """Wait until all queued messages are sent, or the outbox is closed."""
        await self._idle.wait()

    def put(self, message: M) -> None:
        """Queue a message. It is dropped if the outbox is closed; a full outbox closes itself."""
        if self._closed:
            return
        if len(self._waiting) >= self._capacity:
            self.close(
                error(
                    Reason.RATE_LIMITED,
                    f"The peer left {self._capacity} messages unread.",
                    remedy="Reconnect.",
                    retry_after_ms=1_000,
                )
            )
            return
        self._waiting.append(message)
        self._idle.clear()
        self._wake.set()

    def close(self, exc: IntertieError | None = None) -> None:
        """End the stream after the queued messages, or immediately with `exc`. Idempotent."""
        if self._closed:
            return
        self._closed = True
        if exc is not None:
            self.error = exc
            self._waiting.clear()
        self._wake.set()
        self._idle.set()

    def close_after_queued(self, exc: IntertieError) -> None:
        """End the stream with `exc`, but send the queued messages first."""
        if not self._closed:
            self.close()
            self.error = exc

    async def batches(self) -> AsyncIterator[list[M]]:
        """Yield batches in order, until the outbox is closed and empty."""
        while True:
            while self._waiting:
                yield self._take()
            if self._closed:
                return
            self._idle.set()
            self._wake.clear()
            await self._wake.wait()

    def _take(self) -> list[M]:
        count = min(len(self._waiting), self._batch)
        return take_batch(self._waiting.popleft() for _ in range(count))
