"""`intertie submit`: pack, upload and create a task, then optionally follow or wait for it."""

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated
from uuid import UUID

import typer

from intertie.base.background import cancel_and_wait
from intertie.cli.clients import call_api, open_client, run
from intertie.cli.options import (
    Format,
    Output,
    Project,
    PropagateExitCode,
    Quiet,
    Verbose,
    Wait,
    WaitTimeout,
    reject_options,
)
from intertie.cli.printing import (
    print_lines,
    print_notice,
    print_structured,
    progress_to_stderr,
)
from intertie.cli.tasks.cost import print_cost
from intertie.cli.tasks.merged_logs import all_ranks, print_lines_of, print_logs
from intertie.cli.tasks.plan_view import (
    print_price,
    print_submit_limit,
    suggest_interruptible,
    warn_about,
    warn_if_unprotected,
)
from intertie.cli.tasks.request_ids import RequestId, derive_request_ids, new_request_id, retry_hint
from intertie.cli.tasks.task_options import DescribedTasks, TaskOptions, with_task_options
from intertie.cli.tasks.transfer_progress import transfer_progress
from intertie.cli.tasks.views import TASK, TASKS
from intertie.cli.tasks.waiting import (
    combined_exit_code,
    interrupted_message,
    run_notices,
    state_line,
    wait_for,
)
from intertie.errors import CallerError, IntertieError, invalid
from intertie.model.names import PIPELINE_LABEL
from intertie.model.schedules import describe_start
from intertie.model.spec import Kind, TaskSpec
from intertie.model.task import Plan, Task
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.calls.packing import pack
from intertie.sdk.calls.pipelines import standalone
from intertie.sdk.calls.upload import OnProgress
from intertie.sdk.client import Client
from intertie.sdk.protojson import json_of
from intertie.sdk.resources import LogChunk

_LAST_LOGS_TIMEOUT_S = 5
_STEPS_PER_NOTICE = 100
_USE_ARRAY = "Use `array` in the task file instead of --count."

Count = Annotated[
    int, typer.Option("--count", min=1, max=100_000, help="Number of copies to submit.")
]
Follow = Annotated[
    bool,
    typer.Option(
        "-f",
        "--follow",
        help="Stream the task's logs. Implies --wait. With -o json, they go to stderr.",
    ),
]
ValidateOnly = Annotated[
    bool,
    typer.Option("--validate-only", help="Validate the task without submitting it."),
]
FailIfUnmatched = Annotated[
    bool, typer.Option("--fail-if-unmatched", help="Fail if no region could ever run it.")
]


@dataclass(slots=True)
class Submission:
    """The options of one `submit` command. `names` collects the tasks as they are created."""

    specs: list[TaskSpec]
    base: Path
    count: int
    wait: bool
    follow: bool
    timeout_s: float | None
    quiet: bool
    brief: bool
    fail_if_unmatched: bool
    request_id: UUID
    is_pipeline: bool
    secrets: Mapping[str, str] = field(repr=False)
    names: list[str] = field(default_factory=list)
    plans: list[Plan] = field(default_factory=list)


@with_task_options
def submit(
    ctx: typer.Context,
    options: TaskOptions,
    project: Project = "",
    count: Count = 1,
    wait: Wait = False,
    follow: Follow = False,
    timeout: WaitTimeout = None,
    propagate: PropagateExitCode = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
    validate_only: ValidateOnly = False,
    fail_if_unmatched: FailIfUnmatched = False,
    request_id: RequestId = None,
    output: Output = Format.TABLE,
) -> None:
    """Upload a task's files and submit it. A file with several YAML documents is a pipeline.

    With --wait, the exit code is 0 (succeeded), 10 (failed), 11 (cancelled), 12 (held) or 13 (timed
    out). Ctrl-C leaves the task running.

    Example: intertie submit task.yaml --set resources.cpu=4 --follow

    Example: intertie submit --gpus H100:1 --memory 32GiB -- python train.py
    """
    _check_options(ctx, output, validate_only=validate_only, wait=wait or follow, quiet=quiet)
    tasks = options.read(ctx)
    if tasks.is_pipeline:
        reject_options(ctx, "--count", why="for a pipeline")
    if validate_only:
        _validate(ctx, tasks, project, output, must_match=fail_if_unmatched)
        return
    submission = Submission(
        tasks.specs,
        tasks.base,
        count,
        wait or follow,
        follow,
        timeout,
        quiet,
        follow and not verbose,
        fail_if_unmatched,
        request_id or new_request_id(),
        tasks.is_pipeline,
        tasks.secrets,
    )
    client = open_client(ctx, project)
    _submit_and_exit(client, options.file, submission, output, propagate=propagate)


def _submit_and_exit(
    client: Client, file: str, submission: Submission, output: Format, *, propagate: bool
) -> None:
    _check_kinds(submission.specs, file)
    call = _submit_with(client, submission, output)
    ended = run(call, lambda: interrupted_message(submission.names))
    raise typer.Exit(combined_exit_code(ended, propagate=propagate))


