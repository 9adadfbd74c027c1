"""`intertie task update`: change a task that waits or runs."""

from typing import Annotated

import typer

from intertie.cli.clients import call_api, open_client
from intertie.cli.options import Format, Output, Project, TaskId, TaskReason
from intertie.cli.printing import print_notice
from intertie.cli.tasks.views import TASKS
from intertie.model.task import Task
from intertie.sdk.client import Client


def update(
    ctx: typer.Context,
    task_id: TaskId,
    changes: Annotated[
        list[str],
        typer.Option(
            "--set",
            metavar="KEY=VALUE",
            help="Change run.timeout, tolerance.deadline, budget.total, budget.per_hour, priority, "
            "max_parallel or, while the task waits, a field of resources, estimate or placement. "
            "Repeatable.",
        ),
    ],
    reason: TaskReason = "",
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Change the limits or the priority of a waiting or running task, or of an array.

    The task keeps its age in the queue, unless it asks for more devices. The command waits up to
    30s for the task's region, and fails if the change is refused or is still pending.

    Example: intertie task update finetune --set run.timeout=8h
    """
    from intertie.cli.tasks.specs import parse_changes  # slow to import

    values = parse_changes(changes)

    async def call(client: Client) -> Task:
        return await client.update_task(str((await client.find_task(task_id)).name), values, reason)

    task = call_api(open_client(ctx, project), call)
    print_notice(f"changed {', '.join(changes)}")
    TASKS.print_list([task], output)
