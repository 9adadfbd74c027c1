"""Print the last lines of a log, to show why a task failed."""

import asyncio
from functools import partial

from intertie.cli.printing import print_notice
from intertie.errors import IntertieError
from intertie.model.task import Run, Task
from intertie.sdk.calls.log_lines import split_lines, without_redraws
from intertie.sdk.client import Client

_EXCERPT_LINES = 20
_EXCERPT_BYTES = 64 << 10
_EXCERPT_WIDTH = 1_000
_EXCERPT_TIMEOUT_S = 15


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
            # A progress bar can be one line of megabytes.
            data = b"".join([chunk.data async for chunk in read(tail_bytes=_EXCERPT_BYTES)])
    except (IntertieError, TimeoutError) as exc:
        print_notice(f"cannot show stderr ({command}): {str(exc) or 'timed out'}")
        return
    if not data.strip():
        print_notice(f"stderr is empty; for stdout run: {command}")
        return
    print_notice(f"last lines of stderr ({command}):")
    shown = b"".join(map(without_redraws, split_lines(data)))
    for line in shown.decode(errors="replace").splitlines()[-_EXCERPT_LINES:]:
        extra = len(line) - _EXCERPT_WIDTH
        print_notice(
            f"  {line[:_EXCERPT_WIDTH]}" + (f" [{extra} more characters]" if extra > 0 else "")
        )
