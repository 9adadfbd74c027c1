"""Check before a submission that a finished task still has the outputs that inputs name."""

import asyncio
from contextlib import suppress

from intertie.errors import IntertieError, Reason, error
from intertie.model.dependencies import INPUT_ROOT, select_output, split_task_uri
from intertie.model.inputs import items_of
from intertie.model.spec import FileRef, TaskSpec
from intertie.model.task import Task
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.calls.names import TaskSource, split_member
from intertie.sdk.calls.outputs import list_outputs, probe_output

_MAX_MEMBERS = 16
"""The first members of an array stand for the rest. They usually expire first."""
_TIMEOUT_S = 15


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
        if files := [output for output in outputs if output.size]:
            await probe_output(client.connection, task, files[0])
    except IntertieError as exc:
        if exc.reason is not Reason.NOT_FOUND:
            return
        step = split_member(name)[0]
        raise error(
            Reason.NOT_FOUND,
            f"{min(paths)}: the outputs of {name} have expired or were deleted.",
            remedy=f"Submit {step} again. For a pipeline, use --from {step}.",
        ) from None
    tree = {each.path: FileRef(path=each.path, symlink=each.symlink) for each in outputs}
    for field, path in paths.items():
        if "${" not in path:
            select_output(tree, path, INPUT_ROOT, f"{field}: {name}")
