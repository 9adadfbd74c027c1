"""Serve logs, outputs and checkpoints at the gateway, with the federation's TaskService methods."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.blob_service_pb2 import BatchedBlob, BlobUrl
from intertie.api.federation.v1.member_outputs_pb2 import (
    ReadMemberOutputsRequest,
    ReadMemberOutputsResponse,
)
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceServicer
from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.identity.spiffe import Role
from intertie.model.gateway import DIRECT, REPORT
from intertie.model.task import OutputTree
from intertie.wire.reports import decode_report
from serverlib.blobs.member_outputs import read_members
from serverlib.blobs.outputs import OutputFiles
from serverlib.blobs.service import checked_batch
from serverlib.blobs.store import check_digests
from serverlib.model.copies import COPY_CONSUMERS, RESULTS_COPY
from serverlib.model.federation_session import ByteChunk, ReadBytes
from serverlib.rpc.call import Context, caller
from serverlib.rpc.layers.authorization import denied
from serverlib.rpc.layers.capability import capability
from serverlib.wire.tokens import Tokens

CHUNK = 256 << 10
FOLLOW_WAIT_MS = 2_000
POLL_S = 1.0

Stream = Callable[[ReadBytes], AsyncGenerator[ByteChunk]]
"""Checks residency, and yields the chunks that have data."""
SignUrls = Callable[[ReadBytes, Sequence[str]], Awaitable[dict[str, BatchedBlob]]]
"""Checks residency, and returns the data server's URLs of a blob and its batch, by digest."""
LocateRuns = Callable[[pb.ListRunLocationsRequest], Awaitable[pb.ListRunLocationsResponse]]
"""Asks the federation, because a region does not know whether a task has moved on."""


class ResultServicer(TaskServiceServicer):
    """Implements the methods that read a run's data. A gateway refuses all others."""

    def __init__(self, stream: Stream, locate: LocateRuns, sign: SignUrls) -> None:
        self._sign = sign
        self._stream = stream
        self._locate = locate
        # A page token only holds a path. With a constant key, it survives a restart.
        self._outputs = OutputFiles(Tokens(bytes(32)))

    async def ReadTaskLogs(
        self, request: pb.ReadTaskLogsRequest, context: Context
    ) -> AsyncIterator[pb.ReadTaskLogsResponse]:
        may_read_logs = capability().consumer == RESULTS_COPY
        if caller().role is Role.SCHEDULER and request.stream != REPORT and not may_read_logs:
            raise denied("A region may read only the stream `report`.")
        if min(request.offset, request.tail_bytes) < 0:
            raise invalid("offset" if request.offset < 0 else "tail_bytes", "must not be negative")
        run = request.run or await self._latest_run(wait=request.follow)
        read = changed(
            _read(run, request.rank, -request.tail_bytes or request.offset),
            stream=request.stream or "stdout",
            wait_ms=FOLLOW_WAIT_MS if request.follow else 0,
            since_ms=request.since_ms,
        )
        async for chunk in self._stream(read):
            yield pb.ReadTaskLogsResponse(data=chunk.data, offset=chunk.offset, index=chunk.index)

    async def _latest_run(self, *, wait: bool) -> int:
        request = pb.ListRunLocationsRequest(name=capability().resource)
        located = await self._locate(request)
        while wait and located.is_waiting:
            await asyncio.sleep(POLL_S)
            located = await self._locate(request)
        if not located.runs:
            remedy = "See ExplainTask. For an array, name one of its members."
            raise error(Reason.NOT_FOUND, f"{request.name} has no run.", remedy=remedy)
        _check_local(located.runs[-1])
        return located.runs[-1].n

    async def ListTaskOutputs(
        self, request: pb.ListTaskOutputsRequest, context: Context
    ) -> pb.ListTaskOutputsResponse:
        source = _LocalOutputs(self._stream, self._locate)
        response = await self._outputs.page(source, request)
        response.other_runs.extend(source.other_runs)
        return response

    async def ReadTaskOutput(
        self, request: pb.ReadTaskOutputRequest, context: Context
    ) -> AsyncIterator[pb.ReadTaskOutputResponse]:
        if request.wants_url:
            read = changed(_read(request.run, 0, 0), result_blob=request.sha256)
            url, batch = await self._urls(read, request.batch)
            yield pb.ReadTaskOutputResponse(url=url, batch=batch)
            return
        source = _LocalOutputs(self._stream, self._locate, verify=request.verify)
        async with aclosing(self._outputs.read(source, request)) as responses:
            async for response in responses:
                yield response

    def ReadMemberOutputs(
        self, request: ReadMemberOutputsRequest, context: Context
    ) -> AsyncIterator[ReadMemberOutputsResponse]:
        async def read(chunk: ReadBytes) -> ByteChunk:
            async with aclosing(self._stream(chunk)) as chunks:
                return await anext(chunks)

        if request.name != capability().resource:
            raise denied(f"The capability is not for the array {request.name[:200]!r}.")
        return read_members(request, _read(1, 0, 0), read)

    async def ReadTaskCheckpoint(
        self, request: pb.ReadTaskCheckpointRequest, context: Context
    ) -> AsyncIterator[pb.ReadTaskCheckpointResponse]:
        if capability().hides_checkpoint:
            raise error(
                Reason.PERMISSION_DENIED,
                f"{caller().name} may not use the disk or home of {request.name}: it is private.",
                remedy="Its owner can let a member in with: intertie task share ID NAME",
            )
        check_digests([request.sha256])
        read = changed(
            _read(request.run, 0, request.offset),
            checkpoint_blob=request.sha256,
            verify=request.verify,
        )
        if request.wants_url:
            url, batch = await self._urls(read, request.batch)
            yield pb.ReadTaskCheckpointResponse(url=url, batch=batch)
            return
        async for chunk in self._stream(read):
            yield pb.ReadTaskCheckpointResponse(data=chunk.data, offset=chunk.offset)

    async def _urls(
        self, read: ReadBytes, batch: Sequence[str]
    ) -> tuple[BlobUrl | None, list[BatchedBlob]]:
        sha256, *others = checked_batch(read.checkpoint_blob or read.result_blob, batch)
        signed = await self._sign(read, others)
        url = signed.pop(sha256).url if sha256 in signed else None
        return url, list(signed.values())


