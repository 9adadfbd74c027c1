"""`intertie submit`: pack, upload and create a task, then optionally follow or wait for it."""

from collections.abc import Sequence
from contextlib import ExitStack, aclosing, suppress
from dataclasses import dataclass, field
from typing import Annotated
from uuid import UUID

import typer
from rich.console import Console
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TransferSpeedColumn

from intertie.cli.clients import open_client, run
from intertie.cli.options import (
    Format,
    Output,
    Project,
    PropagateExitCode,
    Quiet,
    Wait,
    WaitTimeout,
    reject_options,
)
from intertie.cli.printing import print_lines, print_notice, print_structured, should_show_progress
from intertie.cli.tasks import inline
from intertie.cli.tasks.files import write_chunk
from intertie.cli.tasks.log_tail import failed_rank, show_stderr_tail
from intertie.cli.tasks.plan_view import warn_about
from intertie.cli.tasks.request_ids import RequestId, derive_request_ids, new_request_id, retry_hint
from intertie.cli.tasks.resolve import resolve
from intertie.cli.tasks.specs import Changes, LoadedTask, TaskFile, read_task
from intertie.cli.tasks.views import TASK, TASKS
from intertie.cli.tasks.waiting import (
    combined_exit_code,
    has_failed,
    interrupted_message,
    state_line,
    wait_for,
)
from intertie.errors import IntertieError, invalid
from intertie.model.task import Task
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.calls.packing import pack
from intertie.sdk.calls.upload import OnProgress
from intertie.sdk.calls.upload import Progress as Sent
from intertie.sdk.client import Client
from intertie.sdk.protojson import json_of
from intertie.values import changed


@dataclass(slots=True)
class Submission:
    """The options of one `submit` command. `names` collects the tasks as they are created."""

    loaded: LoadedTask
    count: int
    wait: bool
    follow: bool
    timeout_s: float | None
    quiet: bool
    fail_if_unmatched: bool
    request_id: UUID
    names: list[str] = field(default_factory=list)


def submit(
    ctx: typer.Context,
    file: TaskFile = "",
    changes: Changes = None,
    gpus: inline.Gpus = "",
    cpu: inline.Cpu = "",
    memory: inline.Memory = "",
    disk: inline.Disk = "",
    nodes: inline.Nodes = "",
    image: inline.Image = "",
    env: inline.Env = None,
    workdir: inline.Workdir = None,
    name: Annotated[str, typer.Option("--name", help="Override the display name.")] = "",
    resume_from: Annotated[
        str,
        typer.Option("--resume-from", metavar="TASK", help="Start from this task's checkpoint."),
    ] = "",
    project: Project = "",
    count: Annotated[
        int, typer.Option("--count", min=1, max=100_000, help="Number of copies to submit.")
    ] = 1,
    wait: Wait = False,
    follow: Annotated[
        bool, typer.Option("--follow", help="Stream the task's logs. Implies --wait.")
    ] = False,
    timeout: WaitTimeout = None,
    propagate: PropagateExitCode = False,
    quiet: Quiet = False,
    validate_only: Annotated[
        bool, typer.Option("--validate-only", help="Validate the task without submitting it.")
    ] = False,
    fail_if_unmatched: Annotated[
        bool, typer.Option("--fail-if-unmatched", help="Fail if no region could ever run it.")
    ] = False,
    request_id: RequestId = None,
    output: Output = Format.TABLE,
) -> None:
    """Upload a task's files and submit it.

    With --wait, the exit code is 0 (succeeded), 10 (failed), 11 (cancelled), 12 (held) or 13 (timed
    out). Ctrl-C leaves the task running.

    Example: intertie submit task.yaml --set resources.cpu=4 --follow

    Example: intertie submit --gpus H100:1 --memory 32GiB -- python train.py
    """
    _check_options(ctx, validate_only=validate_only, wait=wait or follow)
    if quiet and output is not Format.NAME:
        reject_options(ctx, "--output", why="with --quiet")
    fields = {"resources.accelerators": gpus, "resources.cpu": cpu, "resources.memory": memory}
    fields |= {"resources.disk": disk, "gang.nodes": nodes, "run.image": image, "name": name}
    options = inline.inline_changes(ctx, file, fields, env or (), workdir)
    loaded = read_task(file, [*options, *(changes or ())])
    if follow and (count > 1 or loaded.spec.array > 1):
        raise invalid(
            "--follow",
            "works only with a single task",
            remedy="Use intertie task logs for each task.",
        )
    if source := resume_from or loaded.spec.resume_from:
        source = run(_full_name(ctx, project, source))
        loaded = LoadedTask(changed(loaded.spec, resume_from=source), loaded.base)
    if validate_only:
        _validate(ctx, loaded, project, output, must_match=fail_if_unmatched)
        return
    request_id = request_id or new_request_id()
    submission = Submission(
        loaded, count, wait or follow, follow, timeout, quiet, fail_if_unmatched, request_id
    )

    async def call() -> list[Task]:
        async with open_client(ctx, project) as client:
            return await _submit(client, submission, output)

    ended = run(call(), lambda: interrupted_message(submission.names))
    raise typer.Exit(combined_exit_code(ended, propagate=propagate))


def _check_options(ctx: typer.Context, *, validate_only: bool, wait: bool) -> None:
    """Reject options that would have no effect."""
    if validate_only:
        reject_options(
            ctx, "--wait", "--follow", "--count", "--request-id", why="with --validate-only"
        )
    if not wait:
        reject_options(ctx, "--timeout", "--propagate-exit-code", why="without --wait")


async def _full_name(ctx: typer.Context, project: str, task: str) -> str:
    async with open_client(ctx, project) as client:
        return str((await resolve(client, task)).name)


