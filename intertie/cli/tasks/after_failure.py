"""`intertie task retry|fence`: what people decide about tasks after failures."""

from typing import Annotated

import typer

from intertie.cli.calling import open_client, run
from intertie.cli.options import Format, Output, Project, TaskId
from intertie.cli.tasks.ending import wait_for, worst
from intertie.cli.tasks.resolve import resolve
from intertie.cli.tasks.views import TASKS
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
    reason: Annotated[str, typer.Option("--reason", help="What was changed.")] = "",
    wait_: Annotated[bool, typer.Option("--wait", help="Wait until it has ended.")] = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Restart a failed, timed-out or held task from its checkpoint, with all its attempts.

    For a pending task that is excluded from a region, lift all exclusions. With --wait, exit as
    `submit --wait` does.

    Example: intertie task retry finetune --set run.timeout=8h --wait
    """
    # Imported here because the task file parser would slow down every `task` command.
    from intertie.cli.tasks.specs import parse_changes
    from intertie.sdk.specfile import parse_retry_limits

    limits = parse_retry_limits(parse_changes(changes))

    async def ask() -> Task:
        async with open_client(ctx, project) as client:
            name = str((await resolve(client, task_id)).name)
            asked = await client.retry_task(
                name, reason, limits=limits, previous_checkpoint=previous
            )
            if not wait_:
                return asked
            return (await wait_for(client, [name], timeout_s=None, quiet=False))[0]

    task = run(ask())
    TASKS.many([task], output)
    if wait_:
        raise typer.Exit(worst([task], propagate=False))


def fence(
    ctx: typer.Context,
    task_id: TaskId,
    attest: Annotated[
        str, typer.Option("--attest", help="How you know that no process of its run lives.")
    ],
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Vouch that the run of a region that is gone is dead, so that the task runs elsewhere.

    For administrators. Your word is kept with the run. If the run lives after all, the task runs
    twice: only its effects are fenced.
    """

    async def ask() -> Task:
        async with open_client(ctx, project) as client:
            name = str((await resolve(client, task_id)).name)
            return await client.fence_run(name, attest)

    TASKS.many([run(ask())], output)
