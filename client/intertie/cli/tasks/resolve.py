"""Select tasks by name or by label."""

import re
from collections.abc import Sequence
from typing import Annotated

import typer

from intertie.cli.printing import print_notice
from intertie.errors import Reason, error, invalid
from intertie.model.task import Task
from intertie.sdk.calls.names import find_task, quoted
from intertie.sdk.client import Client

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


async def resolve_live(client: Client, text: str) -> Task:
    """Find a task to connect to. Ended tasks with the same name do not count."""
    return await find_task(client, text, prefer_live=True)


async def resolve_newest(client: Client, text: str) -> Task:
    """Find a task only to read it. Accept a prefix, or the newest of several with that name."""
    return await find_task(
        client, text, any_user=True, on_guess=lambda note: print_notice(f"note: {note}")
    )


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
    newest: bool = False,
) -> list[Task]:
    """Return the named tasks in order, or those that match the selector, oldest first.

    With `newest`, a name that several tasks share selects the newest of them.

    Raises:
        IntertieError: NOT_FOUND if a name or the selector matches nothing.
    """
    if bool(names) == bool(selector):
        raise typer.BadParameter("give either task names or --label", param_hint="ID")
    if names:
        find = resolve_newest if newest else find_task
        return [await find(client, text) for text in names]
    tasks = [task async for task in client.list_tasks(" AND ".join(label_filter(selector)))]
    if not tasks:
        message = f"No task in project {client.project} has the labels {','.join(selector or ())}."
        raise error(Reason.NOT_FOUND, message, remedy="List the tasks: intertie task list.")
    return tasks[::-1]