def _check_kinds(specs: Sequence[TaskSpec], file: str) -> None:
    if any(spec.kind is Kind.SERVICE for spec in specs):
        remedy = f"Run: intertie service deploy {file or 'FILE'}"
        raise invalid("kind", "a service is deployed, not submitted", remedy=remedy)
    if any(spec.kind is Kind.WORKSPACE for spec in specs):
        remedy = f"Run: intertie workspace create --task-file {file or 'FILE'}"
        raise invalid("kind", "a workspace is created, not submitted", remedy=remedy)


def _check_options(
    ctx: typer.Context, output: Format, *, validate_only: bool, wait: bool, quiet: bool
) -> None:
    """Reject options that would have no effect."""
    if ctx.params["follow"] and ctx.params["count"] > 1:
        raise invalid("--follow", "works only with a single task", remedy=_USE_ARRAY)
    if quiet and output is not Format.NAME:
        reject_options(ctx, "--output", why="with --quiet")
    if validate_only:
        reject_options(
            ctx, "--wait", "--follow", "--count", "--request-id", why="with --validate-only"
        )
    if quiet:
        reject_options(ctx, "--verbose", why="with --quiet")
    if not wait:
        reject_options(ctx, "--propagate-exit-code", why="without --wait")
        why = "without --wait. To limit the task's time, use --set run.timeout=DURATION"
        reject_options(ctx, "--timeout", why=why)


def _validate(
    ctx: typer.Context, tasks: DescribedTasks, project: str, output: Format, *, must_match: bool
) -> None:
    specs = tasks.without_secrets()
    base = tasks.base

    async def check(client: Client) -> list[TaskSpec]:
        accepted = []
        for spec in await client.link_pipeline(specs):
            spec = standalone(spec) if len(specs) > 1 else spec
            accepted.append(
                await client.validate_task(spec, base=base, fail_if_unmatched=must_match)
            )
            warn_about(await client.plan_task(spec, base=base), spec.name if len(specs) > 1 else "")
        return accepted

    accepted = call_api(open_client(ctx, project), check)
    if output.is_structured:
        values = [json_of(spec) for spec in accepted]
        print_structured(values[0] if len(values) == 1 else {"specs": values}, output)
    else:
        print_lines(f"{spec.name or 'the task'} is valid" for spec in accepted)


async def _submit_with(client: Client, submission: Submission, output: Format) -> list[Task]:
    async with client:
        return await _submit(client, submission, output)


async def _submit(client: Client, submission: Submission, output: Format) -> list[Task]:
    with retry_hint(submission.request_id), ExitStack() as stack:
        on_progress = stack.enter_context(transfer_progress("uploading"))
        submission.specs = [
            await client.attach_secrets(
                spec, submission.secrets, request_id=str(submission.request_id)
            )
            for spec in await client.link_pipeline(submission.specs)
        ]
        if submission.is_pipeline:
            created = await _create_pipeline(client, submission, on_progress)
        elif submission.count == 1:
            created = await _create_one(client, submission, on_progress)
        else:
            created = []
            await _create_many(client, submission, on_progress)
    if not submission.quiet:
        await _print_advice(client, submission, created)
    if not submission.wait:
        _print_submitted(created, submission, output)
        return []
    if not submission.quiet:
        print_notice(
            f"submitted {', '.join(submission.names[:3])}"
            f"{', ...' if len(submission.names) > 3 else ''}"
        )
    is_single = len(created) == 1 and created[0].members is None
    with progress_to_stderr(output):
        if submission.follow and not is_single:
            ended = await _follow_all(client, submission, created)
        elif submission.follow:
            ended = await _follow(client, submission, all_ranks(created[0]))
        else:
            ended = await _wait(client, submission)
    if submission.follow and not submission.quiet:
        await print_cost(client, ended)
    if not submission.follow or output is not Format.TABLE:
        _print_ended(ended, submission, output)
    return ended


async def _print_advice(client: Client, submission: Submission, created: Sequence[Task]) -> None:
    warn_if_unprotected(submission.specs)
    if not submission.brief:
        suggest_interruptible(submission.specs)
    for task in created:
        print_submit_limit(task)
        if text := describe_start(task):
            print_notice(f"{task.display_name or 'the task'} {text}")
    # The task already exists, so an error here could make the user submit it twice.
    with suppress(IntertieError):
        names = submission.names[len(submission.plans) : len(submission.specs)]
        explained = await run_concurrently(client.explain_task(name) for name in names)
        for i, plan in enumerate((*submission.plans, *explained)):
            step = created[i].display_name if len(submission.specs) > 1 else ""
            is_many = submission.count > 1 or created[i].members is not None
            each = f"each task of {step}" if step else "each task"
            print_price(plan, each if is_many else step)
            warn_about(plan, step)


async def _wait(client: Client, submission: Submission) -> list[Task]:
    return await wait_for(
        client,
        submission.names,
        timeout_s=submission.timeout_s,
        quiet=submission.quiet,
        brief=submission.brief,
    )


