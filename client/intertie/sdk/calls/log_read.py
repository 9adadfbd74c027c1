"""Read the log of one rank by offset. A broken stream resumes at the next byte."""

from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing
from itertools import groupby

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.gateway import Scope
from intertie.model.states import RunState
from intertie.model.task import Task
from intertie.model.task_logs import MAX_STORED_BYTES, STREAMS, decode_spans
from intertie.model.units import format_size
from intertie.sdk.calls.log_gaps import mark_gaps
from intertie.sdk.calls.watch import watch
from intertie.sdk.connection import Connection
from intertie.sdk.resources import LogChunk
from intertie.transport.gateways import Target
from intertie.wire.tasks import task_from_pb

LogResponses = AsyncGenerator[pb.ReadTaskLogsResponse, None]
MAX_LOG_BYTES = 2 * MAX_STORED_BYTES
"""A log can grow while it is read."""


async def read_log(
    connection: Connection,
    task: Task,
    request: pb.ReadTaskLogsRequest,
    notify: Callable[[str], None],
    reconnect_timeout_s: float | None = None,
) -> LogResponses:
    """Stream one log of one run.

    Args:
        connection: Connection to the federation.
        task: The task.
        request: What to read. This sets its name, and advances its offset.
        notify: Receives a sentence if the node has not delivered the end of the log.
        reconnect_timeout_s: How long to keep reconnecting after the stream breaks.

    Raises:
        IntertieError: TOO_LARGE if the region sends more than it can have kept. A log that is
            followed has no limit while its run is live.
    """
    request.name = str(task.name)
    region = next((each.stored_at for each in task.runs if each.n == request.run), "")

    async def reopen() -> LogResponses:
        if region:
            target = Target(region, Scope.TASK, request.name)
            opened = connection.gateways.read(
                target, "ReadTaskLogs", request, is_confidential=False
            )
        else:  # The federation explains why there is no such run.
            opened = connection.stream(TaskServiceStub, "ReadTaskLogs", request)
        try:
            async with aclosing(opened) as responses:
                async for response in responses:
                    yield response
        except IntertieError as exc:
            if request.follow or exc.reason is not Reason.NODE_UNREACHABLE:
                raise
            notify(f"the newest output of run {request.run} may be missing: {exc.message}")

    async with aclosing(
        connection.resumable_stream(
            reopen, is_brief=not request.follow, reconnect_timeout_s=reconnect_timeout_s
        )
    ) as responses:
        received, may_grow = 0, request.follow
        async for response in responses:
            received += len(response.data)
            if received > MAX_LOG_BYTES:
                if not may_grow:
                    raise _too_long(region)
                received, may_grow = 0, await _is_live(connection, task, request.run)
            request.offset = response.offset + len(response.data)
            request.tail_bytes = 0
            yield response


async def decode_log(
    responses: LogResponses, empty: LogChunk, offset: int | None, *, follow: bool, by_time: bool
) -> AsyncGenerator[LogChunk, None]:
    """Convert responses to chunks of one stream each, and mark the gaps.

    Args:
        responses: From `read_log`.
        empty: Names their run, rank and stream.
        offset: The expected first offset, or None for any.
        follow: Whether the log may still grow.
        by_time: Begin a chunk at each new time. Otherwise it has the time of its first write.
    """
    spans: deque[tuple[int, int, str]] = deque()  # the end offset, the time and the stream

    async def undivided() -> AsyncGenerator[LogChunk, None]:
        async with aclosing(responses):
            async for response in responses:
                if response.data:
                    spans.extend(_joined_spans(response, by_time=by_time))
                    yield changed(empty, offset=response.offset, data=response.data)

    async with aclosing(mark_gaps(undivided(), offset, follow=follow)) as chunks:
        async for chunk in chunks:
            # A marker belongs to the output that follows the gap.
            start = chunk.end - 1 if chunk.omitted else chunk.offset
            while start < chunk.end:
                while spans[0][0] <= start:
                    spans.popleft()
                end, time_ms, stream = spans[0]
                part = changed(chunk, time_ms=time_ms, stream=stream)
                if not chunk.omitted:
                    data = chunk.data[start - chunk.offset : end - chunk.offset]
                    part = changed(part, offset=start, data=data)
                yield part
                start = end


def _joined_spans(
    response: pb.ReadTaskLogsResponse, *, by_time: bool
) -> Iterator[tuple[int, int, str]]:
    end = response.offset
    spans = decode_spans(response.index, len(response.data))
    for _, group in groupby(spans, lambda span: (span[0] if by_time else 0, span[2])):
        joined = list(group)
        time_ms, _, is_stderr = joined[0]
        end += sum(size for _, size, _ in joined)
        yield end, time_ms, STREAMS[is_stderr]


async def _is_live(connection: Connection, task: Task, run: int) -> bool:
    request = pb.GetTaskRequest(name=str(task.name))
    runs = task_from_pb(await connection.unary(TaskServiceStub, "GetTask", request)).runs
    return any(each.n == run and each.state is not RunState.ENDED for each in runs)


def _too_long(region: str) -> IntertieError:
    return error(
        Reason.TOO_LARGE,
        f"{region} has sent over {format_size(MAX_LOG_BYTES)} of a log, more than it keeps.",
        remedy="Use --follow for a running task. Otherwise report this to the region's operator.",
    )


async def wait_for_run(connection: Connection, task: Task) -> Task:
    """Return the task once it has a run, or has ended without one."""
    batches = watch(
        connection, f"projects/{task.project}", tasks=[str(task.name)], send_initial=True
    )
    async with aclosing(batches):
        async for batch in batches:
            for newer in batch.tasks:
                if newer.run is not None or newer.is_final:
                    return newer
    return task
