"""`intertie task retry|fence`: what people decide about tasks after failures."""

from typing import Annotated

import typer

from intertie.cli.calling import open_client, run
from intertie.cli.options import Format, Output, Project, TaskId
from intertie.cli.tasks.ending import wait_for
from intertie.cli.tasks.resolve import resolve
from intertie.cli.tasks.views import TASKS
from intertie.model.task import Task


def retry(
    ctx: typer.Context,
    task_id: TaskId,
    reason: Annotated[str, typer.Option("--reason", help="What was changed.")] = "",
    wait_: Annotated[bool, typer.Option("--wait", help="Wait until it has ended.")] = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Have a parked task tried again, from its checkpoint and with all its attempts.

    Of a task that waits and is excluded from a region, it lifts all exclusions.
    """

    async def ask() -> Task:
        async with open_client(ctx, project) as client:
            name = str((await resolve(client, task_id)).name)
            asked = await client.retry_task(name, reason)
            if not wait_:
                return asked
            return (await wait_for(client, [name], timeout_s=None, quiet=False))[0]

    TASKS.many([run(ask())], output)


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
