"""Serve logs, outputs and checkpoints at the gateway, with the federation's TaskService methods."""

from collections.abc import AsyncIterator, Callable

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceServicer
from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.identity.spiffe import Role
from intertie.model.copies import COPY_CONSUMERS, RESULTS_COPY
from intertie.model.federation_session import ReadBytes
from intertie.model.gateway import DIRECT, REPORT
from serverlib.blobs.store import check_digests
from serverlib.rpc.call import Context, caller
from serverlib.rpc.layers.authorization import denied
from serverlib.rpc.layers.capability import capability

CHUNK = 64 << 10
FOLLOW_WAIT_MS = 2_000

Stream = Callable[[ReadBytes], AsyncIterator[tuple[int, bytes]]]
"""Checks residency, and yields the offset and data of each chunk."""


class ResultServicer(TaskServiceServicer):
    """Implements the three methods that read a run's data. A gateway refuses all others."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream

    async def ReadTaskLogs(
        self, request: pb.ReadTaskLogsRequest, context: Context
    ) -> AsyncIterator[pb.ReadTaskLogsResponse]:
        may_read_logs = capability().consumer == RESULTS_COPY
        if caller().role is Role.SCHEDULER and request.stream != REPORT and not may_read_logs:
            raise denied("A region may read only the stream `report`.")
        if min(request.offset, request.tail_bytes) < 0:
            raise invalid("offset" if request.offset < 0 else "tail_bytes", "must not be negative")
        read = changed(
            _read(request.run, request.rank, -request.tail_bytes or request.offset),
            stream=request.stream or "stdout",
            wait_ms=FOLLOW_WAIT_MS if request.follow else 0,
        )
        async for offset, data in self._stream(read):
            yield pb.ReadTaskLogsResponse(data=data, offset=offset)

    async def ReadTaskOutput(
        self, request: pb.ReadTaskOutputRequest, context: Context
    ) -> AsyncIterator[pb.ReadTaskOutputResponse]:
        if not request.path:
            raise invalid("path", "is required")
        read = changed(_read(request.run, request.rank, request.offset), path=request.path)
        async for offset, data in self._stream(read):
            yield pb.ReadTaskOutputResponse(data=data, offset=offset)

    async def ReadTaskCheckpoint(
        self, request: pb.ReadTaskCheckpointRequest, context: Context
    ) -> AsyncIterator[pb.ReadTaskCheckpointResponse]:
        if capability().hides_checkpoint:
            raise error(
                Reason.PERMISSION_DENIED,
                f"{caller().name} may not use the home of {request.name}: it is private.",
                remedy="Its owner can let a member in with: intertie task share ID NAME",
            )
        check_digests([request.sha256])
        read = changed(_read(request.run, 0, request.offset), checkpoint_blob=request.sha256)
        async for offset, data in self._stream(read):
            yield pb.ReadTaskCheckpointResponse(data=data, offset=offset)


def _read(run: int, rank: int, offset: int) -> ReadBytes:
    if run < 1:
        raise invalid("run", "is required at a gateway")
    granted = capability()
    return ReadBytes(
        id=0,
        task=granted.resource,
        run=run,
        rank=rank,
        stream="",
        path="",
        offset=offset,
        limit=CHUNK,
        wait_ms=0,
        relay=DIRECT,
        reader=granted.reader,
        for_copy=granted.consumer in COPY_CONSUMERS,
    )
