"""`intertie task cancel`."""

import sys
from contextlib import redirect_stdout
from dataclasses import replace
from typing import Annotated

import typer

from intertie.base.values import changed
from intertie.cli.clients import call_api, open_client, run
from intertie.cli.errors import print_error
from intertie.cli.options import (
    Format,
    Output,
    Project,
    TaskReason,
    WaitTimeout,
    Yes,
    confirm,
    reject_options,
)
from intertie.cli.printing import print_notice, print_status, should_show_progress
from intertie.cli.tasks.cancel_selection import CancelSelection
from intertie.cli.tasks.resolve import AllUsers, Selector, TaskIds
from intertie.cli.tasks.views import TASKS
from intertie.errors import IntertieError, Reason, invalid
from intertie.model.states import TASK_FINAL, TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client

MAX_ERRORS = 10
_MAX_SHOWN = 50
_UNFINISHED_STATES = ", ".join(state for state in TaskState if state not in TASK_FINAL)
_SELECTED = replace(
    TASKS,
    columns=tuple(replace(c, wide=False) if c.title == "USER" else c for c in TASKS.columns),
)

_States = Annotated[
    list[TaskState] | None,
    typer.Option(
        "--state",
        metavar="STATE",
        case_sensitive=False,
        help=f"Select tasks and members of arrays by state: {_UNFINISHED_STATES}. Repeatable.",
    ),
]
_Users = Annotated[
    list[str] | None,
    typer.Option("--user", metavar="NAME", help="Select the tasks of a user. Repeatable."),
]
_Patterns = Annotated[
    list[str] | None,
    typer.Option(
        "--name", metavar="PATTERN", help="Select tasks by name, such as 'sweep-*'. Repeatable."
    ),
]
_DryRun = Annotated[bool, typer.Option("--dry-run", help="List the tasks, and cancel nothing.")]


def cancel(
    ctx: typer.Context,
    task_ids: TaskIds = None,
    selector: Selector = None,
    states: _States = None,
    users: _Users = None,
    patterns: _Patterns = None,
    all_users: AllUsers = False,
    dry_run: _DryRun = False,
    yes: Yes = False,
    reason: TaskReason = "",
    wait_: Annotated[bool, typer.Option("--wait", help="Wait until the task has stopped.")] = False,
    timeout: WaitTimeout = None,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Cancel tasks or arrays. A task stays CANCELLING until its region confirms the stop.

    Options select your own unfinished tasks that match all of them. The command lists those and
    asks first. If some of several tasks cannot be cancelled, the others still are, and the exit
    code is not 0.

    Example: intertie task cancel train --wait

    Example: intertie task cancel --name 'sweep-*' --state PENDING --state ASSIGNED
    """
    if not wait_:
        reject_options(ctx, "--timeout", why="without --wait")
    selection = CancelSelection(
        task_ids=task_ids or (),
        labels=selector or (),
        states=states or (),
        users=users or (),
        patterns=patterns or (),
        all_users=all_users,
    )
    _check(ctx, selection)
    if dry_run:
        reject_options(ctx, "--wait", why="with --dry-run")
        _print_dry_run(call_api(open_client(ctx, project), selection.find), output)
        return
    confirmed = None
    if selection.has_filters and not yes:
        confirmed = _ask(call_api(open_client(ctx, project), selection.find))

    async def call() -> tuple[list[Task], list[IntertieError]]:
        async with open_client(ctx, project) as client:
            tasks = await selection.find(client, quiet=confirmed is not None)
            if confirmed is not None:
                tasks = _still_matching(tasks, confirmed)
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

    _print_results(*run(call()), output)


def _print_dry_run(tasks: list[Task], output: Format) -> None:
    unfinished = [task for task in tasks if not task.is_final]
    _SELECTED.print_list(unfinished, output)
    print_notice(f"Would cancel {_count(unfinished)}. Nothing was changed.")


def _print_results(tasks: list[Task], errors: list[IntertieError], output: Format) -> None:
    if not (tasks or errors):
        print_notice("No unfinished task matches, so nothing was cancelled.")
    TASKS.print_list(tasks, output)
    if errors:
        exit_codes = [print_error(exc, "") for exc in errors[:MAX_ERRORS]]
        print_notice(f"{len(errors)} of {len(tasks) + len(errors)} tasks were not cancelled.")
        raise typer.Exit(exit_codes[0])


def _check(ctx: typer.Context, selection: CancelSelection) -> None:
    if not (selection.task_ids or selection.has_filters):
        ctx.fail("Give task names, or select tasks with --name, --state, --user or --label.")
    if selection.task_ids:
        reject_options(ctx, "--all-users", why="with task names")
    for state in selection.states:
        if state in TASK_FINAL:
            remedy = f"Use one of {_UNFINISHED_STATES}."
            raise invalid("--state", f"a task that is {state} has already ended", remedy=remedy)


def _count(tasks: list[Task]) -> str:
    """Return a text such as `3 tasks`. An array counts as one, so the text says so."""
    text = "1 task" if len(tasks) == 1 else f"{len(tasks)} tasks"
    if groups := sum(task.members is not None for task in tasks):
        text += f" ({groups} of them with all members)"
    return text


def _ask(tasks: list[Task]) -> set[str]:
    """Show the tasks on stderr, and return their IDs if the user agrees."""
    if tasks:
        with redirect_stdout(sys.stderr):
            _SELECTED.print_list(tasks[:_MAX_SHOWN], Format.TABLE)
        if len(tasks) > _MAX_SHOWN:
            print_notice(f"and {len(tasks) - _MAX_SHOWN} more; --dry-run lists all")
        confirm(f"Cancel {_count(tasks)}?", yes=False)
    return {task.id for task in tasks}


def _still_matching(tasks: list[Task], confirmed: set[str]) -> list[Task]:
    """While the user was reading, tasks may have started, or new ones may have been submitted."""
    kept = [task for task in tasks if task.id in confirmed]
    if len(kept) < len(confirmed):
        print_notice(f"note: skipping {len(confirmed) - len(kept)} whose state has changed.")
    return kept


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
