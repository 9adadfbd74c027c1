"""`intertie task top` and `intertie task exec`."""

import asyncio
import os
import shutil
import signal
import sys
import termios
import threading
import tty
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, aclosing, contextmanager, suppress
from typing import Annotated

import typer

from intertie.cli.clients import open_client, run
from intertie.cli.lazy import command_of
from intertie.cli.options import Format, Output, Project, TaskId
from intertie.cli.printing import (
    Column,
    View,
    clear_screen,
    print_json_line,
    print_notice,
    write_log,
    write_terminal,
)
from intertie.cli.tasks.resolve import resolve_newest
from intertie.errors import IntertieError, Reason
from intertie.formats.text import format_coarse_duration, format_cores
from intertie.model.debug import DeviceStats, RankStats
from intertie.model.units import format_size
from intertie.sdk.calls.debug import Terminal
from intertie.sdk.protojson import json_of

REFRESH_S = 1.0

Rank = Annotated[int, typer.Option("--rank", min=0, max=1 << 20, help="Rank in a gang.")]


def _or_dash(value: int | None, format_: Callable[[int], str] = str) -> str:
    return "-" if value is None else format_(value)


def _per_device(text: Callable[[DeviceStats], str]) -> Callable[[RankStats], str]:
    return lambda stats: " ".join(text(device) for device in stats.devices) or "-"


def _used(used: int | None, limit: int, format_: Callable[[int], str]) -> str:
    return f"{_or_dash(used, format_)}/{format_(limit)}" if limit else _or_dash(used, format_)


STATS: View[RankStats] = View(
    "ranks",
    (
        Column("RANK", lambda s: str(s.rank)),
        Column("NODE", lambda s: s.node),
        Column("CPU", lambda s: _used(s.cpu_millis, s.cpu_limit_millis, format_cores)),
        Column("MEMORY", lambda s: _used(s.memory_bytes, s.memory_limit_bytes, format_size)),
        Column("GPU", _per_device(lambda d: _or_dash(d.utilization_percent, "{}%".format))),
        Column(
            "GPU MEMORY",
            _per_device(lambda d: _used(d.memory_bytes, d.memory_total_bytes, format_size)),
        ),
        Column("GPU TEMP", _per_device(lambda d: _or_dash(d.temperature_c, "{}C".format)), True),
        Column("DISK", lambda s: _or_dash(s.disk_bytes, format_size), wide=True),
        Column("PIDS", lambda s: _or_dash(s.pids), wide=True),
        Column(
            "LAST OUTPUT",
            lambda s: _or_dash(s.output_age_ms, lambda ms: f"{format_coarse_duration(ms)} ago"),
        ),
    ),
    lambda stats: str(stats.rank),
    json_of,
)


def top(
    ctx: typer.Context,
    task_id: TaskId,
    watch: Annotated[
        bool, typer.Option("-w", "--watch", help="Refresh until the run ends.")
    ] = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Show the current CPU, memory and GPU usage of each rank, and when it last wrote output.

    Example: intertie task top finetune --watch
    """

    async def call() -> None:
        async with open_client(ctx, project) as client:
            name = str((await resolve_newest(client, task_id)).name)
            _show(await client.task_stats(name), output, watch=watch)
            try:
                while watch:
                    await asyncio.sleep(REFRESH_S)
                    _show(await client.task_stats(name), output, watch=watch)
            except IntertieError as exc:
                if exc.reason is not Reason.WRONG_STATE:
                    raise
                print_notice(exc.message)

    run(call())


def _show(ranks: list[RankStats], output: Format, *, watch: bool) -> None:
    if watch and output is Format.JSON:
        print_json_line({STATS.plural: [json_of(stats) for stats in ranks]})
        return
    if watch:
        clear_screen()
    STATS.print_list(ranks, output)
    if output in (Format.TABLE, Format.WIDE):
        for stats in ranks:
            for problem in {stats.error, *(device.error for device in stats.devices)} - {""}:
                print_notice(f"notice: rank {stats.rank}: {problem}")


def exec_(
    ctx: typer.Context,
    task_id: TaskId,
    rank: Rank = 0,
    stdin: Annotated[bool, typer.Option("-i", "--stdin", help="Pass on standard input.")] = False,
    use_tty: Annotated[bool, typer.Option("-t", "--tty", help="Allocate a terminal.")] = False,
    project: Project = "",
) -> None:
    """Run a command inside a running task, and exit with its exit code. The call is audited.

    Example: intertie task exec finetune -it -- bash
    """
    command = command_of(ctx)
    if not command:
        ctx.fail("Give the command after --, as in: intertie task exec ID -it -- bash")

    async def call() -> int:
        async with open_client(ctx, project) as client:
            name = str((await client.find_task(task_id)).name)
            outputs = client.exec(
                name,
                command,
                rank=rank,
                stdin=read_input(resize=use_tty) if stdin else b"",
                terminal=_terminal() if use_tty else None,
            )
            with _raw_mode() if stdin and use_tty and sys.stdin.isatty() else ExitStack():
                async with aclosing(outputs):
                    async for output in outputs:
                        if output.exit_code is not None:
                            return output.exit_code
                        (write_terminal if use_tty else write_log)(output.stdout)
                        write_log(output.stderr, err=True)
        raise AssertionError("the last output has an exit code")

    raise typer.Exit(run(call()))


def _terminal() -> Terminal:
    columns, rows = shutil.get_terminal_size()
    with suppress(OSError):  # It is more current than COLUMNS and LINES.
        columns, rows = os.get_terminal_size(sys.stdin.fileno())
    return Terminal(rows, columns, os.environ.get("TERM", "xterm"))


@contextmanager
def _raw_mode() -> Iterator[None]:
    """Pass every key, including Ctrl-C, to the remote terminal."""
    before = termios.tcgetattr(sys.stdin)
    tty.setraw(sys.stdin, termios.TCSANOW)
    try:
        yield
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)


async def read_input(*, resize: bool) -> AsyncIterator[bytes | Terminal]:
    """Yield standard input, and the new size when the window changes."""
    loop, queue = asyncio.get_running_loop(), asyncio.Queue[bytes | Terminal]()
    is_wanted = threading.Semaphore(4)

    def read() -> None:
        # A thread, because the event loop cannot poll a regular file.
        data = b"-"
        while data and is_wanted.acquire():
            try:
                data = os.read(sys.stdin.fileno(), 1 << 16)
            except OSError:
                data = b""
            with suppress(RuntimeError):  # The command has ended, and the loop is closed.
                loop.call_soon_threadsafe(queue.put_nowait, data)

    threading.Thread(target=read, name="stdin", daemon=True).start()
    if resize:
        loop.add_signal_handler(signal.SIGWINCH, lambda: queue.put_nowait(_terminal()))
    while item := await queue.get():
        yield item
        is_wanted.release()
