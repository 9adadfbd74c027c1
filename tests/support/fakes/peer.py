"""Building blocks that the fake agent, regions and federation share."""

import asyncio
import itertools
from collections.abc import Callable
from typing import Generic, TypeVar

from serverlib.model.agent_session import AgentByteChunk
from serverlib.model.federation_session import ByteChunk
from tests.support.waiting import WAIT_TIMEOUT_S

Message = TypeVar("Message")
M = TypeVar("M")
Chunk = TypeVar("Chunk", ByteChunk, AgentByteChunk)


class Peer(Generic[Message]):
    """Base class of the fakes. A subclass appends every incoming message to `received`."""

    received: list[Message]

    def received_of(self, kind: type[M]) -> list[M]:
        """Return all received messages of a type."""
        return [message for message in self.received if isinstance(message, kind)]

    def last(self, kind: type[M]) -> M | None:
        """Return the newest received message of a type."""
        return next((m for m in reversed(self.received) if isinstance(m, kind)), None)


class PendingReads(Generic[Chunk]):
    """Matches read requests with their responses."""

    def __init__(self) -> None:
        self._ids = itertools.count(1)
        self._futures: dict[int, asyncio.Future[Chunk]] = {}

    async def request(self, send: Callable[[int], None]) -> Chunk:
        """Call `send` with a new request ID and wait for the response."""
        request_id = next(self._ids)
        future: asyncio.Future[Chunk] = asyncio.get_running_loop().create_future()
        self._futures[request_id] = future
        send(request_id)
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            return await future

    def resolve(self, chunk: Chunk) -> None:
        """Deliver a response, unless its request has timed out."""
        future = self._futures.pop(chunk.id, None)
        if future is not None and not future.done():
            future.set_result(chunk)


def byte_range(data: bytes, offset: int, limit: int) -> tuple[int, bytes]:
    """Return the start and the bytes of a read. A negative offset counts from the end."""
    start = offset if offset >= 0 else max(0, len(data) + offset)
    return start, data[start : start + limit]


async def cancel(*tasks: asyncio.Task[None] | None) -> None:
    """Cancel the tasks that exist and wait for them to finish."""
    started = [task for task in tasks if task is not None]
    for task in started:
        task.cancel()
    await asyncio.gather(*started, return_exceptions=True)
