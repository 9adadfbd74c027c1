"""Find a task by full name, ID, display name, or a unique prefix of an ID or display name."""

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
    """Return the only task that matches `text`.

    Raises:
        IntertieError: NOT_FOUND if none matches; INVALID_FIELD, listing the candidates, if several
            match.
    """
    if not text:  # an unset shell variable must not select a task
        raise invalid("ID", "is empty", remedy="Pass the name or ID of a task.")
    if text.startswith("projects/"):
        return await client.get_task(str(TaskName.parse(text)))
    if _ID.fullmatch(text):
        return await client.get_task(f"projects/{client.project}/tasks/{text}")
    matches = await _find_by_name(client, text) or await _find_by_prefix(client, text)
    if not matches:
        raise error(
            Reason.NOT_FOUND,
            f"No task in project {client.project} has a name or ID that starts with {text!r}.",
            remedy="List the tasks: intertie task list.",
        )
    if len(matches) > 1:
        raise _ambiguous(text, matches)
    return matches[0]


async def _find_by_name(client: Client, text: str) -> list[Task]:
    """Return the tasks with this display name. An array member is named `name[index]`."""
    exact = client.list_tasks(f"display_name = {quoted(text)}", limit=MAX_NAMED + 1)
    matches = [task async for task in exact]
    if member := _ARRAY_MEMBER.fullmatch(text):
        members = client.list_tasks(f"display_name = {quoted(member[1])}")
        matches += [task async for task in members if task.group and task.index == int(member[2])]
    return matches


async def _find_by_prefix(client: Client, text: str) -> list[Task]:
    matches: list[Task] = []
    async for task in client.list_tasks():
        if task.id.startswith(text) or (task.spec and task.spec.name.startswith(text)):
            matches.append(task)
        if len(matches) > MAX_NAMED:
            break
    return matches


def _ambiguous(text: str, matches: list[Task]) -> IntertieError:
    candidates = [
        f"{task.id} ({display_name(task) or '-'}, {task.state})" for task in matches[:MAX_NAMED]
    ]
    more = "" if len(matches) <= MAX_NAMED else ", ..."
    return error(
        Reason.INVALID_FIELD,
        f"{text!r} is not unique: {', '.join(candidates)}{more}.",
        remedy="Pass the ID of one of them.",
    )


def quoted(text: str) -> str:
    """Quote text as a string literal for a filter."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