async def _follow(client: Client, submission: Submission, ranks: range) -> list[Task]:
    """Stream logs and state changes. Print the final state after the last log output."""

    async def copy() -> list[Task]:
        chunks = client.follow_logs(submission.names[0], ranks=ranks)
        await print_lines_of(chunks, with_rank=len(ranks) > 1)
        return []

    waiting = wait_for(
        client,
        submission.names,
        timeout_s=submission.timeout_s,
        quiet=submission.quiet,
        print_final=False,
        brief=submission.brief,
    )
    _, ended = await run_concurrently([copy(), waiting])
    if not submission.quiet:
        print_notice(state_line(ended[0]))
    return ended


async def _follow_all(client: Client, submission: Submission, tasks: Sequence[Task]) -> list[Task]:
    """Stream the logs of an array or a pipeline while waiting for it."""

    async def read(task: Task) -> AsyncGenerator[LogChunk, None]:
        async for chunk in client.follow_logs(str(task.name), ranks=all_ranks(task)):
            yield chunk
        if task.group and not submission.quiet:  # The watch reports only the array.
            member = await client.get_task(str(task.name))
            for notice in run_notices(member, member.runs):
                print_notice(notice)

    logs = asyncio.create_task(print_logs(client, tasks, read, follow=True))
    try:
        ended = await _wait(client, submission)
        # The logs of tasks that wait for a held task would never end.
        is_over = all(task.is_final for task in ended)
        with suppress(TimeoutError):
            async with asyncio.timeout(None if is_over else _LAST_LOGS_TIMEOUT_S):
                await logs
        return ended
    finally:
        await cancel_and_wait(logs)


async def _create_one(
    client: Client, submission: Submission, on_progress: OnProgress | None
) -> list[Task]:
    task = await client.create_task(
        submission.specs[0],
        base=submission.base,
        request_id=str(submission.request_id),
        fail_if_unmatched=submission.fail_if_unmatched,
        on_progress=on_progress,
        on_plan=None if submission.quiet else submission.plans.append,
    )
    submission.names.append(str(task.name))
    return [task]


async def _create_pipeline(
    client: Client, submission: Submission, on_progress: OnProgress | None
) -> list[Task]:
    def on_task(task: Task) -> None:
        submission.names.append(str(task.name))
        if len(submission.names) % _STEPS_PER_NOTICE == 0 and not submission.quiet:
            print_notice(f"submitted {len(submission.names)} of {len(submission.specs)} tasks")

    if len(submission.specs) > _STEPS_PER_NOTICE and not submission.quiet:
        print_notice(f"checking {len(submission.specs)} tasks")
    try:
        tasks = await client.create_pipeline(
            submission.specs,
            base=submission.base,
            request_id=str(submission.request_id),
            fail_if_unmatched=submission.fail_if_unmatched,
            on_progress=on_progress,
            on_task=on_task,
        )
    except CallerError:
        if submission.names:
            print_notice(
                f"only {len(submission.names)} of {len(submission.specs)} tasks were submitted; "
                f"to submit the rest, add --request-id {submission.request_id}"
            )
        raise
    if not submission.quiet and tasks[0].spec is not None:
        selector = f"{PIPELINE_LABEL}={tasks[0].spec.labels[PIPELINE_LABEL]}"
        print_notice(f"to list, wait for or cancel this pipeline, use --label {selector}")
    return tasks


async def _create_many(
    client: Client, submission: Submission, on_progress: OnProgress | None
) -> None:
    (spec,) = await client.save_workspace_inputs(submission.specs, base=submission.base)
    packed = pack(await client.measure_latency(spec), submission.base)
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
    if not submission.quiet:
        print_submit_limit(first)
    submission.names += [result.task for result in results if result.task]
    refused = [result.error for result in results if result.error is not None]
    if refused:
        print_notice(
            f"{len(refused)} of {submission.count} tasks were refused; the others were submitted"
        )
        raise refused[0]


def _print_submitted(created: Sequence[Task], submission: Submission, output: Format) -> None:
    structure = output.is_structured and not submission.quiet
    if structure and len(created) == 1 and not submission.is_pipeline:
        TASK.print_one(created[0], output)
    elif structure and created:
        TASKS.print_list(created, output)
    elif structure:
        print_structured({"tasks": [{"name": name} for name in submission.names]}, output)
    elif len(created) > 1 and output is not Format.NAME and not submission.quiet:
        TASKS.print_list(created, output)
    elif output is Format.NAME or submission.quiet or len(submission.names) > 1:
        print_lines(submission.names)
    else:
        print_lines([f"submitted {submission.names[0]}"])


def _print_ended(ended: Sequence[Task], submission: Submission, output: Format) -> None:
    if submission.quiet:
        print_lines(str(task.name) for task in ended)
    elif len(ended) == 1 and not submission.is_pipeline:
        TASK.print_one(ended[0], output)
    else:
        TASKS.print_list(ended, output)