def _validate(
    ctx: typer.Context, loaded: LoadedTask, project: str, output: Format, *, must_match: bool
) -> None:
    async def check() -> None:
        async with open_client(ctx, project) as client:
            spec = await client.validate_task(
                loaded.spec, base=loaded.base, fail_if_unmatched=must_match
            )
            warn_about(await client.plan_task(spec))
        if output in (Format.JSON, Format.YAML):
            print_structured(json_of(spec), output)
        else:
            print_lines([f"{spec.name or 'the task'} is valid"])

    run(check())


async def _submit(client: Client, submission: Submission, output: Format) -> list[Task]:
    with retry_hint(submission.request_id), ExitStack() as stack:
        on_progress = upload_progress(stack)
        if submission.count == 1:
            created = await _create_one(client, submission, on_progress)
        else:
            created = []
            await _create_many(client, submission, on_progress)
    if not submission.quiet:
        # The task already exists, so an error here could make the user submit it twice.
        with suppress(IntertieError):
            warn_about(await client.explain_task(submission.names[0]))
    if not submission.wait:
        _print_submitted(created, submission, output)
        return []
    if not submission.quiet:
        print_notice(
            f"submitted {', '.join(submission.names[:3])}"
            f"{', ...' if len(submission.names) > 3 else ''}"
        )
    ended = await (_follow if submission.follow else _wait)(client, submission)
    if not submission.follow or output is not Format.TABLE:
        _print_ended(ended, submission, output)
    return ended


async def _wait(client: Client, submission: Submission) -> list[Task]:
    return await wait_for(
        client, submission.names, timeout_s=submission.timeout_s, quiet=submission.quiet
    )


async def _follow(client: Client, submission: Submission) -> list[Task]:
    """Stream logs and state changes. Print the final state after the last log output."""

    async def copy() -> list[Task]:
        async with aclosing(client.follow_logs(submission.names[0])) as chunks:
            async for chunk in chunks:
                write_chunk(chunk)
        return []

    waiting = wait_for(
        client,
        submission.names,
        timeout_s=submission.timeout_s,
        quiet=submission.quiet,
        print_final=False,
    )
    _, ended = await run_concurrently([copy(), waiting])
    if not submission.quiet:
        print_notice(state_line(ended[0]))
        if has_failed(ended[0]) and ended[0].run and failed_rank(ended[0].run):
            await show_stderr_tail(client, ended[0])  # only rank 0 was followed
    return ended


async def _create_one(
    client: Client, submission: Submission, on_progress: OnProgress | None
) -> list[Task]:
    """Create one task, or all members of one array."""
    first = await client.create_task(
        submission.loaded.spec,
        base=submission.loaded.base,
        request_id=str(submission.request_id),
        fail_if_unmatched=submission.fail_if_unmatched,
        on_progress=on_progress,
    )
    created = [first]
    if first.group:
        created = [task async for task in client.list_tasks(f'group = "{first.group}"')]
    submission.names += [str(task.name) for task in created]
    return created


async def _create_many(
    client: Client, submission: Submission, on_progress: OnProgress | None
) -> None:
    packed = pack(await client.measure_latency(submission.loaded.spec), submission.loaded.base)
    await client.upload(packed, on_progress)
    # The first task is created alone, because a batch does not support fail_if_unmatched.
    first = await client.create_task(
        packed.spec,
        request_id=str(submission.request_id),
        fail_if_unmatched=submission.fail_if_unmatched,
    )
    request_ids = derive_request_ids(submission.request_id, submission.count - 1)
    results = await client.create_tasks([packed.spec] * len(request_ids), request_ids=request_ids)
    submission.names.append(str(first.name))
    submission.names += [result.task for result in results if result.task]
    if first.group:  # `names` has only the first member of each array so far.
        filters = [f'group = "{name.rpartition("/")[2]}"' for name in submission.names]
        submission.names = [
            str(task.name) for each in filters async for task in client.list_tasks(each)
        ]
    refused = [result.error for result in results if result.error is not None]
    if refused:
        print_notice(
            f"{len(refused)} of {submission.count} tasks were refused; the others were submitted"
        )
        raise refused[0]


def _print_submitted(created: Sequence[Task], submission: Submission, output: Format) -> None:
    structure = output in (Format.JSON, Format.YAML) and not submission.quiet
    if structure and len(created) == 1:
        TASK.print_one(created[0], output)
    elif structure and created:
        TASKS.print_list(created, output)
    elif structure:
        print_structured({"tasks": [{"name": name} for name in submission.names]}, output)
    elif output is Format.NAME or submission.quiet or len(submission.names) > 1:
        print_lines(submission.names)
    else:
        print_lines([f"submitted {submission.names[0]}"])


def _print_ended(ended: Sequence[Task], submission: Submission, output: Format) -> None:
    if submission.quiet:
        print_lines(str(task.name) for task in ended)
    elif len(ended) == 1:
        TASK.print_one(ended[0], output)
    else:
        TASKS.print_list(ended, output)


def upload_progress(stack: ExitStack) -> OnProgress | None:
    """Show an upload progress bar if stderr is a terminal, and return its callback."""
    if not should_show_progress():
        return None
    bar = Progress(
        TextColumn("uploading"),
        BarColumn(),
        DownloadColumn(),
        TransferSpeedColumn(),
        console=Console(stderr=True),
        transient=True,
    )
    task = bar.add_task("uploading", visible=False)
    stack.enter_context(bar)

    def on_progress(sent: Sent) -> None:
        bar.update(task, completed=sent.done, total=sent.total, visible=sent.total > 0)

    return on_progress
