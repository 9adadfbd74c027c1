"""Read logs, outputs and checkpoints, for the gateway and for the federation's relay.

Logs of live runs come from their node. Everything else comes from the region's blob store.

Log offsets are absolute, and a negative offset counts from the end. A size-limited log drops old
bytes, so a response may start after the requested offset.
"""

import asyncio
from bisect import bisect_right
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence

import msgspec

from intertie.base.codec import decoder
from intertie.base.interfaces import Store, StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.agent_session import AgentByteChunk, AgentRead
from intertie.model.federation_session import ByteChunk, ReadBytes, RunUpdate
from intertie.model.gateway import REPORT
from intertie.model.names import TaskName, order_of_id, project_of
from intertie.model.states import RunState
from intertie.model.task import StoredFile
from regional.adapters.checkpoints import CheckpointIndex
from regional.adapters.chunked_outputs import OutputChunks
from regional.adapters.copies.reader import CopyReader
from regional.adapters.egress import RegionEgress
from regional.domain.rows import DONE, LISTED, RUN
from regional.domain.runs.checkpoints import newest_checkpoint, passed_over_of
from regional.domain.runs.gangs import build_update
from regional.domain.runs.redaction import proof_salt
from regional.domain.runs.run import RegionRun
from serverlib.blobs.store import BlobStore
from serverlib.runtime.fair_limit import FairLimit

MAX_CHUNK = 512 << 10
MAX_WAIT_MS = 30_000
MAX_READS = 1_024
"""Maximum number of concurrent reads. One project can have half of them."""
PAUSE_S = 0.1
"""Delay after an empty chunk. A node answers at once when the process has exited."""

