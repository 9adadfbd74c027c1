"""Find the task that a name or ID refers to.

A name means the caller's newest task of that name, whatever its state. Only a workspace or service
that still exists keeps its name. A caller can refuse that task, but never gets another instead.
What the caller's tasks have submitted counts only if the caller has submitted nothing of that name.
"""

import logging
import re
from collections.abc import AsyncIterator
from typing import Protocol

from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.arrays import indexes_of, member_id
from intertie.model.dependencies import COUNTERPART
from intertie.model.names import TASK_ID, TaskName
from intertie.model.spec import Kind
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.connection import Connection

_MEMBER = re.compile(r"(.+)\[([0-9]{1,9})\]")
MAX_NAMED = 8
_log = logging.getLogger("intertie.files")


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
    """Split `NAME[INDEX]`. The index of `NAME[i]` and of any other text is None."""
    match = _MEMBER.fullmatch(text)
    return (match[1], int(match[2])) if match else (text.removesuffix(COUNTERPART), None)


async def find_task(
    client: TaskSource,
    text: str,
    *,
    any_user: bool = False,
    allow_prefix: bool = False,
    must_be_unique: bool = False,
    field: str = "",
) -> Task:
    """Return the task that `text` refers to, and log the choice unless it is obvious.

    Args:
        client: Looks up tasks.
        text: A name or ID, as for `Client.find_task`.
        any_user: Accept another user's task, if the caller has none of that name.
        allow_prefix: Accept a unique prefix. Never change or enter a task that was found this way.
        must_be_unique: Refuse a name that several tasks have.
        field: The field of a spec that has the name. With it, every choice is logged.
    """
    if not text:  # an unset shell variable must not select a task
        raise invalid("ID", "is empty", remedy="Pass the name or ID of a task.")
    if text.endswith(COUNTERPART):
        raise invalid(field or "ID", f"{text[:80]} names no single task", remedy="Write an index.")
    name, index = split_member(text)
    if name.startswith("projects/"):
        task = await client.get_task(str(TaskName.parse(name)))
    elif TASK_ID.fullmatch(name):
        task = await client.get_task(f"projects/{client.project}/tasks/{name}")
    else:
        task, *others = matches = await _matches(client, name, allow_prefix)
        is_own = task.user == client.connection.user
        is_exact = task.display_name == name
        if not (is_own or any_user):
            raise other_user_error([task])
        if others and (must_be_unique or not is_exact):
            message = f"{name!r} is not unique: {_candidates(matches)}."
            raise error(Reason.INVALID_FIELD, message, remedy="Pass the ID of one of them.")
        is_direct = task.submitted_from == client.connection.own_task
        if field or others or not (is_own and is_exact and is_direct):
            _log.warning("%s%s", f"{field}: " if field else "", _choice(task, others))
    if index is None:
        return task
    if task.members is None or task.spec is None:
        raise error(Reason.NOT_FOUND, f"{name} is not an array.", remedy=f"Omit [{index}].")
    if index not in indexes_of(task.spec) and not task.members.schedule:
        known = task.spec.indexes[:80] or f"0-{task.members.size - 1}"
        raise error(Reason.NOT_FOUND, f"{name} has no member {index}; its indexes are {known}.")
    return await client.get_task(member_id(str(task.name), index))


def _choice(task: Task, others: list[Task]) -> str:
    """Name the chosen task, and the namesakes that the user may have meant."""
    text = f"using {_candidates([task])}"
    if task.submitted_from:
        text += f", submitted from {task.submitted_from}"
    notable = [other for other in others if not other.is_final]
    if task.state is not TaskState.SUCCEEDED:
        notable += [other for other in others if other.state is TaskState.SUCCEEDED][:1]
    return f"{text}, not {_candidates(notable)}" if notable else text


async def _matches(client: TaskSource, text: str, allow_prefix: bool) -> list[Task]:
    """Return the task that a name means, followed by some others that match it."""
    matches = await _find_direct_first(client, text, f"user = {quoted(client.connection.user)}")
    if not matches:
        matches = await _find_direct_first(client, text)
    elif matches[0].submitted_from != client.connection.own_task:
        services = await _find_by_name(client, text, "kind = service", "finished = false")
        matches = services or matches
    elif all(task.spec and task.spec.kind is Kind.SERVICE for task in matches):
        # The revisions of a service share its name, whoever deployed them.
        matches = await _find_by_name(client, text, "kind = service")
    if allow_prefix and not matches:
        matches = await _find_by_prefix(client, text)
    if not matches:
        raise error(
            Reason.NOT_FOUND,
            f"No task in project {client.project} has the name or ID {text!r}.",
            remedy="List the tasks: intertie task list.",
        )
    return matches


async def _find_direct_first(client: TaskSource, name: str, *comparisons: str) -> list[Task]:
    """The operator of a node can submit in the name of a run, and must not redirect a name."""
    own_task = client.connection.own_task
    matches = await _find_by_name(client, name, *comparisons)
    if all(task.submitted_from == own_task for task in matches):
        return matches
    direct = f"submitted_from = {quoted(own_task)}"
    return await _find_by_name(client, name, *comparisons, direct) or matches


async def _find_by_name(client: TaskSource, name: str, *comparisons: str) -> list[Task]:
    # The server applies every condition, so that the limit cannot hide a match.
    query = " AND ".join((f"display_name = {quoted(name)}", *comparisons))
    tasks = client.list_tasks(query, limit=MAX_NAMED + 1)
    matches = {t.id: t async for t in tasks if t.display_name == name}  # `*` is no wildcard.
    if len(matches) > MAX_NAMED:
        for kinds in ("kind = workspace", "kind != workspace"):
            live = client.list_tasks(f"{query} AND finished = false AND {kinds}", limit=MAX_NAMED)
            matches |= {task.id: task async for task in live}
    return sorted(matches.values(), key=_keeps_name, reverse=True)


def _keeps_name(task: Task) -> bool:
    is_serving = task.spec and task.spec.service and task.state is not TaskState.CANCELLING
    return not task.is_final and bool(task.is_workspace or is_serving)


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
