"""Relay the logs and outputs of tasks from their region, without storing them.

The relay reads only a bounded amount ahead of what the client has consumed.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Protocol

from federation.domain.ownership import AccessKind
from federation.server.ownership import Ownership
from federation.server.policy.egress import FederationEgress
from federation.server.task.event_feed import EventFeed
from federation.server.task.lists import run_of
from federation.server.task.reader import TaskReader, not_found
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.member_outputs_pb2 import (
    ReadMemberOutputsRequest,
    ReadMemberOutputsResponse,
)
from intertie.base.values import changed
from intertie.errors import IntertieError, invalid
from intertie.identity.spiffe import Role
from intertie.model.gateway import REPORT
from intertie.model.listings import check_listing, listing_digest
from intertie.model.lost_outputs import lost_outputs_error
from intertie.model.names import TaskName
from intertie.model.result_runs import result_runs, superseded_runs
from intertie.model.snapshot_choice import with_selected
from intertie.model.states import RunState
from intertie.model.task import OutputTree, Run, Task
from intertie.model.task_logs import COMBINED, STREAMS
from intertie.transport.gateways import receive_report
from serverlib.blobs.member_outputs import read_members
from serverlib.blobs.outputs import OutputFiles
from serverlib.model.copies import RESULTS_COPY
from serverlib.model.federation_session import ByteChunk, ReadBytes
from serverlib.rpc.call import caller
from serverlib.rpc.layers.authorization import denied

CHUNK = 64 << 10
FOLLOW_WAIT_MS = 5_000
PAUSE_S = 0.1
"""Delay after an empty response, to avoid a busy loop if the region does not long-poll."""


class RegionReader(Protocol):
    """Reads chunks from a region. The relay assigns the request ID."""

    async def read(self, region: str, request: ReadBytes) -> ByteChunk:
        """Return the region's response. Raises its error, or REGION_UNREACHABLE."""
        ...

    def stream(self, region: str, request: ReadBytes) -> AsyncGenerator[ByteChunk]:
        """Yield that response, and any following chunks that the region has now."""
        ...