_log = logger(__name__)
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
        copies: Finds the data that this region holds for other regions.
    """

    def __init__(
        self,
        store: Store,
        blobs: BlobStore,
        read_from_node: ReadFromNode,
        egress: RegionEgress,
        checkpoints: CheckpointIndex,
        copies: CopyReader | None = None,
    ) -> None:
        self._store = store
        self._blobs = blobs
        self._chunks = OutputChunks(blobs)
        self._read_from_node = read_from_node
        self._egress = egress
        self._checkpoints = checkpoints
        self._copies = copies
        self._limit = FairLimit(MAX_READS, "reads in progress in this region")

    async def read(self, request: ReadBytes) -> ByteChunk:
        """Return the requested chunk. Errors are returned in the message, not raised."""
        try:
            with self._limit.slot(project_of(request.task)):
                return await self._read(request)
        except IntertieError as exc:
            return _error_chunk(request, exc.reason, exc.message)
        except StoreUnavailableError:
            return _error_chunk(
                request, Reason.STORE_UNAVAILABLE, "The region's store is unavailable."
            )
        except Exception:  # noqa: BLE001 - it would end the session that all tasks share
            _log.exception("could not read a run's data", task=request.task)
            return _error_chunk(request, Reason.INTERNAL, "The region had an internal error.")

    async def stream(self, request: ReadBytes) -> AsyncGenerator[tuple[int, bytes], None]:
        """Yield (offset, data) up to the end. With `wait_ms`, follow a log until its run ends."""
        is_file = request.path or request.checkpoint_blob
        if is_file and self._copies and (copied := await self._copies.locate(request)) is not None:
            for file in copied:
                offset = (
                    request.offset if request.offset >= 0 else max(0, file.size + request.offset)
                )
                async for data in self._blobs.read(file.sha256, offset):
                    yield offset, data
                    offset += len(data)
            return
        if is_file:
            run, segments = await self._find_file(request)
            end = _end(segments[-1]) if segments else 0
            offset = request.offset if request.offset >= 0 else max(0, end + request.offset)
            # An offset past the end goes to the last segment, which refuses it.
            for file in segments[bisect_right(segments, offset, key=_end) :] or segments[-1:]:
                async for data in self._blobs.read(file.sha256, offset - file.start):
                    self._egress.check(run, request)
                    yield offset, data
                    offset += len(data)
            return
        while True:
            chunk = await self._read(request)
            if chunk.error:
                raise error(_reason(chunk.error), chunk.error_message)
            if chunk.data:
                yield chunk.offset, chunk.data
            if chunk.final or not (chunk.data or request.wait_ms):
                return
            request = changed(request, offset=chunk.next_offset)
            if not chunk.data:
                await asyncio.sleep(PAUSE_S)

    async def report(self, task: str, n: int) -> RunUpdate:
        """Return the report of a run as a holder of its results gets it. Raises NOT_FOUND."""
        if self._copies and (copied := await self._copies.report(task, n)) is not None:
            return copied
        request = _local_request(task, n)
        return _report_for_copy(await self._ranks(await self._find_run(request), request))

    async def checkpoint_blobs(self, task: str, n: int) -> Mapping[str, int]:
        """Return the size of each blob of the checkpoint that a run wrote. Raises NOT_FOUND."""
        request = _local_request(task, n)
        return await self._load_checkpoint(await self._find_run(request), request)

    async def _read(self, request: ReadBytes) -> ByteChunk:
        if self._copies and (copied := await self._copies.locate(request)) is not None:
            return await self._read_stored(copied if request.limit > 0 else (), request)
        if request.checkpoint_blob and request.limit < 1:
            await self._load_checkpoint(await self._find_run(request), request)
            return _chunk(request, b"", 0, final=True)
        if request.limit < 1:
            raise invalid("limit", "must be at least 1")
        if request.path or request.checkpoint_blob:
            return await self._read_stored((await self._find_file(request))[1], request)
        if request.stream not in (*STREAMS, REPORT):
            raise invalid("stream", f"{request.stream[:40]!r} is not one of {', '.join(STREAMS)}")
        run = await self._find_run(request)
        self._egress.check(run, request)
        if request.stream == REPORT:
            build = _report_for_copy if request.for_copy else build_update
            report = msgspec.json.encode(build(await self._ranks(run, request)))
            start = request.offset if request.offset >= 0 else max(0, len(report) + request.offset)
            data = report[start : start + min(request.limit, MAX_CHUNK)]
            return _chunk_of_file(request, data, start, len(report))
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

    async def _ranks(self, run: RegionRun, request: ReadBytes) -> list[RegionRun]:
        return [await self._find_run(changed(request, rank=n)) for n in range(run.resources.nodes)]

    async def _load_checkpoint(self, run: RegionRun, request: ReadBytes) -> Mapping[str, int]:
        ranks = await self._ranks(run, request)
        ref = newest_checkpoint(ranks)
        if ref is not None and ref.token.epoch != run.token.epoch:
            ref = None  # It came with the assignment, and may name the blobs of another project.
        return await self._checkpoints.load(
            run.task, ref, passed_over_of(ranks), for_copy=request.for_copy
        )

    async def _find_file(self, request: ReadBytes) -> tuple[RegionRun, Sequence[StoredFile]]:
        """Return the run and the requested output or checkpoint blob, if it may be sent."""
        run, digest = await self._find_run(request), request.checkpoint_blob
        self._egress.check(run, request)
        if not digest:
            stored = _output(run, request)
            return run, await self._chunks.segments(stored[0]) if stored else ()
        size = self._checkpoints.cached_size(run.task, digest)
        if size is None:
            size = (await self._load_checkpoint(run, request)).get(digest)
        if size is None:
            raise error(Reason.NOT_FOUND, f"The checkpoint of {run.task} has no blob {digest}.")
        return run, [StoredFile(path="", sha256=digest, size=size)]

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
            end_offset=response.end_offset,
        )

    async def _read_stored(self, segments: Sequence[StoredFile], request: ReadBytes) -> ByteChunk:
        """Read from the first segment that extends beyond the offset, skipping any gap."""
        end = _end(segments[-1]) if segments else 0
        start = request.offset if request.offset >= 0 else max(0, end + request.offset)
        if start >= end:
            return _chunk(request, b"", end, final=True)
        segment = segments[bisect_right(segments, start, key=_end)]
        offset = max(start, segment.start)
        limit = min(request.limit, MAX_CHUNK, _end(segment) - offset)
        read = self._blobs.read(segment.sha256, offset - segment.start, limit)
        data = b"".join([part async for part in read])
        return _chunk_of_file(request, data, offset, end)


def _report_for_copy(ranks: Sequence[RegionRun]) -> RunUpdate:
    logs = (changed(file, rank=run.rank) for run in ranks for file in run.result.logs)
    return changed(build_update(ranks), logs=tuple(logs), proof_salt=proof_salt(ranks[0]))


def _local_request(task: str, n: int) -> ReadBytes:
    return ReadBytes(
        id=0, task=task, run=n, rank=0, stream=REPORT, path="", offset=0, limit=0, wait_ms=0
    )


def _output(run: RegionRun, request: ReadBytes) -> list[StoredFile]:
    if run.state is not RunState.ENDED:
        raise error(
            Reason.WRONG_STATE,
            f"Run {request.run} of {request.task} has not ended, so it has no outputs yet.",
            remedy="Wait until the run has ended.",
        )
    if not any(file.path == request.path for file in run.result.outputs):
        raise error(
            Reason.NOT_FOUND,
            f"Run {request.run} of {request.task} has no output {request.path[:200]!r}.",
            remedy="List its outputs.",
        )
    return _segments(run.result.outputs, request.path)


def _segments(files: tuple[StoredFile, ...], path: str) -> list[StoredFile]:
    """Return the stored segments of a path in order. A truncated log has a head and a tail."""
    return sorted((f for f in files if f.path == path and f.size), key=lambda f: f.start)


def _end(segment: StoredFile) -> int:
    return segment.start + segment.size


def _chunk(request: ReadBytes, data: bytes, offset: int, *, final: bool) -> ByteChunk:
    return ByteChunk(
        id=request.id, data=data, offset=offset, next_offset=offset + len(data), final=final
    )


def _chunk_of_file(request: ReadBytes, data: bytes, offset: int, size: int) -> ByteChunk:
    chunk = _chunk(request, data, offset, final=offset + len(data) >= size)
    return changed(chunk, end_offset=size)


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
