"""`intertie task checkpoint`: list, download or save a task's checkpoint."""

from pathlib import Path
from typing import Annotated

import typer

from intertie.base.values import changed
from intertie.cli.clients import open_client, run
from intertie.cli.options import Format, Output, Project, TaskId, WaitTimeout, reject_options
from intertie.cli.printing import Column, View, print_notice, print_result
from intertie.cli.tasks.files import Paths, select_paths
from intertie.cli.tasks.resolve import resolve_newest
from intertie.cli.tasks.transfer_progress import transfer_progress
from intertie.formats.text import format_size
from intertie.model.spec import FileRef
from intertie.model.task import Task
from intertie.model.texts import abbreviated
from intertie.sdk.calls.checkpoints import Checkpoint
from intertie.sdk.calls.save import SAVE_TIMEOUT_S
from intertie.sdk.protojson import json_of

FILES: View[FileRef] = View(
    "files",
    (
        Column("PATH", lambda file: f"{file.path}/" if file.directory else file.path),
        Column(
            "SIZE", lambda file: f"-> {file.symlink}" if file.symlink else format_size(file.size)
        ),
        Column("SHA256", lambda file: file.sha256, wide=True),
    ),
    lambda file: file.path,
    json_of,
)
LastDisk = Annotated[
    bool,
    typer.Option(
        "--last-disk", help="Use what a run left and no run restores, such as a torn save."
    ),
]


def checkpoint(
    ctx: typer.Context,
    task_id: TaskId,
    download: Annotated[
        Path | None, typer.Option("--download", metavar="DIR", help="Write the files into DIR.")
    ] = None,
    only: Paths = None,
    force: Annotated[bool, typer.Option("--force", help="Overwrite existing files.")] = False,
    previous: Annotated[
        bool, typer.Option("--previous", help="Use the snapshot before the newest.")
    ] = False,
    last_disk: LastDisk = False,
    run_number: Annotated[
        int | None,
        typer.Option("--run", min=1, help="Use what this run wrote last, as before a restart."),
    ] = None,
    rank: Annotated[
        int,
        typer.Option("--rank", min=0, help="Rank to use when several ranks wrote the same path."),
    ] = 0,
    save: Annotated[
        bool, typer.Option("--save", help="Take a snapshot now, and wait until it is stored.")
    ] = False,
    timeout: WaitTimeout = None,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """List, download or save a task's checkpoint.

    If the task has no checkpoint, the command uses the files that its last run left on its disk.

    Example: intertie task checkpoint finetune --download ./checkpoint
    """
    if last_disk:
        reject_options(ctx, "--previous", why="with --last-disk")
    if save:
        reject_options(ctx, "--previous", "--last-disk", "--run", why="with --save")
        task = run(_save(ctx, project, task_id, SAVE_TIMEOUT_S if timeout is None else timeout))
        if download is None:
            _print_saved(task, output)
            return
        task_id = task.id
    else:
        reject_options(ctx, "--timeout", why="without --save")

    async def fetch() -> Checkpoint:
        async with open_client(ctx, project) as client:
            name = str((await resolve_newest(client, task_id)).name)
            snapshot = await client.get_checkpoint(
                name, rank=rank, previous=previous, run=run_number or 0, last_disk=last_disk
            )
            files = select_paths(list(snapshot.files), only or [], "file")
            snapshot = changed(snapshot, files=tuple(files))
            for directory, source in snapshot.directories.items():
                print_notice(f"{directory} has the saved files of {source}")
            if download is not None:
                with transfer_progress("downloading") as on_progress:
                    warnings = await client.download_checkpoint(
                        snapshot, download, force=force, on_progress=on_progress
                    )
                for warning in warnings:
                    print_notice(f"warning: {warning}")
            return snapshot

    snapshot = run(fetch())
    FILES.print_list(snapshot.files, output)
    if snapshot.shadowed:
        print_notice(
            f"other ranks have their own {abbreviated(snapshot.shadowed)}; select with --rank"
        )


async def _save(ctx: typer.Context, project: str, task_id: str, timeout_s: float) -> Task:
    async with open_client(ctx, project) as client:
        name = str((await client.find_task(task_id)).name)
        return await client.save_checkpoint(name, timeout_s=timeout_s, on_status=print_notice)


def _print_saved(task: Task, output: Format) -> None:
    ref = task.checkpoint
    assert ref is not None, "a saved task has a checkpoint"
    fields = {"task": str(task.name), "snapshot": ref.step, "sizeBytes": ref.size}
    print_result(fields, output, [f"saved snapshot {ref.step} ({format_size(ref.size)})"])
