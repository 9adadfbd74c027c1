"""Relay the logs and outputs of tasks from their region, without storing them.

The relay reads only a bounded amount ahead of what the client has consumed.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Protocol

from federation.domain.ownership import AccessKind
from federation.server.ownership import Ownership
from federation.server.policy.egress import FederationEgress
from federation.server.task.event_feed import EventFeed
from federation.server.task.lists import outputs_of, run_of
from federation.server.task.reader import TaskReader, not_found
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.base.values import changed
from intertie.errors import invalid
from intertie.identity.spiffe import Role
from intertie.model.copies import RESULTS_COPY
from intertie.model.federation_session import ByteChunk, ReadBytes
from intertie.model.gateway import REPORT
from intertie.model.names import TaskName
from intertie.model.states import RunState
from intertie.model.task import Run, Task
from serverlib.rpc.call import caller
from serverlib.rpc.layers.authorization import denied

CHUNK = 64 << 10
FOLLOW_WAIT_MS = 5_000
PAUSE_S = 0.1
"""Delay after an empty response, to avoid a busy loop if the region does not long-poll."""
STREAMS = ("stdout", "stderr")


class RegionReader(Protocol):
    """Reads chunks from a region. The relay assigns the request ID."""

    async def read(self, region: str, request: ReadBytes) -> ByteChunk:
        """Return the region's response. Raises its error, or REGION_UNREACHABLE."""
        ...

    def stream(self, region: str, request: ReadBytes) -> AsyncGenerator[ByteChunk, None]:
        """Yield that response, and any following chunks that the region has now."""
        ...


async def read_to_end(
    relay: RegionReader, region: str, request: ReadBytes
) -> AsyncGenerator[ByteChunk, None]:
    """Yield the chunks of a stored file, from the offset of `request` to its end."""
    while True:
        async with aclosing(relay.stream(region, request)) as chunks:
            async for chunk in chunks:
                if chunk.data:
                    yield chunk
        if chunk.final or not chunk.data:
            return
        request = changed(request, offset=chunk.next_offset)


class FileReader:
    """Serves ReadTaskLogs and ReadTaskOutput."""

    def __init__(
        self,
        tasks: TaskReader,
        ownership: Ownership,
        event_feed: EventFeed,
        relay: RegionReader,
        egress: FederationEgress,
    ) -> None:
        self._tasks = tasks
        self._ownership = ownership
        self._event_feed = event_feed
        self._relay = relay
        self._egress = egress

    async def logs(self, request: pb.ReadTaskLogsRequest) -> AsyncIterator[pb.ReadTaskLogsResponse]:
        """Stream one log of one run; with `follow`, until the run has ended."""
        name = TaskName.parse(request.name)
        stream = request.stream or STREAMS[0]
        if stream not in (*STREAMS, REPORT):
            raise invalid("stream", f"{stream[:40]!r} is neither stdout nor stderr")
        for field, value in (("offset", request.offset), ("tail_bytes", request.tail_bytes)):
            if value < 0:
                raise invalid(field, "must not be negative")
        for_copy = caller().role is Role.SCHEDULER and request.consumer == RESULTS_COPY
        if caller().role is Role.SCHEDULER and stream != REPORT and not for_copy:
            raise denied("A region may read only the stream `report`.")
        task = await self._tasks.get_for(name, caller(), request.consumer)
        await self._ownership.check(AccessKind.READ, task)
        run = self._tasks.readable(await self._find_run(name, request))
        relay, reader = await self._check_residency(name, run)
        # Only the region knows the size of the log, so a negative offset counts from the end.
        offset = -request.tail_bytes or request.offset
        while True:
            # Check before the read: if the run has ended, the read sees the complete log.
            has_ended = await self._has_ended(name, run.n)
            wait_ms = FOLLOW_WAIT_MS if request.follow else 0
            read = _read_request(
                name, run, offset, stream=stream, rank=request.rank, wait_ms=wait_ms
            )
            read = changed(read, relay=relay, reader=reader, for_copy=for_copy)
            async with aclosing(self._relay.stream(run.stored_at, read)) as responses:
                async for response in responses:
                    if response.data:
                        yield pb.ReadTaskLogsResponse(data=response.data, offset=response.offset)
            if response.final or (not response.data and (has_ended or not request.follow)):
                return
            offset = response.next_offset
            if not response.data:
                await asyncio.sleep(PAUSE_S)

    async def output(
        self, request: pb.ReadTaskOutputRequest
    ) -> AsyncIterator[pb.ReadTaskOutputResponse]:
        """Stream one output file."""
        name = TaskName.parse(request.name)
        task = await self._tasks.get_for(name, caller(), request.consumer)
        await self._ownership.check(AccessKind.READ, task)
        if request.offset < 0:
            raise invalid("offset", "must not be negative")
        run = run_of(task, request.run) if request.run else _run_of_output(task, request)
        run = self._tasks.readable(run)
        relay, reader = await self._check_residency(name, run)
        read = _read_request(name, run, request.offset, path=request.path, rank=request.rank)
        read = changed(read, relay=relay, reader=reader)
        async with aclosing(read_to_end(self._relay, run.stored_at, read)) as chunks:
            async for chunk in chunks:
                yield pb.ReadTaskOutputResponse(data=chunk.data, offset=chunk.offset)

    async def _find_run(self, name: TaskName, request: pb.ReadTaskLogsRequest) -> Run:
        """Return the requested run. With `follow`, wait for the task's first run."""
        task = await self._tasks.get(name)
        while request.follow and not request.run and task.run is None and not task.is_final:
            if task.members is not None:
                break
            await self._event_feed.wait(FOLLOW_WAIT_MS / 1000)
            task = await self._tasks.get(name)
        return run_of(task, request.run)

    async def _check_residency(self, name: TaskName, run: Run) -> tuple[str, str]:
        """Check residency, and return the jurisdictions of the relay and the reader."""
        identity = caller()
        self._egress.check(await self._tasks.get(name), run.stored_at, identity)
        # The region checks only one relay: the replica that the reader is connected to.
        return self._egress.relays()[-1].path, self._egress.reader(identity)

    async def _has_ended(self, name: TaskName, n: int) -> bool:
        run = run_of(await self._tasks.get(name), n)
        return run.state is RunState.ENDED


def _run_of_output(task: Task, request: pb.ReadTaskOutputRequest) -> Run:
    for file, run in outputs_of(task):
        if (file.path, file.rank) == (request.path, request.rank):
            if request.offset > file.size:
                raise invalid("offset", f"{request.offset} is not between 0 and {file.size}")
            return run
    raise not_found(f"output {request.path[:120]!r} of {task.name}")


def _read_request(
    name: TaskName,
    run: Run,
    offset: int,
    *,
    stream: str = "",
    rank: int = 0,
    path: str = "",
    wait_ms: int = 0,
) -> ReadBytes:
    return ReadBytes(
        id=0,
        task=str(name),
        run=run.n,
        rank=rank,
        stream=stream,
        path=path,
        offset=offset,
        limit=CHUNK,
        wait_ms=wait_ms,
    )
