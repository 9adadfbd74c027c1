"""`intertie task cancel`."""

from typing import Annotated

import typer

from intertie.base.values import changed
from intertie.cli.clients import open_client, run
from intertie.cli.errors import print_error
from intertie.cli.options import Format, Output, Project, TaskReason, WaitTimeout, reject_options
from intertie.cli.printing import print_notice, print_status, should_show_progress
from intertie.cli.tasks.resolve import AllUsers, Selector, TaskIds, select
from intertie.cli.tasks.views import TASKS
from intertie.errors import IntertieError, Reason
from intertie.model.task import Task
from intertie.sdk.client import Client

MAX_ERRORS = 10


def cancel(
    ctx: typer.Context,
    task_ids: TaskIds = None,
    selector: Selector = None,
    all_users: AllUsers = False,
    reason: TaskReason = "",
    wait_: Annotated[bool, typer.Option("--wait", help="Wait until the task has stopped.")] = False,
    timeout: WaitTimeout = None,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Cancel tasks or arrays. A task stays CANCELLING until its region confirms the stop.

    If some of several tasks cannot be cancelled, the others still are, and the exit code is not 0.

    Example: intertie task cancel --label team=vision
    """
    if not wait_:
        reject_options(ctx, "--timeout", why="without --wait")

    async def call() -> tuple[list[Task], list[IntertieError]]:
        async with open_client(ctx, project) as client:
            tasks = await select(client, task_ids, selector, all_users=all_users)
            errors: list[IntertieError] = []
            if task_ids and len(tasks) == 1:
                tasks = [await client.cancel_task(str(tasks[0].name), reason)]
            else:
                tasks, errors = await _cancel_all(client, tasks, reason)
            if wait_ and (stopping := [str(task.name) for task in tasks if not task.is_final]):
                from intertie.cli.tasks.waiting import wait_for  # slow to import

                ended = await wait_for(client, stopping, timeout_s=timeout, quiet=False)
                by_id = {task.id: task for task in ended}
                tasks = [by_id.get(task.id, task) for task in tasks]
            return tasks, errors

    tasks, errors = run(call())
    TASKS.print_list(tasks, output)
    if errors:
        exit_codes = [print_error(exc, "") for exc in errors[:MAX_ERRORS]]
        print_notice(f"{len(errors)} of {len(tasks) + len(errors)} tasks were not cancelled.")
        raise typer.Exit(exit_codes[0])


async def _cancel_all(
    client: Client, tasks: list[Task], reason: str
) -> tuple[list[Task], list[IntertieError]]:
    """Return the tasks that are cancelled or have ended, and the errors of the others."""
    latest = {str(task.name): task for task in tasks}
    names = [name for name, task in latest.items() if not task.is_final]

    def show_progress(count: int) -> None:
        if should_show_progress():
            print_status(f"cancelling: {count} of {len(names)}")

    results = await client.cancel_tasks(names, reason, on_progress=show_progress)
    errors = []
    for name, result in zip(names, results, strict=True):
        if isinstance(result, Task):
            latest[name] = changed(result, spec=latest[name].spec)
        elif result.reason is Reason.WRONG_STATE:  # It has ended meanwhile.
            latest[name] = await client.get_task(name)
        else:
            errors.append(result)
            del latest[name]
    return list(latest.values()), errors