class _LocalOutputs:
    """The `OutputSource` of one call. `other_runs` are the runs that `runs` has left out."""

    def __init__(self, stream: Stream, locate: LocateRuns, *, verify: bool = False) -> None:
        self._verify = verify
        self._stream = stream
        self._locate = locate
        self.other_runs: list[pb.RunLocation] = []

    async def runs(self, n: int, *, all_runs: bool) -> Sequence[pb.RunLocation]:
        granted = capability()
        request = pb.ListRunLocationsRequest(name=granted.resource, run=n, all_runs=all_runs)
        runs = (await self._locate(request)).runs
        if runs:
            _check_local(runs[-1])
        self.other_runs = [run for run in runs if run.region != granted.region]
        return [run for run in runs if run.region == granted.region]

    async def stored(self, run: int) -> Sequence[OutputTree]:
        chunks = self._stream(changed(_read(run, 0, 0), stream=REPORT))
        report = b"".join([chunk.data async for chunk in chunks])
        return decode_report(report).outputs

    async def read_blob(
        self, run: int, sha256: str, offset: int, size: int = 0
    ) -> AsyncGenerator[bytes]:
        async with aclosing(
            self._stream(changed(_read(run, 0, offset), result_blob=sha256, verify=self._verify))
        ) as chunks:
            async for chunk in chunks:
                yield chunk.data


def _check_local(run: pb.RunLocation) -> None:
    if run.region != capability().region:
        raise error(
            Reason.NOT_FOUND,
            f"Run {run.n} of {capability().resource} is not in {capability().region}.",
            remedy=f"Call the gateway of {run.region}.",
            metadata={"region": run.region},
        )


def _read(run: int, rank: int, offset: int) -> ReadBytes:
    if run < 1:
        raise invalid("run", "must be the number of a run, from 1")
    granted = capability()
    return ReadBytes(
        id=0,
        task=granted.resource,
        run=run,
        rank=rank,
        stream="",
        offset=offset,
        limit=CHUNK,
        wait_ms=0,
        relay=DIRECT,
        reader=granted.reader,
        reader_region=caller().region or "",
        for_copy=granted.consumer in COPY_CONSUMERS,
    )
