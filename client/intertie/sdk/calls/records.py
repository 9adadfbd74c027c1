"""Read the records of a task's runs from their regions."""

import asyncio

from intertie.errors import IntertieError, Reason, error
from intertie.model.run_record import RecordedRun, is_plausible, usage_series
from intertie.model.task import Run, Task
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.calls.payloads import MAX_CONCURRENT, read_report
from intertie.sdk.connection import Connection

TIMEOUT_S = 8.0
"""A region that does not answer must not keep a user from seeing the rest of a task."""


class RecordedTask(RecordedRun, frozen=True, kw_only=True):
    """The newest software of a task and the usage of all its runs. `gaps` says what is missing."""

    gaps: tuple[str, ...] = ()


async def read_run_record(connection: Connection, task: Task, run: Run) -> RecordedRun:
    """Return the record of one run. See `Client.run_record`."""
    record = (await read_report(connection, task, run)).record or RecordedRun()
    if not is_plausible(record):
        message = f"{run.stored_at} sent an invalid record."
        raise error(Reason.INTERNAL, message, remedy="Report it to the region's operator.")
    return record


async def read_task_record(connection: Connection, task: Task) -> RecordedTask:
    """Combine the records of a task's runs. See `Client.task_record`."""
    deadline = asyncio.get_running_loop().time() + TIMEOUT_S
    limits = {run.stored_at: asyncio.Semaphore(MAX_CONCURRENT) for run in task.runs}
    gaps: dict[int, str] = {}

    async def read(run: Run) -> RecordedRun:
        record = RecordedRun()
        try:
            async with asyncio.timeout_at(deadline), limits[run.stored_at]:
                record = await read_run_record(connection, task, run)
        except IntertieError as exc:
            gaps[run.n] = exc.message
        except TimeoutError:
            gaps[run.n] = f"{run.stored_at} did not answer in time."
        if run.started_ms and run.ended_ms and not record.usage:
            gaps.setdefault(run.n, f"{run.stored_at} has no measurements of it.")
        return record

    newest_first = await run_concurrently(read(run) for run in task.runs[::-1] if run.node_names)
    texts = [f"run {n}: {gaps[n]}" for n in sorted(gaps)]
    if task.run is not None and task.run.n > len(task.runs):
        texts.insert(0, f"The task lists only {len(task.runs)} of its {task.run.n} runs.")
    return RecordedTask(
        software=next((each.software for each in newest_first if each.software), None),
        usage=usage_series(point for each in newest_first for point in each.usage),
        device_model=next((each.device_model for each in newest_first if each.usage), ""),
        gaps=tuple(texts),
    )
