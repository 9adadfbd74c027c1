"""Limit the bytes that are in flight on one link.

Parallel streams share a link and end together, so a large window delays every chunk, and with it
the next hop of a move. A fast link needs more streams to use several cores, and a distant one
because TCP's rate falls with the round trip (Mathis et al., 1997, "The Macroscopic Behavior of the
TCP Congestion Avoidance Algorithm").
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from intertie.model.chunks import CHUNK_BYTES

MIN_CHUNKS = 2
MAX_CHUNKS = 8
_DELAY_PER_CHUNK_S = 0.01
_RATE_PERIOD_S = 4.0
_DELAY_SAMPLES = 256
_FRESH_URL_S = 10.0
_FAST_BYTES_PER_S = 3 * CHUNK_BYTES
"""On a slower link, a batch would not fill in time, and would only delay the next hop."""


def window_chunks(bytes_per_s: float, delay_s: float) -> int:
    """Return two chunks, plus what the link carries in a second, plus one per 10 ms of delay."""
    extra = int(bytes_per_s / CHUNK_BYTES + delay_s / _DELAY_PER_CHUNK_S)
    return min(MIN_CHUNKS + extra, MAX_CHUNKS)


class TransferWindow:
    """Admits transfers in order. Requests for URLs and commits happen outside of it."""

    def __init__(self) -> None:
        self._in_flight_bytes = 0
        self._finished = deque[tuple[float, int]]()
        self._delays_s = deque[float](maxlen=_DELAY_SAMPLES)
        self._turn = asyncio.Lock()
        self.changed = asyncio.Event()
        """Set when a transfer ends or a batch is full. Each waiter checks its own condition."""

    @property
    def is_busy(self) -> bool:
        """Whether a request may wait for others: the link is fast, and has enough in flight."""
        if self._bytes_per_s() < _FAST_BYTES_PER_S:
            return False
        return self._in_flight_bytes >= max(MIN_CHUNKS, self.chunks // 2) * CHUNK_BYTES

    @property
    def chunks(self) -> int:
        """The current size."""
        return window_chunks(self._bytes_per_s(), min(self._delays_s, default=0))

    def _bytes_per_s(self) -> float:
        since_s = asyncio.get_running_loop().time() - _RATE_PERIOD_S
        while self._finished and self._finished[0][0] < since_s:
            self._finished.popleft()
        return sum(size for _, size in self._finished) / _RATE_PERIOD_S

    @contextmanager
    def round_trip(self) -> Iterator[None]:
        """Time a small request. The fastest recent one gives the link's delay."""
        now_s = asyncio.get_running_loop().time
        started_s = now_s()
        yield
        self._delays_s.append(now_s() - started_s)

    @asynccontextmanager
    async def slot(self, size: int) -> AsyncIterator[bool]:
        """Wait until `size` bytes may be sent. Yield whether a URL may have expired meanwhile."""
        now_s = asyncio.get_running_loop().time
        started_s = now_s()
        counted_bytes = min(size, CHUNK_BYTES)  # One huge blob must not block all others.
        async with self._turn:
            while self._in_flight_bytes >= self.chunks * CHUNK_BYTES:
                self.changed.clear()
                await self.changed.wait()
            self._in_flight_bytes += counted_bytes
        try:
            yield now_s() - started_s > _FRESH_URL_S
            self._finished.append((now_s(), size))
        finally:
            self._in_flight_bytes -= counted_bytes
            self.changed.set()
