"""Read a task's log by offset. A stream that breaks resumes at the next byte."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.sdk.connection import Connection
from intertie.sdk.resources import LogChunk

STREAMS = ("stdout", "stderr")


async def read_log(
    connection: Connection,
    name: str,
    *,
    run: int,
    stream: str = "stdout",
    offset: int = 0,
    tail_bytes: int = 0,
    follow: bool = False,
    rank: int = 0,
    patience_s: float | None = None,
) -> AsyncGenerator[LogChunk, None]:
    """Stream one log of one run.

    Args:
        connection: to the federation.
        name: full name of the task.
        run: number of the run.
        stream: `stdout` or `stderr`.
        offset: absolute offset to begin at.
        tail_bytes: if above 0, begin this many bytes before the end instead.
        follow: go on until the run has ended, also over broken connections.
        rank: rank in a gang.
        patience_s: how long the stream may stay broken.
    """
    if patience_s is None and not follow:
        patience_s = connection.patience.retry_s
    next_offset, tail = offset, tail_bytes

    async def reopen() -> AsyncGenerator[pb.ReadTaskLogsResponse, None]:
        request = pb.ReadTaskLogsRequest(
            name=name,
            run=run,
            rank=rank,
            stream=stream,
            offset=next_offset,
            tail_bytes=tail,
            follow=follow,
        )
        opened = connection.stream(TaskServiceStub, "ReadTaskLogs", request)
        async with aclosing(opened) as responses:
            async for response in responses:
                yield response

    async with aclosing(connection.resumed(reopen, patience_s=patience_s)) as responses:
        async for response in responses:
            next_offset, tail = response.offset + len(response.data), 0
            yield LogChunk(run, stream, response.offset, response.data)
