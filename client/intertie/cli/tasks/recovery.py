"""`intertie task retry|fence`: manual recovery after failures."""

from typing import Annotated

import typer

from intertie.cli.clients import open_client, run
from intertie.cli.options import (
    Attestation,
    Format,
    Output,
    Project,
    TaskId,
    TaskReason,
    Wait,
    WaitTimeout,
    reject_options,
)
from intertie.cli.tasks.views import TASKS
from intertie.cli.tasks.waiting import combined_exit_code, wait_for
from intertie.model.task import Task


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
    from_start: Annotated[
        bool,
        typer.Option(
            "--from-start", help="Start without the checkpoint. All earlier work counts as lost."
        ),
    ] = False,
    reason: TaskReason = "",
    wait_: Wait = False,
    timeout: WaitTimeout = None,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Restart a failed, timed-out or held task from its checkpoint, and reset its attempts.

    For an array, retry its failed and held members. Tasks that failed because they depend on this
    one wait for it again. For a pending task that is excluded from a region, lift all exclusions.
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
            name = str((await client.find_task(task_id)).name)
            updated = await client.retry_task(
                name, reason, limits=limits, previous_checkpoint=previous, from_start=from_start
            )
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
    attest: Attestation,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Force-fence a run in an unreachable region, so that the task can be rescheduled.

    For administrators. Your attestation is stored with the run. If the run is still alive, the task
    runs twice. Intertie ignores the results of the old run, but cannot prevent its side effects,
    such as writes to other systems.

    Example: intertie task fence finetune --attest "the site has no power"
    """

    async def call() -> Task:
        async with open_client(ctx, project) as client:
            name = str((await client.find_task(task_id, any_user=True)).name)
            return await client.fence_run(name, attest)

    TASKS.print_list([run(call())], output)
