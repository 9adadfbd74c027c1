"""Select tasks by name or by label."""

import re
from collections.abc import Sequence
from functools import partial
from typing import Annotated

import typer

from intertie.cli.printing import print_notice
from intertie.errors import Reason, error, invalid
from intertie.model.task import Task
from intertie.sdk.calls.names import find_task, quoted
from intertie.sdk.client import Client

ALL_USERS_REMEDY = "A project manager can add --all-users."
_REQUIREMENT = re.compile(r"([^=!,]+)(==|!=|=)(.*)", re.DOTALL)

TaskIds = Annotated[
    list[str] | None,
    typer.Argument(metavar="[ID]...", help="Names or IDs of tasks, arrays or members: sweep[7]."),
]
Selector = Annotated[
    list[str] | None,
    typer.Option(
        "-l",
        "--label",
        metavar="KEY=VALUE",
        help="Select tasks by label, such as team=vision,stage!=test. Repeatable.",
    ),
]
AllUsers = Annotated[
    bool,
    typer.Option("--all-users", help="For managers: select the tasks of all users."),
]


async def resolve_newest(client: Client, text: str) -> Task:
    """Find a task only to read it. Also accept a prefix, or the name of a colleague's task."""
    return await find_task(client, text, any_user=True, allow_prefix=True)


def label_filter(selector: Sequence[str] | None) -> list[str]:
    """Convert label selectors to the comparisons of a list filter."""
    comparisons = []
    for text in selector or ():
        # A comma starts a new requirement only before a key, because values may contain commas.
        for part in re.split(r",(?=[^=!,]+!?=)", text):
            if (match := _REQUIREMENT.fullmatch(part)) is None:
                remedy = "Example: --label team=vision."
                raise invalid("--label", f"{part!r} is not KEY=VALUE", remedy=remedy)
            operator = "!=" if match[2] == "!=" else "="
            comparisons.append(f"labels.{match[1].strip()} {operator} {quoted(match[3])}")
    return comparisons


async def select(
    client: Client,
    names: Sequence[str] | None,
    selector: Sequence[str] | None,
    *,
    to_read: bool = False,
    must_be_unique: bool = False,
    all_users: bool = False,
) -> list[Task]:
    """Return the named tasks in order, or those that match the selector, oldest first.

    See `resolve_newest` for `to_read`, and `find_task` for `must_be_unique`. The selector
    skips the tasks of other users, unless `all_users` is set.

    Raises:
        IntertieError: NOT_FOUND if a name or the selector matches nothing.
    """
    if bool(names) == bool(selector):
        raise typer.BadParameter("give either task names or --label", param_hint="ID")
    if names:
        if all_users and not to_read:
            raise typer.BadParameter("needs --label", param_hint="--all-users")
        find = resolve_newest if to_read else partial(find_task, must_be_unique=must_be_unique)
        return [await find(client, text) for text in names]
    tasks = [task async for task in client.list_tasks(" AND ".join(label_filter(selector)))]
    if not tasks:
        message = f"No task in project {client.project} has the labels {','.join(selector or ())}."
        raise error(Reason.NOT_FOUND, message, remedy="List the tasks: intertie task list.")
    if not all_users:
        own = [task for task in tasks if task.user == client.connection.user]
        remedy = ALL_USERS_REMEDY
        if not own:
            raise error(
                Reason.NOT_FOUND, "--label matches only tasks of other users.", remedy=remedy
            )
        if len(own) < len(tasks):
            print_notice(f"note: skipping {len(tasks) - len(own)} of other users. {remedy}")
        tasks = own
    return tasks[::-1]
