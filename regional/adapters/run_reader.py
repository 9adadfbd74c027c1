"""Serve the federation's reads of logs, outputs and checkpoints.

Logs of live runs come from their node. Everything else comes from the region's blob store.

Log offsets are absolute, and a negative offset counts from the end. A size-limited log drops old
bytes, so a response may start after the requested offset.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from intertie.blobs.store import BlobStore
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.agent_session import AgentByteChunk, AgentRead
from intertie.model.federation_session import ByteChunk, ReadBytes
from intertie.model.names import TaskName, order_of_id
from intertie.model.states import RunState
from intertie.model.task import StoredFile
from intertie.ports import Store, StoreUnavailableError
from intertie.store.codec import decoder
from intertie.values import changed
from regional.adapters.checkpoints import CheckpointIndex
from regional.adapters.egress import Egress
from regional.domain.rows import DONE, LISTED, RUN
from regional.domain.runs.checkpoints import newest_checkpoint
from regional.domain.runs.run import RegionRun

MAX_CHUNK = 64 << 10
MAX_WAIT_MS = 30_000
MAX_READS = 512
"""Maximum number of concurrent reads. Further reads get RATE_LIMITED."""
STREAMS = ("stdout", "stderr")
_ON_NODE = frozenset({RunState.STARTING, RunState.RUNNING, RunState.STOPPING, RunState.STAGING})

ReadFromNode = Callable[[str, AgentRead], Awaitable[AgentByteChunk]]

_decode = decoder(RegionRun)


class RunReader:
    """Serves ReadBytes requests. The federation has already authorized the reader.

    Args:
        store: Holds the runs.
        blobs: The region's blob store.
        read_from_node: Reads a chunk of a live log from a node.
        egress: Checks residency.
        checkpoints: Finds the blobs of a checkpoint.
    """

    def __init__(
        self,
        store: Store,
        blobs: BlobStore,
        read_from_node: ReadFromNode,
        egress: Egress,
        checkpoints: CheckpointIndex,
    ) -> None:
        self._store = store
        self._blobs = blobs
        self._read_from_node = read_from_node
        self._egress = egress
        self._checkpoints = checkpoints
        self._active_reads = 0

    async def read(self, request: ReadBytes) -> ByteChunk:
        """Return the requested chunk. Errors are returned in the message, not raised."""
        self._active_reads += 1
        try:
            if self._active_reads > MAX_READS:
                raise error(Reason.RATE_LIMITED, f"{MAX_READS} reads are already in progress.")
            return await self._read(request)
        except IntertieError as exc:
            return _error_chunk(request, exc.reason, exc.message)
        except StoreUnavailableError:
            return _error_chunk(
                request, Reason.STORE_UNAVAILABLE, "The region's store is unavailable."
            )
        finally:
            self._active_reads -= 1

    async def _read(self, request: ReadBytes) -> ByteChunk:
        if request.checkpoint_blob:
            return await self._read_checkpoint(request)
        if request.limit < 1:
            raise invalid("limit", "must be at least 1")
        if not request.path and request.stream not in STREAMS:
            raise invalid("stream", f"{request.stream[:40]!r} is not one of {', '.join(STREAMS)}")
        run = await self._find_run(request)
        self._egress.check(run, request)
        if request.path:
            return await self._read_output(run, request)
        if run.state in _ON_NODE:
            response = await self._read_live(run, request)
            if response.error != Reason.NOT_FOUND:
                return response
            run = await self._find_run(
                request
            )  # The node has purged the run, or not received it yet.
            if run.state in _ON_NODE and run.has_started:
                return response
        if run.state is RunState.ENDED:
            return await self._read_stored(_segments(run.result.logs, request.stream), request)
        await asyncio.sleep(min(request.wait_ms, MAX_WAIT_MS) / 1000)
        return _chunk(request, b"", max(request.offset, 0), final=False)

    async def _find_run(self, request: ReadBytes) -> RegionRun:
        """Return the committed state of the requested run and rank, live or finished."""
        id_ = order_of_id(TaskName.parse(request.task, "task").id)
        for kind in (RUN, DONE):
            rows = await self._store.list_rows(
                kind, LISTED, after=id_, before=f"{id_}/", limit=100, descending=True
            )
            for row in rows:
                run = _decode(row.body)
                is_match = (run.token.epoch.n, run.rank) == (request.run, request.rank)
                if run.task == request.task and is_match:
                    return run
        rank = f"rank {request.rank} of " if request.rank else ""
        raise error(
            Reason.NOT_FOUND,
            f"This region has no {rank}run {request.run} of {request.task}.",
            remedy="List the runs of the task.",
        )

    async def _read_checkpoint(self, request: ReadBytes) -> ByteChunk:
        run, digest = await self._find_run(request), request.checkpoint_blob
        size = self._checkpoints.cached_size(run.task, digest)
        if size is None or request.limit < 1:
            others = [
                await self._find_run(changed(request, rank=n))
                for n in range(1, run.resources.nodes)
            ]
            sizes = await self._checkpoints.load(run.task, newest_checkpoint([run, *others]))
            size = sizes.get(digest)
        if request.limit < 1:
            return _chunk(request, b"", 0, final=True)
        self._egress.check(run, request)
        if size is None:
            raise error(Reason.NOT_FOUND, f"The checkpoint of {run.task} has no blob {digest}.")
        return await self._read_stored([StoredFile(path="", sha256=digest, size=size)], request)

    async def _read_live(self, run: RegionRun, request: ReadBytes) -> ByteChunk:
        response = await self._read_from_node(
            run.node,
            AgentRead(
                id=0,
                task=run.task,
                run=request.run,
                stream=request.stream,
                offset=request.offset,
                limit=min(request.limit, MAX_CHUNK),
                wait_ms=min(request.wait_ms, MAX_WAIT_MS),
            ),
        )
        if response.error:
            return _error_chunk(request, _reason(response.error), response.error_message)
        return ByteChunk(
            id=request.id,
            data=response.data,
            offset=response.offset,
            next_offset=response.next_offset,
            final=False,  # The log is complete only when the run has ended.
        )

    async def _read_output(self, run: RegionRun, request: ReadBytes) -> ByteChunk:
        if run.state is not RunState.ENDED:
            raise error(
                Reason.WRONG_STATE,
                f"Run {request.run} of {request.task} has not ended, so it has no outputs yet.",
                remedy="Wait until the run has ended.",
            )
        files = _segments(run.result.outputs, request.path)
        if not files:
            raise error(
                Reason.NOT_FOUND,
                f"Run {request.run} of {request.task} has no output {request.path[:200]!r}.",
                remedy="List its outputs.",
            )
        return await self._read_stored(files, request)

    async def _read_stored(self, segments: Sequence[StoredFile], request: ReadBytes) -> ByteChunk:
        """Read from the first segment that extends beyond the offset, skipping any gap."""
        end = _end(segments[-1]) if segments else 0
        start = request.offset if request.offset >= 0 else max(0, end + request.offset)
        segment = next((segment for segment in segments if start < _end(segment)), None)
        if segment is None:
            return _chunk(request, b"", min(start, end), final=True)
        offset = max(start, segment.start)
        limit = min(request.limit, MAX_CHUNK, _end(segment) - offset)
        read = self._blobs.read(segment.sha256, offset - segment.start, limit)
        data = b"".join([part async for part in read])
        return _chunk(request, data, offset, final=offset + len(data) >= end)


def _segments(files: tuple[StoredFile, ...], path: str) -> list[StoredFile]:
    """Return the stored segments of a path in order. A truncated log has a head and a tail."""
    return sorted((f for f in files if f.path == path and f.size), key=lambda f: f.start)


def _end(segment: StoredFile) -> int:
    return segment.start + segment.size


def _chunk(request: ReadBytes, data: bytes, offset: int, *, final: bool) -> ByteChunk:
    return ByteChunk(
        id=request.id, data=data, offset=offset, next_offset=offset + len(data), final=final
    )


def _error_chunk(request: ReadBytes, reason: Reason, message: str) -> ByteChunk:
    return ByteChunk(
        id=request.id,
        data=b"",
        offset=request.offset,
        next_offset=request.offset,
        final=False,
        error=reason.value,
        error_message=message,
    )


def _reason(text: str) -> Reason:
    return Reason(text) if text in Reason.__members__ else Reason.INTERNAL