async def read_to_end(
    relay: RegionReader, region: str, request: ReadBytes
) -> AsyncGenerator[ByteChunk]:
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
    """Serves the methods for logs and outputs."""

    def __init__(
        self,
        tasks: TaskReader,
        ownership: Ownership,
        event_feed: EventFeed,
        relay: RegionReader,
        egress: FederationEgress,
        outputs: OutputFiles,
    ) -> None:
        self._outputs = outputs
        self._tasks = tasks
        self._ownership = ownership
        self._event_feed = event_feed
        self._relay = relay
        self._egress = egress

    async def logs(self, request: pb.ReadTaskLogsRequest) -> AsyncIterator[pb.ReadTaskLogsResponse]:
        """Stream one log of one run; with `follow`, until the run has ended."""
        name = TaskName.parse(request.name)
        stream = request.stream or STREAMS[0]
        if stream not in (*STREAMS, COMBINED, REPORT):
            raise invalid("stream", f"{stream[:40]!r} is not stdout, stderr or combined")
        for field, value in (("offset", request.offset), ("tail_bytes", request.tail_bytes)):
            if value < 0:
                raise invalid(field, "must not be negative")
        for_copy = caller().role is Role.SCHEDULER and request.consumer == RESULTS_COPY
        if caller().role is Role.SCHEDULER and stream != REPORT and not for_copy:
            raise denied("A region may read only the stream `report`.")
        task = await self._tasks.get_for(name, caller(), request.consumer)
        await self._ownership.check(AccessKind.READ, task)
        run = self._tasks.readable(task, await self._find_run(name, request))
        if stream == REPORT and run.outputs and not request.tail_bytes:  # It lists the outputs.
            _check_reachable(self._tasks, task, run)
        relay, reader = _check_residency(self._egress, task, run.stored_at)
        # Only the region knows the size of the log, so a negative offset counts from the end.
        offset = -request.tail_bytes or request.offset
        while True:
            # Check before the read: if the run has ended, the read sees the complete log.
            has_ended = await self._has_ended(name, run.n)
            wait_ms = FOLLOW_WAIT_MS if request.follow else 0
            read = _read_request(
                name, run, offset, stream=stream, rank=request.rank, wait_ms=wait_ms
            )
            read = changed(
                read, relay=relay, reader=reader, for_copy=for_copy, since_ms=request.since_ms
            )
            async with aclosing(self._relay.stream(run.stored_at, read)) as responses:
                async for response in responses:
                    if response.data:
                        yield pb.ReadTaskLogsResponse(
                            data=response.data, offset=response.offset, index=response.index
                        )
            if response.final or (not response.data and (has_ended or not request.follow)):
                return
            offset = response.next_offset
            if not response.data:
                await asyncio.sleep(PAUSE_S)

    async def output(
        self, request: pb.ReadTaskOutputRequest
    ) -> AsyncIterator[pb.ReadTaskOutputResponse]:
        """Stream one output file."""
        source = await self._source(TaskName.parse(request.name), request.consumer)
        source = replace(source, verify=request.verify)
        async with aclosing(self._outputs.read(source, request)) as responses:
            async for response in responses:
                yield response

    async def outputs(self, request: pb.ListTaskOutputsRequest) -> pb.ListTaskOutputsResponse:
        """List one page of output files."""
        name = TaskName.parse(request.parent, "parent")
        source = await self._source(name)
        return await self._outputs.page(source, request)

    async def member_outputs(
        self, request: ReadMemberOutputsRequest
    ) -> AsyncIterator[ReadMemberOutputsResponse]:
        """Stream the listings and the small files of some members of an array."""
        array = await self._tasks.get_for(TaskName.parse(request.name), caller())
        await self._ownership.check(AccessKind.READ, array)
        region = request.region
        if region not in self._tasks.core.registry.records:
            raise invalid("region", f"{region[:60]!r} is not a region")
        relay, reader = _check_residency(self._egress, array, region)
        template = ReadBytes(
            id=0, task=str(array.name), run=0, rank=0, stream="", offset=0, limit=0, wait_ms=0
        )
        template = changed(template, relay=relay, reader=reader)
        read = partial(self._relay.read, region)
        async with aclosing(read_members(request, template, read)) as responses:
            async for response in responses:
                yield response

    async def locations(self, request: pb.ListRunLocationsRequest) -> pb.ListRunLocationsResponse:
        """Tell a gateway which runs a reader needs. Raises NOT_FOUND."""
        task = await self._tasks.get(TaskName.parse(request.name))
        region = caller().region or ""
        is_untrusted = bool(self._tasks.core.router.refusal(task.project, region))
        try:
            runs = _locations(self._tasks, task, request.run, request.all_runs)
        except IntertieError:
            if is_untrusted:  # The error would show which runs exist.
                raise not_found(task.name) from None
            raise
        if is_untrusted and not any(run.region == region for run in runs):
            raise not_found(task.name)
        return pb.ListRunLocationsResponse(runs=runs, is_waiting=_is_waiting(task))

    async def _source(self, name: TaskName, consumer: str = "") -> _RelayedOutputs:
        task = await self._tasks.get_for(name, caller(), consumer)
        await self._ownership.check(AccessKind.READ, task)
        return _RelayedOutputs(task, self._tasks, self._relay, self._egress)

    async def _find_run(self, name: TaskName, request: pb.ReadTaskLogsRequest) -> Run:
        """Return the requested run. With `follow`, wait until a region has the latest run."""
        task = await self._tasks.get(name)
        while request.follow and not request.run and _is_waiting(task):
            await self._event_feed.wait(FOLLOW_WAIT_MS / 1000)
            task = await self._tasks.get(name)
        return run_of(task, request.run)

    async def _has_ended(self, name: TaskName, n: int) -> bool:
        run = run_of(await self._tasks.get(name), n)
        return run.state is RunState.ENDED


