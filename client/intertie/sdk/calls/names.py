"""Find the task that a name or ID refers to."""

import re
from collections.abc import AsyncIterator, Callable
from typing import Protocol

from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.arrays import indexes_of, member_id
from intertie.model.names import TASK_ID, TaskName
from intertie.model.spec import Kind
from intertie.model.task import Task
from intertie.sdk.connection import Connection

_MEMBER = re.compile(r"(.+)\[([0-9]{1,9})\]")
MAX_NAMED = 8


class TaskSource(Protocol):
    """The part of `Client` that reads tasks."""

    connection: Connection

    @property
    def project(self) -> str:
        """The client's project."""
        ...

    async def get_task(self, name: str) -> Task:
        """Return a task by its full name."""
        ...

    def list_tasks(self, filter: str = "", *, limit: int | None = None) -> AsyncIterator[Task]:  # noqa: A002 - the AIP-160 name
        """Yield the tasks that match a filter, newest first."""
        ...


def split_member(text: str) -> tuple[str, int | None]:
    """Split `NAME[INDEX]`. The index of any other text is None."""
    match = _MEMBER.fullmatch(text)
    return (match[1], int(match[2])) if match else (text, None)


async def find_task(
    client: TaskSource,
    text: str,
    *,
    any_user: bool = False,
    prefer_live: bool = False,
    on_guess: Callable[[str], None] | None = None,
) -> Task:
    """Return the task that `text` refers to. See `Client.find_task`.

    With `prefer_live`, tasks that have ended or are being cancelled count only if no other matches.
    With `on_guess`, a unique prefix also matches, and a shared name selects the newest task. The
    function then gets a note for the user. Never change or enter a task that was found this way.
    """
    if not text:  # an unset shell variable must not select a task
        raise invalid("ID", "is empty", remedy="Pass the name or ID of a task.")
    name, index = split_member(text)
    task = await _find(client, name, any_user, prefer_live, on_guess)
    if index is None:
        return task
    if task.members is None or task.spec is None:
        raise error(Reason.NOT_FOUND, f"{name} is not an array.", remedy=f"Omit [{index}].")
    if index not in indexes_of(task.spec):
        known = task.spec.indexes[:80] or f"0-{task.members.size - 1}"
        raise error(Reason.NOT_FOUND, f"{name} has no member {index}; its indexes are {known}.")
    return await client.get_task(member_id(str(task.name), index))


async def _find(
    client: TaskSource,
    text: str,
    any_user: bool,
    prefer_live: bool,
    on_guess: Callable[[str], None] | None,
) -> Task:
    if text.startswith("projects/"):
        return await client.get_task(str(TaskName.parse(text)))
    if TASK_ID.fullmatch(text):
        return await client.get_task(f"projects/{client.project}/tasks/{text}")
    user = client.connection.user
    matches = await _find_by_name(client, text, prefer_live, f"user = {quoted(user)}")
    # The revisions of a service share its name, whoever deployed them.
    if not matches or all(task.spec and task.spec.kind is Kind.SERVICE for task in matches):
        matches = await _find_by_name(client, text, prefer_live)
    if on_guess and not matches:
        matches = await _find_by_prefix(client, text)
    if not matches:
        raise error(
            Reason.NOT_FOUND,
            f"No task in project {client.project} has the name or ID {text!r}.",
            remedy="List the tasks: intertie task list.",
        )
    if not any_user and all(task.user != user for task in matches):
        raise other_user_error(matches)
    task = matches[0]
    if len(matches) > 1:
        # A prefix can match unrelated tasks, so only an exact name selects the newest.
        if on_guess is None or task.display_name != text:
            message = f"{text!r} is not unique: {_candidates(matches)}."
            raise error(Reason.INVALID_FIELD, message, remedy="Pass the ID of one of them.")
        on_guess(f"several tasks have this name; using the newest, {task.id}")
    elif on_guess and (task.display_name != text or task.user != user):
        on_guess(f"using {_candidates(matches)}")
    return task


async def _find_by_name(
    client: TaskSource, name: str, prefer_live: bool, *comparisons: str
) -> list[Task]:
    # The server applies every condition, so that the limit cannot hide a match.
    query = " AND ".join((f"display_name = {quoted(name)}", *comparisons))
    searches = [(query, MAX_NAMED + 1)]
    if prefer_live:
        live = f"{query} AND finished = false AND state != CANCELLING"
        searches = [(live, MAX_NAMED + 1), (query, 1)]
    for expression, limit in searches:
        tasks = client.list_tasks(expression, limit=limit)
        if matches := [t async for t in tasks if t.display_name == name]:  # `*` is no wildcard.
            return matches
    return []


async def _find_by_prefix(client: TaskSource, text: str) -> list[Task]:
    matches: list[Task] = []
    async for task in client.list_tasks():
        if task.id.startswith(text) or task.display_name.startswith(text):
            matches.append(task)
        if len(matches) > MAX_NAMED:
            break
    return matches


def other_user_error(matches: list[Task]) -> IntertieError:
    """Return the error for a name that only tasks of other users have."""
    message = f"{matches[0].display_name!r} belongs to another user: {_candidates(matches)}."
    return error(Reason.NOT_FOUND, message, remedy="If you mean that one, pass its ID.")


def _candidates(matches: list[Task]) -> str:
    named = [
        f"{t.id} ({t.display_name or '-'} of {t.user}, {t.state})" for t in matches[:MAX_NAMED]
    ]
    return ", ".join(named) + (", ..." if len(matches) > MAX_NAMED else "")


def quoted(text: str) -> str:
    """Quote text as a string literal for a filter."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
