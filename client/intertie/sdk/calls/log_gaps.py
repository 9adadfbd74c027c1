"""Mark missing bytes in a log. A flood of output, or a very long log, loses its middle."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

from intertie.base.background import cancel_and_wait
from intertie.base.values import changed
from intertie.sdk.resources import LogChunk

_CAUSES = b"the output was too fast or too long, or the region was full or unreachable"
_MAX_HELD_BYTES = 64 << 10
_HOLD_S = 1.0
"""How long a follower waits for the rest of an unfinished line before it shows the line."""


async def mark_gaps(
    chunks: AsyncGenerator[LogChunk, None], offset: int | None, *, follow: bool
) -> AsyncGenerator[LogChunk, None]:
    """Replace each gap, and the partial lines on both sides of it, with a line giving its size.

    Args:
        chunks: One stream of one run, in order.
        offset: Expected first byte offset. None accepts the offset of the first chunk.
        follow: The log may still grow, so emit an unfinished line after a short delay.
    """
    lines = _LineBuffer(offset)
    loop = asyncio.get_running_loop()
    deadline: float | None = None
    async with aclosing(chunks):
        while True:
            reading = asyncio.ensure_future(anext(chunks, None))
            try:
                if deadline is not None:
                    await asyncio.wait([reading], timeout=deadline - loop.time())
                    if not reading.done():
                        deadline = None
                        for ready in lines.flush():
                            yield ready
                chunk = await reading
            finally:
                await cancel_and_wait(reading)
            for ready in lines.flush() if chunk is None else lines.feed(chunk):
                deadline = None
                yield ready
            if chunk is None:
                return
            if follow and deadline is None and lines.held.data:
                deadline = loop.time() + _HOLD_S


class _LineBuffer:
    """Holds back the last unfinished line, because a gap may follow it."""

    def __init__(self, offset: int | None) -> None:
        self.held = LogChunk(0, "", 0, b"")
        self._emitted = offset
        self._at_line_start = True

    def feed(self, chunk: LogChunk) -> list[LogChunk]:
        if self._emitted is None:
            self._emitted = chunk.offset
        if chunk.offset == self.held.end:
            chunk = changed(chunk, offset=self.held.offset, data=self.held.data + chunk.data)
        self.held = chunk
        # Progress bars end their lines with a carriage return.
        complete = max(chunk.data.rfind(b"\n"), chunk.data.rfind(b"\r")) + 1
        if len(chunk.data) - complete > _MAX_HELD_BYTES:
            complete = len(chunk.data)
        return self._emit(complete)

    def flush(self) -> list[LogChunk]:
        return self._emit(len(self.held.data))

    def _emit(self, size: int) -> list[LogChunk]:
        if not size or self._emitted is None:
            return []
        held = self.held
        start = 0
        ready = []
        if held.offset > self._emitted:
            start = held.data.find(b"\n") + 1
            omitted = held.offset + start - self._emitted
            marker = b"" if self._at_line_start else b"\n"
            marker += b"[intertie: %d bytes omitted; %s]\n" % (omitted, _CAUSES)
            ready.append(changed(held, offset=self._emitted, data=marker, omitted=omitted))
        if start < size:
            ready.append(changed(held, offset=held.offset + start, data=held.data[start:size]))
        self._emitted = held.offset + size
        self._at_line_start = ready[-1].data.endswith(b"\n")
        self.held = changed(held, offset=self._emitted, data=held.data[size:])
        return ready