@dataclass(frozen=True, slots=True)
class _RelayedOutputs:
    """The `OutputSource` of one call."""

    task: Task
    tasks: TaskReader
    relay: RegionReader
    egress: FederationEgress
    verify: bool = False

    async def runs(self, n: int, *, all_runs: bool) -> Sequence[pb.RunLocation]:
        return _locations(self.tasks, self.task, n, all_runs)

    async def stored(self, run: int) -> Sequence[OutputTree]:
        found = self.tasks.readable(self.task, run_of(self.task, run))
        if found.outputs and self.task.spec and self.task.spec.payload:
            request = changed(self._request(found), stream=REPORT)
            chunks = read_to_end(self.relay, found.stored_at, request)
            report = await receive_report(chunks, found.stored_at)
            if found.stored_at != found.region:
                check_listing(report, listing_digest(found.outputs), found.stored_at)
            return report.outputs
        if found.outputs:
            _check_residency(self.egress, self.task, found.stored_at)  # The listing may be cached.
        return found.outputs

    async def read_blob(
        self, run: int, sha256: str, offset: int, size: int = 0
    ) -> AsyncGenerator[bytes]:
        found = self.tasks.readable(self.task, run_of(self.task, run))
        request = changed(
            self._request(found), result_blob=sha256, offset=offset, verify=self.verify
        )
        if 0 < size <= CHUNK:  # A stream would read ahead into the bundle's other files.
            chunk = await self.relay.read(found.stored_at, changed(request, limit=size))
            yield chunk.data
            request = changed(request, offset=chunk.next_offset)
        async with aclosing(read_to_end(self.relay, found.stored_at, request)) as chunks:
            async for chunk in chunks:
                yield chunk.data

    def _request(self, run: Run) -> ReadBytes:
        _check_reachable(self.tasks, self.task, run)
        relay, reader = _check_residency(self.egress, self.task, run.stored_at)
        return changed(_read_request(self.task.name, run, 0), relay=relay, reader=reader)


def _check_reachable(tasks: TaskReader, task: Task, run: Run) -> None:
    """Raise WRONG_STATE after a lasting outage, because clients would retry for minutes."""
    if caller().role is Role.SCHEDULER or not task.is_final:
        return
    regions = tasks.core.copies.regions
    if not regions.is_connected(run.stored_at) and not regions.is_safe(run.stored_at):
        raise lost_outputs_error(
            tasks.core.copies.view.describe(task),
            run.stored_at,
            _reachable_snapshot(tasks, task),
            is_gone=regions.is_gone(run.stored_at),
        )


def _reachable_snapshot(tasks: TaskReader, task: Task) -> str:
    """Return the `resume_from` of the newest snapshot that a new task can get, or ""."""
    copies = tasks.core.copies
    for run in reversed(task.runs):
        for selector in (f"{run.n}", f"{run.n}:previous"):
            with suppress(IntertieError):  # The run has no such snapshot.
                origin = copies.fallback.readable(with_selected(task, selector)).checkpoint_origin
                if origin is not None and copies.regions.is_connected(origin.region):
                    return f"{task.id}@{selector}"
    return ""


def _check_residency(egress: FederationEgress, task: Task, region: str) -> tuple[str, str]:
    """Check residency, and return the jurisdictions of the relay and the reader."""
    egress.check(task, region, caller())
    # The region checks only one relay: the replica that the reader is connected to.
    return egress.relays()[-1].path, egress.reader(caller())


def _is_waiting(task: Task) -> bool:
    """Return whether the run that a reader would follow has yet to reach a region."""
    if task.is_final or task.members is not None:
        return False
    return task.run is None or task.run.state is RunState.ASSIGNED


def _locations(tasks: TaskReader, task: Task, n: int, all_runs: bool) -> list[pb.RunLocation]:
    """Select runs as ListRunLocationsRequest describes."""
    runs = [run for run in task.runs if run.outputs] if all_runs else result_runs(task)
    if n:
        runs = [run_of(task, n)]
    elif task.runs and task.runs[-1] not in runs:
        runs.append(task.runs[-1])
    continued = superseded_runs(task)
    return [
        pb.RunLocation(n=run.n, region=run.stored_at, is_continued=run.n in continued)
        for run in (tasks.readable(task, each) for each in runs)
    ]


def _read_request(
    name: TaskName,
    run: Run,
    offset: int,
    *,
    stream: str = "",
    rank: int = 0,
    wait_ms: int = 0,
) -> ReadBytes:
    return ReadBytes(
        id=0,
        task=str(name),
        run=run.n,
        rank=rank,
        stream=stream,
        offset=offset,
        limit=CHUNK,
        wait_ms=wait_ms,
    )
