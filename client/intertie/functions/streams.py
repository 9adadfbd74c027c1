"""The items of a remote generator, on their way from the background loop to the caller."""

import asyncio
from collections import deque
from collections.abc import Callable, Generator
from concurrent.futures import Future
from time import perf_counter
from typing import Any, Self

from intertie.functions import protocol
from intertie.functions.exceptions import WorkerError
from intertie.functions.protocol import STREAM_WINDOW_BYTES, Frame, frame, take_frames
from intertie.transport.forks import claim_grpc

_ACKNOWLEDGE_S = 1.0


class ItemBuffer:
    """Frames that the caller has not read. The background loop writes, and one thread reads.

    Attributes:
        send: Sends a frame to the worker, from any thread.
        is_closed: Whether the caller wants no more items.
    """

    def __init__(self) -> None:
        self.send: Callable[[bytes], object] = lambda _: None
        self.is_closed = False
        self.received_bytes = 0
        self._read_bytes = 0
        self._acknowledged_bytes = 0
        self._acknowledged_at = perf_counter()
        self._chunks = deque([_pending()])
        self._frames = bytearray()

    def put_item(self, body: bytes) -> None:
        """Add an item. Raises ValueError if the worker ignores the window."""
        if self.is_closed:
            return
        if self.received_bytes - self._read_bytes >= STREAM_WINDOW_BYTES:
            raise ValueError("a generator sent more than it may")
        self.received_bytes += protocol.item_bytes(body)
        self.put(frame(Frame.ITEM, body))

    def put(self, chunk: bytes | Exception) -> None:
        """Add encoded frames, or the error that ends the stream."""
        last = self._chunks[-1]
        self._chunks.append(_pending())
        last.set_result(chunk)

    async def wait(self) -> None:
        """Wait until `take` would not block."""
        if not self._frames:
            await asyncio.wrap_future(self._chunks[0])

    def take(self) -> tuple[int, bytes]:
        """Wait for the next frame, and let the worker send more."""
        if not self._frames:
            if isinstance(chunk := self._chunks[0].result(), Exception):
                raise chunk
            self._chunks.popleft()
            self._frames += chunk
        if not (frames := take_frames(self._frames, 1)):
            raise WorkerError("The items of a generator are incomplete.")
        self._read_bytes += protocol.item_bytes(frames[0][1])
        credit = self._read_bytes - self._acknowledged_bytes
        now = perf_counter()
        if credit > STREAM_WINDOW_BYTES // 4 or now - self._acknowledged_at > _ACKNOWLEDGE_S:
            self.send(frame(Frame.CREDIT, credit.to_bytes(8)))
            self._acknowledged_bytes = self._read_bytes
            self._acknowledged_at = now
        return frames[0]


def _pending() -> Future[bytes | Exception]:
    future = Future[bytes | Exception]()
    future.set_running_or_notify_cancel()  # Cancelling a reader must not lose an item.
    return future


class RemoteGenerator(Generator[Any, None, Any]):
    """Yields the items of a remote generator, with `for` or `async for`.

    Args:
        buffer: Where the frames arrive.
        decode: Returns the value in a frame, or raises its error.
        start: Submits the call when the first item is wanted.
    """

    def __init__(
        self,
        buffer: ItemBuffer,
        decode: Callable[[int, bytes], object],
        start: Callable[[], object] | None = None,
    ) -> None:
        self._buffer = buffer
        self._decode = decode
        self._start = start

    def send(self, value: object) -> Any:
        """Return the next item. `value` must be None."""
        if value is not None:
            raise TypeError("A remote generator cannot receive values. Use an @intertie.cls class.")
        if self._buffer.is_closed:
            raise StopIteration
        try:
            self._ensure_started()
            kind, body = self._buffer.take()
            result = self._decode(kind, body)
            if kind != Frame.ITEM:
                raise StopIteration() if result is None else StopIteration(result)
        except BaseException:
            self.close()
            raise
        return result

    def throw(self, exc: Any, *_: Any) -> Any:
        """Close the generator, and raise the exception here."""
        self.close()
        raise exc

    def close(self) -> None:
        """Close the generator on the worker, without waiting for that."""
        if not self._buffer.is_closed:
            self._buffer.is_closed = True
            self._buffer.send(frame(Frame.CLOSE))

    __del__ = close

    async def aclose(self) -> None:
        """Like `close`, for asyncio."""
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        if not self._buffer.is_closed:
            self._ensure_started()
            await self._buffer.wait()
        try:
            return next(self)
        except StopIteration:
            raise StopAsyncIteration from None

    def _ensure_started(self) -> None:
        claim_grpc()
        if self._start is not None:
            self._start()
            self._start = None
