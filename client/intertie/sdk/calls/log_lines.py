"""Order the chunks of a log by time, and work with their lines."""

import heapq
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import AsyncExitStack, aclosing

from intertie.base.values import changed
from intertie.formats.text import format_time
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.resources import LogChunk

Chunks = AsyncGenerator[LogChunk, None]


async def merge_by_time(sources: Sequence[Chunks]) -> Chunks:
    """Merge logs that are each in order. At equal times, the earlier source comes first."""
    heap: list[tuple[int, int, LogChunk]] = []

    async def advance(number: int) -> None:
        if (chunk := await anext(sources[number], None)) is not None:
            heapq.heappush(heap, (chunk.time_ms, number, chunk))

    async with AsyncExitStack() as stack:
        for source in sources:
            await stack.enter_async_context(aclosing(source))
        await run_concurrently(advance(number) for number in range(len(sources)))
        while heap:
            _, number, chunk = heapq.heappop(heap)
            yield chunk
            await advance(number)


def split_lines(data: bytes) -> list[bytes]:
    """Split after each newline. Unlike `splitlines`, this leaves a progress bar in one piece."""
    *lines, rest = data.split(b"\n")
    return [line + b"\n" for line in lines] + ([rest] if rest else [])


def without_redraws(line: bytes) -> bytes:
    """Keep only the last state of a line that a progress bar redraws with carriage returns."""
    return line[line.rstrip().rfind(b"\r") + 1 :]


def whole_lines(chunks: Iterable[LogChunk]) -> list[LogChunk]:
    """Return one chunk for each line of a rank, with the time and the order of its last byte."""
    lines: list[tuple[LogChunk, list[bytes]] | None] = []
    unfinished: dict[str, tuple[int, list[bytes]]] = {}
    for chunk in chunks:
        for piece in split_lines(chunk.data):
            pieces: list[bytes] = []
            if chunk.stream in unfinished:
                position, pieces = unfinished.pop(chunk.stream)
                lines[position] = None
            pieces.append(piece)
            if not piece.endswith(b"\n"):
                unfinished[chunk.stream] = (len(lines), pieces)
            lines.append((chunk, pieces))
    return [
        changed(last, data=without_redraws(b"".join(pieces)))
        for last, pieces in filter(None, lines)
    ]


async def with_timestamps(chunks: Chunks) -> Chunks:
    """Begin each line with its time in RFC 3339, or with `-` if that is unknown."""
    unfinished_run: dict[tuple[int, str], int] = {}
    async with aclosing(chunks):
        async for chunk in chunks:
            source = (chunk.rank, chunk.stream)
            prefix = f"{format_time(chunk.time_ms, precise=True) or '-'} ".encode()
            data = prefix.join(split_lines(chunk.data))
            run = unfinished_run.pop(source, None)
            if run is None:
                data = prefix + data
            elif run != chunk.run:
                data = b"\n" + prefix + data
            if not data.endswith(b"\n"):
                unfinished_run[source] = chunk.run
            yield changed(chunk, data=data)
