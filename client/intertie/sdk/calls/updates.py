"""Wait until regions have answered the update of a task."""

import asyncio

from intertie.errors import IntertieError, Reason, error
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.model.task_updates import UpdateSettings
from intertie.model.texts import abbreviated
from intertie.sdk.calls.names import TaskSource

_FIRST_POLL_S = 0.05
_MAX_POLL_S = 2.0


async def wait_for_update(
    client: TaskSource, task: Task, settings: UpdateSettings, timeout_s: float
) -> Task:
    """Return a task once its update is applied. See `Client.update_task` for the errors."""
    loop = asyncio.get_running_loop()
    end_s = loop.time() + timeout_s
    pause_s = _FIRST_POLL_S
    assert task.update is not None, "the task was updated"
    number = task.update.number
    affected = [t for t in await _with_members(client, task) if _is_affected(t, number, settings)]
    ids = {each.id for each in affected}
    while any(map(_is_pending, affected)) and loop.time() < end_s:
        await asyncio.sleep(min(pause_s, end_s - loop.time()))
        pause_s = min(2 * pause_s, _MAX_POLL_S)
        task = await client.get_task(str(task.name))
        affected = [each for each in await _with_members(client, task) if each.id in ids]
    if unchanged := [t for t in affected if _is_pending(t) or (t.update and t.update.refusal)]:
        raise _unchanged_error(task, unchanged, settings)
    return task


async def _with_members(client: TaskSource, task: Task) -> list[Task]:
    if task.members is None or not task.members.created:
        return [task]
    members = client.list_tasks(f'group = "{task.id}"', limit=task.members.created)
    return [member async for member in members]


def _is_affected(task: Task, number: int, settings: UpdateSettings) -> bool:
    """Return whether a task's latest update is this one, or a pending one that it repeats."""
    if task.update is None or set(settings.paths).isdisjoint(task.update.settings.paths):
        return False
    return task.update.is_pending or task.update.number == number


def _is_pending(task: Task) -> bool:
    return task.update is not None and task.update.is_pending


def _unchanged_error(task: Task, unchanged: list[Task], settings: UpdateSettings) -> IntertieError:
    first = min(unchanged, key=_is_pending)
    assert first.update is not None, "the task was updated"
    message = f"{first.display_name or first.id}: {first.update.describe()}."
    if others := [str(each.index) for each in unchanged if each is not first]:
        message += f" It is also refused or pending for the members {abbreviated(others)}."
    if task.members is not None:
        message += " The array and its other unfinished members are changed."
    if applied := [path for path in settings.paths if path not in first.update.settings.paths]:
        message += f" In effect: {', '.join(applied)}."
    if first.update.is_pending:
        remedy = f"The request stands. See its result with: intertie task show {first.id}"
        return error(Reason.WAIT_TIMED_OUT, message, remedy=remedy)
    return error(Reason.WRONG_STATE, message, remedy=_remedy(first))


def _remedy(task: Task) -> str:
    """Say how to get the refused values, without a second task beside one that still runs."""
    assert task.update is not None, "the task was updated"
    retry = f"intertie task retry {task.id} --set"
    rerun = f"intertie task rerun {task.id} --set KEY=VALUE"
    if task.state is TaskState.FAILED:
        return f"For another run with new values: {retry} KEY=VALUE"
    if task.is_final:
        return f"For another run with new values: {rerun}"
    if list(task.update.settings.paths) == ["run.timeout"]:
        return f"If it times out, continue it with: {retry} run.timeout=DURATION"
    if task.checkpoint is not None:
        rerun += f" --set resume_from={task.id}"
    return f"To replace it, cancel it, and then run: {rerun}"
