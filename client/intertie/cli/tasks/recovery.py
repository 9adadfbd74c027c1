"""`intertie task retry|fence`: manual recovery after failures."""

from typing import Annotated

import typer

from intertie.cli.clients import call_api, open_client, run
from intertie.cli.options import (
    AcceptWriters,
    Attestation,
    Format,
    Output,
    Project,
    TaskId,
    TaskReason,
    Wait,
    WaitTimeout,
    Yes,
    confirm,
    reject_options,
)
from intertie.cli.printing import print_notice
from intertie.cli.tasks.views import TASKS
from intertie.cli.tasks.waiting import combined_exit_code, wait_for
from intertie.formats.text import format_age
from intertie.identity.spiffe import Role
from intertie.model.snapshot_choice import retry_notice
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.calls.names import find_task
from intertie.sdk.client import Client

FromStart = Annotated[
    bool,
    typer.Option(
        "--from-start",
        help="Start without the checkpoint, and with the present inputs and packages. All earlier "
        "work counts as lost.",
    ),
]
AcceptOutputs = Annotated[
    bool,
    typer.Option(
        "--accept-outputs",
        help="Let a task succeed that is held for a cut output or an incomplete restore.",
    ),
]


def _print_retry_notice(task: Task) -> None:
    resume = f" with --resume-from {task.id}" if task.checkpoint else ""
    print_notice(
        "notice: a retry runs the files as they were submitted. "
        f"If you have edited them, cancel it and submit again{resume}."
    )


def retry(
    ctx: typer.Context,
    task_id: TaskId,
    changes: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            metavar="KEY=VALUE",
            help="Raise run.timeout, resources.memory, resources.disk, budget.total, "
            "budget.per_hour or tolerance.deadline. Repeatable.",
        ),
    ] = None,
    previous: Annotated[
        bool,
        typer.Option("--previous-checkpoint", help="Resume from the snapshot before the newest."),
    ] = False,
    from_start: FromStart = False,
    accept_outputs: AcceptOutputs = False,
    accept_writers: AcceptWriters = None,
    reason: TaskReason = "",
    wait_: Wait = False,
    timeout: WaitTimeout = None,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Restart a failed, timed-out or held task from its checkpoint, and reset its attempts.

    For an array, retry its failed and held members. --set also applies to its pending members, but
    not to those that a region has. Tasks that failed because they depend on this one wait for it
    again. For a pending task, apply --set and lift all exclusions from regions.
    A task that waits for its checkpoint tries again at once, or gives it up with --from-start.
    With --wait, exit as `submit --wait` does.

    Example: intertie task retry finetune --set run.timeout=8h --wait
    """
    # Imported here because the task file parser would slow down every `task` command.
    from intertie.cli.tasks.specs import parse_changes
    from intertie.formats.specfile import parse_retry_limits

    if not wait_:
        reject_options(ctx, "--timeout", why="without --wait")
    limits = parse_retry_limits(parse_changes(changes))

    async def call() -> Task:
        async with open_client(ctx, project) as client:
            before = await client.find_task(task_id)
            name = str(before.name)
            updated = await client.retry_task(
                name,
                reason,
                limits=limits,
                previous_checkpoint=previous,
                from_start=from_start,
                accept_outputs=accept_outputs,
                accept_writers=accept_writers or (),
            )
            if not (updated.is_workspace or accept_outputs):
                _print_retry_notice(updated)
                if not (from_start or previous) and (notice := retry_notice(before)):
                    print_notice(f"warning: {notice}")
            if not wait_:
                return updated
            return (await wait_for(client, [name], timeout_s=timeout, quiet=False))[0]

    task = run(call())
    TASKS.print_list([task], output)
    if wait_:
        raise typer.Exit(combined_exit_code([task], propagate=False))


def fence(
    ctx: typer.Context,
    task_id: TaskId,
    attest: Attestation = "",
    yes: Yes = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Declare a run in an unreachable region or node dead, and resume from its last checkpoint.

    It also works for a workspace. If the old run is still alive, the task runs twice. Intertie
    ignores its results, but cannot prevent its side effects, such as writes to other systems.

    The old run stays billable for 10 minutes. It counts against the device quota until its end is
    reported. An administrator must pass --attest, which ends that at once.

    Example: intertie task fence finetune
    """

    async def find(client: Client) -> tuple[Task, bool]:
        connection = client.connection
        is_admin = not (
            connection.is_in_run or connection.identity.current.identity.role is Role.PROJECT
        )
        # An administrator is not asked to confirm, and the newest task may be anybody's.
        task = await find_task(client, task_id, any_user=is_admin, must_be_unique=is_admin)
        return task, is_admin

    task, is_admin = call_api(open_client(ctx, project), find)
    if not is_admin and task.live_run is not None:
        print_notice(_risk(task))
        confirm(f"Fence {task.display_name or task.id} of {task.user}?", yes=yes)
    name = str(task.name)
    after = call_api(open_client(ctx, project), lambda client: client.fence_run(name, attest))
    TASKS.print_list([after], output)
    if after.is_workspace and after.held is not None:
        print_notice(f"It is stopped. To continue: {after.held.remedy}")


def _risk(task: Task) -> str:
    """Say what a user loses and risks by fencing the current run."""
    run = task.runs[-1]
    origin = task.checkpoint_origin
    loss = "The task has no checkpoint, so all of its work is lost."
    if task.checkpoint is not None and origin is not None:
        ref = task.checkpoint
        loss = f"Work after snapshot {ref.step}, saved {format_age(ref.committed_ms)} ago, is lost."
        if task.state is TaskState.UNKNOWN and origin.region == run.region and not origin.in_s3:
            loss += f" Only {run.region} has it: the task waits for it, or uses an older copy."
    return (
        f"Run {run.n} in {run.region} may still be running. If so, the task runs twice: both runs "
        "can write to other systems, and both are billed. The old run counts against your budgets "
        f"and device quota until its end is reported. {loss}"
    )
