"""Read the last lines of a log, for `task logs --tail` and to show why a task failed."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from functools import partial

from intertie.cli.printing import print_notice
from intertie.errors import IntertieError
from intertie.model.task import Run, Task
from intertie.sdk.client import Client
from intertie.sdk.resources import LogChunk

Chunks = Callable[..., AsyncGenerator[LogChunk, None]]
"""`Client.log_chunks` for one stream of one run."""

_EXCERPT_LINES = 20
_EXCERPT_BYTES = 64 << 10
_EXCERPT_WIDTH = 1_000
_EXCERPT_TIMEOUT_S = 15


async def last_lines(chunks_of: Chunks, count: int) -> tuple[bytes, int]:
    """Return the last `count` lines, as a terminal shows them, and the offset of the log's end."""
    size = min(count * 200, 1 << 40)
    while True:
        async with aclosing(chunks_of(tail_bytes=size)) as opened:
            chunks = [chunk async for chunk in opened]
        data, end = b"".join(chunk.data for chunk in chunks), chunks[-1].end if chunks else 0
        before, *lines = data.removesuffix(b"\n").rsplit(b"\n", count)
        if len(lines) == count:
            return _without_redraws(data[len(before) + 1 :]), end
        if size >= end:
            return _without_redraws(data), end
        size *= 8


def _without_redraws(data: bytes) -> bytes:
    """Keep only the last state of each line that a progress bar redraws with carriage returns."""
    return b"\n".join(line[line.rstrip().rfind(b"\r") + 1 :] for line in data.split(b"\n"))


def failed_rank(run: Run) -> int:
    """Return the rank whose failure ended a run."""
    return run.nodes.index(run.node) if run.node in run.nodes else 0


async def show_stderr_tail(client: Client, task: Task) -> None:
    """Print the end of a failed task's stderr, or why it cannot be read.

    The text comes through the log API, so the task's residency applies to it.
    """
    if task.run is None or not task.run.node:
        return
    rank = failed_rank(task.run)
    read = partial(client.log_chunks, str(task.name), run=task.run.n, stream="stderr", rank=rank)
    command = f"intertie task logs {task.id}" + (f" --rank {rank}" if rank else "")
    try:
        async with asyncio.timeout(_EXCERPT_TIMEOUT_S):
            # `last_lines` has no size limit, and a progress bar can be one line of megabytes.
            data = b"".join([chunk.data async for chunk in read(tail_bytes=_EXCERPT_BYTES)])
    except (IntertieError, TimeoutError) as exc:
        print_notice(f"cannot show stderr ({command}): {str(exc) or 'timed out'}")
        return
    if not data.strip():
        print_notice(f"stderr is empty; for stdout run: {command}")
        return
    print_notice(f"last lines of stderr ({command}):")
    for line in _without_redraws(data).decode(errors="replace").splitlines()[-_EXCERPT_LINES:]:
        extra = len(line) - _EXCERPT_WIDTH
        print_notice(
            f"  {line[:_EXCERPT_WIDTH]}" + (f" [{extra} more characters]" if extra > 0 else "")
        )
