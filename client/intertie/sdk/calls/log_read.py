"""Read a task's log by offset. A broken stream resumes at the next byte."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import IntertieError, Reason, error
from intertie.model.gateway import Scope
from intertie.model.report_limits import MAX_LOG_BYTES
from intertie.model.states import RunState
from intertie.model.task import Task
from intertie.model.units import format_size
from intertie.sdk.calls.watch import watch
from intertie.sdk.connection import Connection
from intertie.sdk.resources import LogChunk
from intertie.transport.gateways import Target
from intertie.wire.tasks import task_from_pb

STREAMS = ("stdout", "stderr")


async def read_log(
    connection: Connection,
    task: Task,
    *,
    run: int,
    stream: str = "stdout",
    offset: int = 0,
    tail_bytes: int = 0,
    follow: bool = False,
    rank: int = 0,
    reconnect_timeout_s: float | None = None,
) -> AsyncGenerator[LogChunk, None]:
    """Stream one log of one run.

    Args:
        connection: Connection to the federation.
        task: The task.
        run: Run number. 0 selects the newest run.
        stream: `stdout` or `stderr`.
        offset: Absolute byte offset to start at.
        tail_bytes: If positive, start this many bytes before the end instead.
        follow: Keep reading until the run has ended.
        rank: Rank within a gang.
        reconnect_timeout_s: How long to keep reconnecting after the stream breaks.

    Raises:
        IntertieError: TOO_LARGE if the region sends more than a node can have kept. A log that is
            followed has no limit while its run is live.
    """
    next_offset, tail = offset, tail_bytes
    if follow and not run and task.run is None:
        task = await _wait_for_run(connection, task)
    run = run or (task.run.n if task.run is not None else 0)
    region = next((each.stored_at for each in task.runs if each.n == run), "")

    async def reopen() -> AsyncGenerator[pb.ReadTaskLogsResponse, None]:
        request = pb.ReadTaskLogsRequest(
            name=str(task.name),
            run=run,
            rank=rank,
            stream=stream,
            offset=next_offset,
            tail_bytes=tail,
            follow=follow,
        )
        if region:
            target = Target(region, Scope.TASK, request.name)
            opened = connection.gateways.read(
                target, "ReadTaskLogs", request, is_confidential=False
            )
        else:  # The federation explains why there is no such run.
            opened = connection.stream(TaskServiceStub, "ReadTaskLogs", request)
        async with aclosing(opened) as responses:
            async for response in responses:
                yield response

    async with aclosing(
        connection.resumable_stream(
            reopen, is_brief=not follow, reconnect_timeout_s=reconnect_timeout_s
        )
    ) as responses:
        received, may_grow = 0, follow
        async for response in responses:
            received += len(response.data)
            if received > MAX_LOG_BYTES:
                if not may_grow:
                    raise _too_long(region)
                received, may_grow = 0, await _is_live(connection, task, run)
            next_offset, tail = response.offset + len(response.data), 0
            yield LogChunk(run, stream, response.offset, response.data, rank=rank)


async def _is_live(connection: Connection, task: Task, run: int) -> bool:
    request = pb.GetTaskRequest(name=str(task.name))
    runs = task_from_pb(await connection.unary(TaskServiceStub, "GetTask", request)).runs
    return any(each.n == run and each.state is not RunState.ENDED for each in runs)


def _too_long(region: str) -> IntertieError:
    return error(
        Reason.TOO_LARGE,
        f"{region} has sent over {format_size(MAX_LOG_BYTES)} of a log, more than a node keeps.",
        remedy="Use --follow for a running task. Otherwise report this to the region's operator.",
    )


async def _wait_for_run(connection: Connection, task: Task) -> Task:
    """Return the task once it has a run, or has ended without one."""
    batches = watch(
        connection, f"projects/{task.project}", tasks=[str(task.name)], send_initial=True
    )
    async with aclosing(batches):
        async for batch in batches:
            for changed in batch.tasks:
                if changed.run is not None or changed.is_final:
                    return changed
    return task
