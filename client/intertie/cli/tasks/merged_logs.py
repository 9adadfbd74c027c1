"""Print the logs of a gang, an array or a pipeline, with the rank or task name before each line."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, aclosing

from intertie.cli.printing import write_log
from intertie.model.task import Task
from intertie.model.variants import max_nodes
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.client import Client
from intertie.sdk.resources import LogChunk

MAX_FOLLOWED = 32
"""Ranks that are followed at once. Each needs up to three streams, and a client may open 200."""
_MAX_LINE_BYTES = 64 << 10


async def print_logs(
    client: Client,
    tasks: Sequence[Task],
    read: Callable[[Task], AsyncGenerator[LogChunk, None]],
    *,
    follow: bool,
) -> None:
    """Print what `read` yields for each task and array member. Upstream tasks must come first."""
    runnable, lock = _runnable(client, tasks, follow), asyncio.Lock()

    async def work() -> None:
        while True:
            async with lock:
                task = await anext(runnable, None)
            if task is None:
                return
            with_rank = len(all_ranks(task)) > 1
            await print_lines_of(read(task), name=task.display_name or task.id, with_rank=with_rank)

    max_ranks = max((len(all_ranks(task)) for task in tasks), default=1)
    workers = max(1, MAX_FOLLOWED // max_ranks) if follow else 1
    await run_concurrently(work() for _ in range(workers))


async def _runnable(client: Client, tasks: Sequence[Task], follow: bool) -> AsyncIterator[Task]:
    for task in tasks:
        if task.members is None:
            yield task
            continue
        async for member in client.list_members(task, created_only=not follow):
            if member.is_final and not member.version:
                break  # The array ended before it created this member or any later one.
            if member.runs or (follow and not member.is_final):
                yield member


def all_ranks(task: Task) -> range:
    """Return the ranks that a run of a task can have. Only a gang has more than one."""
    return range(max_nodes(task.spec) if task.spec else 1)


async def print_lines_of(
    chunks: AsyncGenerator[LogChunk, None], *, name: str = "", with_rank: bool
) -> None:
    """Print chunks as whole lines, each after its name and rank. Without either, copy the bytes."""
    unfinished: dict[tuple[int, str], bytes] = {}

    def write(rank: int, stream: str, lines: Sequence[bytes]) -> None:
        label = f"{name} rank {rank}".lstrip() if with_rank else name
        prefix = f"{label} | ".encode()
        write_log(b"".join(prefix + line for line in lines), err=stream == "stderr")

    def finish_lines() -> None:
        for source in list(unfinished):
            write(*source, [unfinished.pop(source) + b"\n"])

    run = 0
    async with aclosing(chunks), AsyncExitStack() as stack:
        stack.callback(finish_lines)  # Also after an error or Ctrl-C.
        async for chunk in chunks:
            if not name and not with_rank:
                write_log(chunk.data, err=chunk.stream == "stderr")
                continue
            if chunk.run != run:
                finish_lines()
                run = chunk.run
            source = (chunk.rank, chunk.stream)
            # Progress bars end their lines with a carriage return, or never.
            lines = (unfinished.pop(source, b"") + chunk.data).splitlines(keepends=True)
            if lines and not lines[-1].endswith((b"\n", b"\r")):
                if len(lines[-1]) > _MAX_LINE_BYTES:
                    lines[-1] += b"\n"
                else:
                    unfinished[source] = lines.pop()
            write(*source, lines)
