"""`intertie task outputs`."""

from pathlib import Path
from typing import Annotated, TypeVar

import typer

from intertie.cli.clients import open_client, run
from intertie.cli.options import Format, Output, Project, TaskId
from intertie.cli.printing import print_lines, print_notice
from intertie.cli.tasks.resolve import resolve_newest
from intertie.cli.tasks.transfer_progress import transfer_progress
from intertie.cli.tasks.views import OUTPUTS
from intertie.errors import Reason, error, invalid
from intertie.model.outputs import OutputPatterns, TaskOutput, normalized_pattern
from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated

Paths = Annotated[
    list[str] | None,
    typer.Option("--path", metavar="GLOB", help="Only this file, directory or glob. Repeatable."),
]
FileT = TypeVar("FileT", bound=FileRef)


def outputs(
    ctx: typer.Context,
    task_id: TaskId,
    download: Annotated[
        Path | None,
        typer.Option("--download", metavar="DIR", help="Download the outputs into DIR."),
    ] = None,
    only: Paths = None,
    number: Annotated[
        int, typer.Option("--run", min=0, help="What this run left, instead of the last one.")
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
                    "notice: the task has no outputs; "
                    f"to list all its files: intertie task checkpoint {task.id}"
                )
            earlier = [each.n for each in task.runs if each.outputs and each.n < task.result_run]
            if earlier and not (listed or number):
                command = f"intertie task outputs {task.id} --run {earlier[-1]}"
                print_notice(f"notice: an earlier run has left files: {command}")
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
