"""`intertie task delete`."""

import typer

from intertie.cli.clients import call_api, open_client
from intertie.cli.options import Format, Output, Project, Yes, confirm
from intertie.cli.printing import print_lines, print_notice, print_structured
from intertie.cli.tasks.resolve import AllUsers, Selector, TaskIds, select
from intertie.sdk.client import Client


def delete(
    ctx: typer.Context,
    task_ids: TaskIds = None,
    selector: Selector = None,
    all_users: AllUsers = False,
    yes: Yes = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Permanently delete finished tasks with their files, secrets, logs, outputs and checkpoints.

    Metering records stay, and so do files that other tasks use. Cancel a running task first.
    With --all-users, the command asks before it deletes the tasks of others.

    Example: intertie task delete --label stage=test
    """

    async def find(client: Client) -> tuple[list[str], list[str]]:
        # Otherwise, each repetition of the command would delete the next older task.
        tasks = await select(client, task_ids, selector, all_users=all_users, must_be_unique=True)
        others = {task.user for task in tasks} - {client.connection.user}
        return list(dict.fromkeys(str(task.name) for task in tasks)), sorted(others)

    names, others = call_api(open_client(ctx, project), find)
    if selector and others:
        confirm(f"The labels match tasks of {', '.join(others)}. Delete those too?", yes=yes)
    pending = call_api(open_client(ctx, project), lambda client: client.delete_tasks(names))
    if output.is_structured:
        print_structured({"deleted": names, "pending_regions": pending}, output)
    else:
        print_lines(name if output is Format.NAME else f"deleted {name}" for name in names)
    for region in pending:
        print_notice(f"notice: {region} has not confirmed yet; it deletes its copy when it can")
