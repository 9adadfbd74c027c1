"""`intertie task logs` and `intertie task outputs`."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from functools import partial
from itertools import product
from pathlib import Path
from typing import Annotated, TypeVar

import typer

from intertie.base.values import changed
from intertie.cli.clients import open_client, run
from intertie.cli.options import Format, Output, Project, TaskId, reject_options
from intertie.cli.printing import print_lines, print_notice
from intertie.cli.tasks.cost import print_cost
from intertie.cli.tasks.log_tail import Chunks, last_lines
from intertie.cli.tasks.merged_logs import all_ranks, print_lines_of, print_logs, run_ranks
from intertie.cli.tasks.resolve import resolve_newest
from intertie.cli.tasks.transfer_progress import transfer_progress
from intertie.cli.tasks.views import OUTPUTS
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.outputs import OutputPatterns, TaskOutput, normalized_pattern
from intertie.model.spec import FileRef
from intertie.model.task import Task
from intertie.model.texts import abbreviated
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.calls.log_follow import warn_if_restarted
from intertie.sdk.calls.log_read import STREAMS
from intertie.sdk.client import Client
from intertie.sdk.resources import LogChunk

Paths = Annotated[
    list[str] | None,
    typer.Option("--path", metavar="GLOB", help="Only this file, directory or glob. Repeatable."),
]
FileT = TypeVar("FileT", bound=FileRef)


def logs(
    ctx: typer.Context,
    task_id: TaskId,
    follow: Annotated[
        bool,
        typer.Option("--follow", "-f", help="Stream the logs of all runs until the task ends."),
    ] = False,
    tail: Annotated[
        int, typer.Option("--tail", min=0, help="Print only the last N lines of each stream.")
    ] = 0,
    stdout: Annotated[bool, typer.Option("--stdout", help="Only stdout.")] = False,
    stderr: Annotated[
        bool, typer.Option("--stderr", help="Only stderr, printed to stdout.")
    ] = False,
    number: Annotated[int, typer.Option("--run", min=0, help="Run number; 0 is the newest.")] = 0,
    rank: Annotated[
        int | None,
        typer.Option("--rank", min=0, help="Rank of a gang. Default: 0, or all with --follow."),
    ] = None,
    project: Project = "",
) -> None:
    """Print the logs of a task: its stdout to stdout, and its stderr to stderr.

    For an array, each line starts with the name of its member.
    If the middle of a long log was dropped, a marker line gives the number of omitted bytes.

    Example: intertie task logs finetune --follow
    """
    streams = STREAMS if stdout == stderr else ["stderr" if stderr else "stdout"]

    async def read_stream(
        client: Client, name: str, stream: str, rank: int
    ) -> AsyncGenerator[LogChunk, None]:
        read_chunks = partial(client.log_chunks, name, run=number, stream=stream, rank=rank)
        offset = 0
        if tail:
            data, offset = await _tail(read_chunks, tail, may_wait=follow)
            yield LogChunk(number, stream, 0, data, rank=rank)
        if follow or not tail:
            async with aclosing(read_chunks(offset=offset, follow=follow)) as chunks:
                async for chunk in chunks:
                    yield chunk

    async def read() -> None:
        async with open_client(ctx, project) as client:
            task = await resolve_newest(client, task_id)
            name = str(task.name)
            ranks = all_ranks(task) if follow and rank is None else [rank or 0]
            shown_run = number or (task.run.n if task.run else 1)
            copy = partial(_copy, to_stdout=len(streams) == 1, with_rank=len(ranks) > 1)
            if task.members is not None:
                reject_options(ctx, "--run", *["--tail", "--rank"] * follow, why="for an array")
                read_log = partial(member_log, client, streams, rank or 0, tail, follow)
                await print_logs(client, [task], read_log, follow=follow)
            elif follow and not number and not tail and ranks[0] in all_ranks(task):
                await copy(client.follow_logs(name, streams, ranks=ranks))
            elif follow:
                sources = product(streams, run_ranks(task, number) if rank is None else ranks)
                await run_concurrently(copy(read_stream(client, name, *each)) for each in sources)
                warn_if_restarted(await client.get_task(name), shown_run, was_followed=True)
            else:
                for stream in streams:
                    await copy(read_stream(client, name, stream, ranks[0]))
                warn_if_restarted(task, shown_run, was_followed=False)
            if follow:
                await print_cost(client, [await client.get_task(name)])

    run(read(), lambda: "interrupted; the task continues")


async def member_log(
    client: Client, streams: Sequence[str], rank: int, tail: int, follow: bool, member: Task
) -> AsyncGenerator[LogChunk, None]:
    """Yield the logs of an array member or a replica, for `print_logs`."""
    name, has_logs = str(member.name), member.run is not None and bool(member.run.node)
    if follow:
        async for chunk in client.follow_logs(name, streams, ranks=all_ranks(member)):
            yield chunk if len(streams) > 1 else changed(chunk, stream="stdout")
    for stream in streams if has_logs and not follow else ():
        read_chunks = partial(client.log_chunks, name, stream=stream, rank=rank)
        target = stream if len(streams) > 1 else "stdout"
        if tail:
            yield LogChunk(0, target, 0, (await last_lines(read_chunks, tail))[0])
        else:
            async for chunk in read_chunks():
                yield changed(chunk, stream=target)


async def _copy(
    chunks: AsyncGenerator[LogChunk, None], *, to_stdout: bool, with_rank: bool
) -> None:
    async with aclosing(chunks):
        shown = (changed(chunk, stream="stdout") if to_stdout else chunk async for chunk in chunks)
        await print_lines_of(shown, with_rank=with_rank)


async def _tail(read_chunks: Chunks, count: int, *, may_wait: bool) -> tuple[bytes, int]:
    """Call `last_lines`. With `may_wait`, treat a task without a run as having an empty log."""
    try:
        return await last_lines(read_chunks, count)
    except IntertieError as exc:
        if not may_wait or exc.reason is not Reason.NOT_FOUND:
            raise
        return b"", 0


def outputs(
    ctx: typer.Context,
    task_id: TaskId,
    download: Annotated[
        Path | None,
        typer.Option("--download", metavar="DIR", help="Download the outputs into DIR."),
    ] = None,
    only: Paths = None,
    number: Annotated[
        int, typer.Option("--run", min=0, help="Only what this run left; 0 combines all runs.")
    ] = 0,
    force: Annotated[
        bool,
        typer.Option("--force", help="Overwrite existing files, and allow undeclared hidden ones."),
    ] = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """List the outputs of a task, or download them. An array has one directory per member.

    Example: intertie task outputs ID --path '*.pt' --download results/
    """
    if force and download is None:
        raise invalid("--force", "applies only to a download", remedy="Add --download DIR.")

    async def call() -> list[TaskOutput]:
        async with open_client(ctx, project) as client:
            task = await client.with_details(await resolve_newest(client, task_id), payload=False)
            name = str(task.name)
            listed = [item async for item in client.list_outputs(name, run=number)]
            selected = select_paths(listed, only or [], "output", is_array=task.members is not None)
            if not task.is_final:
                print_notice(
                    f"notice: the task is {task.state}; a run's outputs appear when it ends"
                )
            elif task.run is not None and task.run.message:
                print_notice(f"notice: run {task.run.n}: {task.run.message}")
            elif not selected:
                print_notice(
                    "notice: the task left nothing in $INTERTIE_OUTPUT_DIR; "
                    f"to list all its files: intertie task checkpoint {task.id}"
                )
            if download is not None:
                with transfer_progress("downloading") as on_progress:
                    await client.download_outputs(
                        name, download, selected, force=force, on_progress=on_progress
                    )
            return selected

    items = run(call())
    if download is not None and output is Format.TABLE:
        print_lines(str(download / item.path) for item in items)
    else:
        OUTPUTS.print_list(items, output)


def select_paths(
    items: list[FileT], only: list[str], noun: str, *, is_array: bool = False
) -> list[FileT]:
    """Apply the `--path` options. Raises NOT_FOUND if one selects nothing.

    For an array, a pattern applies within each member, unless it matches with the index.
    """
    known = [item.path for item in items]
    patterns = [normalized_pattern(pattern) for pattern in only]
    for index, pattern in enumerate(patterns if is_array else ()):
        if not any(map(OutputPatterns([pattern]).selects, known)):
            patterns[index] = f"*/{pattern}"
    matcher = OutputPatterns(patterns)
    matched = {index for path in known for index in matcher.matching(path)}
    for index, pattern in enumerate(only):
        if index not in matched:
            raise error(
                Reason.NOT_FOUND,
                f"The task has no {noun} {pattern!r}; it has: {abbreviated(known) or 'none'}.",
                remedy="Use one of these paths.",
            )
    return [item for item in items if matcher.selects(item.path)]
