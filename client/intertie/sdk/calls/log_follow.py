"""Follow a task's logs across runs. When the task moves, continue with the next run's logs."""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import IntertieError, Reason
from intertie.model.names import TaskName
from intertie.model.task import Run, Task
from intertie.model.variants import max_nodes, with_variant
from intertie.sdk.calls.concurrency import merge_streams
from intertie.sdk.calls.log_gaps import mark_gaps
from intertie.sdk.calls.log_read import STREAMS, read_log
from intertie.sdk.calls.watch import is_settled, watch
from intertie.sdk.connection import Connection, is_unavailable
from intertie.sdk.resources import LogChunk
from intertie.wire.tasks import task_from_pb

_PAUSE_S = 0.5

_log = logging.getLogger("intertie.files")


async def follow(
    connection: Connection,
    name: TaskName,
    streams: Sequence[str] = STREAMS,
    ranks: Sequence[int] = (0,),
) -> AsyncGenerator[LogChunk, None]:
    """Stream the logs of all runs until the task is final or held and all output is read."""
    last_run = 0
    parent = f"projects/{name.project}"
    batches = watch(connection, parent, tasks=[str(name)], send_initial=True)
    async with aclosing(batches) as watching:
        async for batch in watching:
            for task in batch.tasks:
                for run in task.runs:
                    if run.n <= last_run:
                        continue
                    last_run = run.n
                    present = await _ranks_in(connection, name, run, ranks)
                    async for chunk in _follow_run(connection, task, run.n, streams, present):
                        yield chunk
                newest = await _get_task(connection, name) if task.runs else task
                if is_settled(newest) and (newest.run is None or newest.run.n <= last_run):
                    for run in newest.runs:
                        warn_if_restarted(newest, run.n, was_followed=True)
                    return


def warn_if_restarted(task: Task, number: int, *, was_followed: bool) -> bool:
    """Warn if a restart within the region has replaced the log. Return whether it warned."""
    if not any(run.n == number and run.placements > 1 for run in task.runs):
        return False
    message = f"run {number} was restarted in its region, and has only the logs of its last start"
    if was_followed:
        message += f"; to see any skipped lines: intertie task logs {task.id} --run {number}"
    _log.warning(message)
    return True


async def _ranks_in(
    connection: Connection, name: TaskName, run: Run, ranks: Sequence[int]
) -> Sequence[int]:
    """Leave out the ranks that only another variant of the task has."""
    spec = (await _get_task(connection, name)).spec if len(ranks) > 1 else None
    if spec is None:
        return ranks
    nodes = max_nodes(with_variant(spec, run.variant))
    return [rank for rank in ranks if rank < nodes]


async def _follow_run(
    connection: Connection, task: Task, run: int, streams: Sequence[str], ranks: Sequence[int]
) -> AsyncIterator[LogChunk]:
    sources = [
        mark_gaps(_follow_stream(connection, task, run, stream, rank), 0, follow=True)
        for rank in ranks
        for stream in streams
    ]
    async for chunk in merge_streams(sources):
        yield chunk


async def _follow_stream(
    connection: Connection, task: Task, run: int, stream: str, rank: int
) -> AsyncGenerator[LogChunk, None]:
    """Stream one log of one run to its end, waiting for it if it does not exist yet.

    Stops early if a newer run has started, or if the task has ended without a stored log.
    """
    offset = 0
    clock = connection.clock
    settled_ns: int | None = None
    was_settled = False
    # The end of a log that was live is worth waiting for through an outage.
    limit_s = connection.timeouts.retry_s
    if not is_settled(task):
        limit_s = max(limit_s, connection.timeouts.outage_s)
    while True:
        reading = read_log(
            connection,
            task,
            run=run,
            stream=stream,
            rank=rank,
            offset=offset,
            follow=True,
            reconnect_timeout_s=0,
        )
        try:
            async with aclosing(reading) as chunks:
                async for chunk in chunks:
                    offset = chunk.offset + len(chunk.data)
                    yield chunk
                return
        except IntertieError as exc:
            absent = exc.reason is Reason.NOT_FOUND
            if not absent and not is_unavailable(exc):
                raise
            task = await _get_task(connection, task.name)
            if task.run is not None and task.run.n > run:
                if not absent:
                    _log.warning("the rest of the %s of run %d is unreachable", stream, run)
                return
            # The task ended before this read, so a stored log would exist by now.
            if absent and was_settled:
                return
            was_settled = is_settled(task)
            now_ns = clock.now().boot_ns
            settled_ns = (settled_ns or now_ns) if was_settled else None
            waited_s = (now_ns - settled_ns) / 1e9 if settled_ns is not None else 0.0
            if waited_s > limit_s:
                raise
        await asyncio.sleep(0 if was_settled and absent else _PAUSE_S)


async def _get_task(connection: Connection, name: TaskName) -> Task:
    """Read a task, and retry for as long as a stream would."""
    request = pb.GetTaskRequest(name=str(name))

    async def call() -> AsyncGenerator[Task, None]:
        yield task_from_pb(await connection.unary(TaskServiceStub, "GetTask", request))

    async with aclosing(connection.resumable_stream(call)) as tasks:
        return await anext(tasks)
