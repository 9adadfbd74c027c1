"""Check before a submission that the results of earlier tasks still exist and belong together."""

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress

from intertie.errors import IntertieError, Reason, error
from intertie.model.dependencies import INPUT_ROOT, select_output, split_task_uri, whole_upstreams
from intertie.model.inputs import items_of
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.calls.names import TaskSource, find_task, split_member
from intertie.sdk.calls.outputs import list_outputs

_MAX_MEMBERS = 16
"""The first members of an array stand for the rest. They usually expire first."""
_TIMEOUT_S = 15
_MAX_ANCESTORS = 32
_log = logging.getLogger("intertie.files")


async def log_mixed_results(client: TaskSource, by_name: Mapping[str, Task]) -> None:
    """Warn if a chosen task was made from an older namesake of another chosen task.

    For example, `train` has used the first `prepare`, but `evaluate` now gets the second. This is
    no error, because a user may want to evaluate an old model with new data.
    `by_name` has the chosen tasks, by the name or ID that the user wrote.
    """
    if len(by_name) < 2 or all(name == task.id for name, task in by_name.items()):
        return
    pending = list(by_name.items())
    seen = {task.id for task in by_name.values()}
    while pending and len(seen) < len(by_name) + _MAX_ANCESTORS:
        step, task = pending.pop(0)
        for id_ in set(whole_upstreams(task.spec) if task.spec else ()) - seen:
            seen.add(id_)
            try:
                used = await find_task(client, id_)
            except IntertieError:
                continue  # It may have been deleted.
            pending.append((step, used))
            name = split_member(used.display_name)[0]
            chosen = by_name.get(name, used)
            if name != step and (chosen.group or chosen.id) != (used.group or used.id):
                notice = "mixed results: %s was made from another %s (%s)"
                _log.warning(notice, step, name, used.id)


async def check_outputs(client: TaskSource, spec: TaskSpec, text: str, upstream: Task) -> None:
    """Raise NOT_FOUND if an input of `spec` from the task named `text` is missing or has expired.

    Outputs that this client cannot read now pass, because the task's region may be able to.
    """
    uris = {f"{field}.uri": split_task_uri(item.uri) for field, item in items_of(spec)}
    paths = {field: path for field, (name, path) in uris.items() if name == text}
    if not paths or not upstream.is_final:
        return
    producers = [upstream]
    if upstream.members is not None:
        query = f'group = "{upstream.id}" AND state = SUCCEEDED'
        producers = [member async for member in client.list_tasks(query, limit=_MAX_MEMBERS)]
    with suppress(TimeoutError):
        async with asyncio.timeout(_TIMEOUT_S):
            await run_concurrently(_check(client, task, paths) for task in producers)


async def _check(client: TaskSource, task: Task, paths: dict[str, str]) -> None:
    name = task.display_name or task.id
    try:
        task = await client.get_task(str(task.name))
        outputs = await list_outputs(client.connection, task, only_declared=False)
    except IntertieError as exc:
        if exc.reason is not Reason.NOT_FOUND:
            return
        step = split_member(name)[0]
        raise error(
            Reason.NOT_FOUND,
            f"{min(paths)}: the outputs of {name} have expired or were deleted.",
            remedy=f"Submit {step} again. For a pipeline, use --from {step}.",
        ) from None
    tree = {each.path: each for each in outputs}
    for field, path in paths.items():
        if "${" not in path:
            select_output(tree, path, INPUT_ROOT, f"{field}: {name}")
