"""`intertie task logs`."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Annotated

import typer

from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.cli.clients import open_client, run
from intertie.cli.options import Project, TaskId, reject_options
from intertie.cli.printing import print_notice
from intertie.cli.tasks.cost import print_cost
from intertie.cli.tasks.log_tail import failed_rank
from intertie.cli.tasks.merged_logs import all_ranks, print_lines_of, print_logs
from intertie.cli.tasks.resolve import resolve_newest
from intertie.formats.times import parse_time
from intertie.model.states import Outcome
from intertie.model.task import Task
from intertie.model.task_logs import STREAMS
from intertie.sdk.calls.task_log import LogQuery, TaskLogReader
from intertie.sdk.client import Client
from intertie.sdk.resources import LogChunk

Tail = Annotated[
    int, typer.Option("--tail", min=-1, help="Only the last N lines of each rank; -1 is all.")
]
Since = Annotated[
    str,
    typer.Option("--since", help="Only newer output: a duration such as 5m, or a UTC time."),
]
Timestamps = Annotated[bool, typer.Option("--timestamps", help="Begin each line with its time.")]


def log_query(*, follow: bool, tail: int, since: str, timestamps: bool) -> LogQuery:
    """Return the query for the options that all commands for logs have."""
    since_ms = parse_time(since, "--since", SystemClock().now().utc_ms) if since else 0
    lines = None if tail < 0 else tail
    return LogQuery(follow=follow, tail=lines, since_ms=since_ms, timestamps=timestamps)


def logs(
    ctx: typer.Context,
    task_id: TaskId,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Stream the log until the task ends.")
    ] = False,
    tail: Tail = -1,
    since: Since = "",
    timestamps: Timestamps = False,
    stdout: Annotated[bool, typer.Option("--stdout", help="Only stdout.")] = False,
    stderr: Annotated[
        bool, typer.Option("--stderr", help="Only stderr, printed to stdout.")
    ] = False,
    number: Annotated[int, typer.Option("--run", min=0, help="Only this run; 0 is all.")] = 0,
    rank: Annotated[
        int | None,
        typer.Option("--rank", min=0, help="Only this rank of a gang, without a prefix."),
    ] = None,
    project: Project = "",
) -> None:
    """Print the log of all runs of a task: its stdout to stdout, and its stderr to stderr.

    For a gang or an array, each line starts with its rank or member.
    A line that starts with `[intertie:` marks a restart or a gap.

    Example: intertie task logs finetune --follow --tail 100 --timestamps
    """
    query = log_query(follow=follow, tail=tail, since=since, timestamps=timestamps)
    streams = STREAMS if stdout == stderr else ["stderr" if stderr else "stdout"]
    query = replace(query, run=number, ranks=None if rank is None else [rank], streams=streams)

    async def read() -> None:
        async with open_client(ctx, project) as client:
            task = await resolve_newest(client, task_id)
            if task.members is not None:
                reject_options(ctx, "--run", why="for an array")
                await print_logs(client, [task], partial(member_log, client, query), follow=follow)
            else:
                with_rank = rank is None and len(all_ranks(task)) > 1
                await print_lines_of(_read(client, query, task), with_rank=with_rank)
                if with_rank and not number:
                    _name_failed_rank(await client.get_task(str(task.name)))
            if follow:
                await print_cost(client, [await client.get_task(str(task.name))])

    run(read(), lambda: "interrupted; the task continues")


async def member_log(
    client: Client, query: LogQuery, member: Task
) -> AsyncGenerator[LogChunk, None]:
    """Yield the log of an array member or a replica, for `print_logs`."""
    if query.follow or any(each.node or each.placements for each in member.runs):
        task = await client.get_task(str(member.name))
        async with aclosing(_read(client, query, task)) as chunks:
            async for chunk in chunks:
                yield chunk


async def _read(client: Client, query: LogQuery, task: Task) -> AsyncGenerator[LogChunk, None]:
    last_run = 0
    async with aclosing(TaskLogReader(client.connection, task, query).chunks()) as chunks:
        async for chunk in chunks:
            if last_run not in (0, chunk.run):
                print_notice(
                    f"[intertie: run {chunk.run} of {task.display_name or task.id} begins]"
                )
            last_run = chunk.run
            yield chunk if len(query.streams) > 1 else changed(chunk, stream="stdout")


def _name_failed_rank(task: Task) -> None:
    """The other ranks often fail too, and their errors can hide the first one."""
    if task.run is not None and task.run.outcome is Outcome.FAILED and task.run.node:
        rank = failed_rank(task.run)
        print_notice(f"rank {rank} failed first: intertie task logs {task.id} --rank {rank}")
