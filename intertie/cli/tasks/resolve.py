"""Which task a person means: a full name, an id, a display name, or a unique beginning of one."""

import re

from intertie.cli.tasks.views import display_name
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.names import TaskName
from intertie.model.task import Task
from intertie.sdk.client import Client

_ID = re.compile(r"[0-9a-f]{2}-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_ARRAY_MEMBER = re.compile(r"(.*)\[([0-9]{1,9})\]")
MAX_NAMED = 8


async def resolve(client: Client, text: str) -> Task:
    """The task that is meant.

    Raises:
        IntertieError: NOT_FOUND, or INVALID_FIELD that names the candidates.
    """
    if not text:  # an unset shell variable must not select a task
        raise invalid("ID", "is empty", remedy="Give the name or ID of a task.")
    if text.startswith("projects/"):
        return await client.get_task(str(TaskName.parse(text)))
    if _ID.fullmatch(text):
        return await client.get_task(f"projects/{client.project}/tasks/{text}")
    found = await _named(client, text) or await _beginning(client, text)
    if not found:
        raise error(
            Reason.NOT_FOUND,
            f"No task of project {client.project} has a name or id that begins with {text!r}.",
            remedy="List what there is: intertie task list.",
        )
    if len(found) > 1:
        raise _ambiguous(text, found)
    return found[0]


async def _named(client: Client, text: str) -> list[Task]:
    """Tasks with this display name, which is `name[index]` for a member of an array."""
    exact = client.list_tasks(f"display_name = {quoted(text)}", limit=MAX_NAMED + 1)
    found = [task async for task in exact]
    if member := _ARRAY_MEMBER.fullmatch(text):
        members = client.list_tasks(f"display_name = {quoted(member[1])}")
        found += [task async for task in members if task.group and task.index == int(member[2])]
    return found


async def _beginning(client: Client, text: str) -> list[Task]:
    found: list[Task] = []
    async for task in client.list_tasks():
        if task.id.startswith(text) or (task.spec and task.spec.name.startswith(text)):
            found.append(task)
        if len(found) > MAX_NAMED:
            break
    return found


def _ambiguous(text: str, found: list[Task]) -> IntertieError:
    named = [f"{task.id} ({display_name(task) or '-'}, {task.state})" for task in found[:MAX_NAMED]]
    more = "" if len(found) <= MAX_NAMED else ", ..."
    return error(
        Reason.INVALID_FIELD,
        f"{text!r} is not unique: {', '.join(named)}{more}.",
        remedy="Give the id of one.",
    )


def quoted(text: str) -> str:
    """A text as a string literal of a filter."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
