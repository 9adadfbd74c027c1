"""Read a log by offset and time.

A reader gets only what the region has stored, so an offset keeps its meaning when a node is lost.
At the end of a live log, the region first asks the node to send what it has.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable, Sequence
from contextlib import suppress
from functools import partial

from intertie.base.interfaces import StoreUnavailableError
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.names import project_of
from intertie.model.task import StoredFile
from intertie.model.task_logs import (
    COMBINED,
    MAX_BLOCK_BYTES,
    LogBlock,
    join_blocks,
)
from regional.domain.runs.run import RegionRank
from regional.logs.segments import LogSegment, LogSlice, StreamView, find_segment, listed_segments
from regional.logs.store import RunLogs
from regional.logs.untimed import read_untimed, untimed_segments
from serverlib.model.agent_session import AgentByteChunk, AgentRead
from serverlib.model.federation_session import ByteChunk, ReadBytes

_POLL_MS = 250
"""How long a follower waits if no node can notify it."""
_CACHE_ENTRIES = 16

ReadFromNode = Callable[[str, AgentRead], Awaitable[AgentByteChunk]]
CheckBlob = Callable[[ReadBytes, str], Awaitable[object]]
"""Raises NOT_FOUND unless the results of the requested run have the blob with a digest."""


class _RecentValues[T]:
    """A small cache, because a reader needs the same segment for many chunks."""

    def __init__(self) -> None:
        self._values = OrderedDict[Hashable, T]()

    async def get(self, key: Hashable, load: Callable[[], Awaitable[T]]) -> T:
        value = self._values.pop(key) if key in self._values else await load()
        self._values[key] = value
        if len(self._values) > _CACHE_ENTRIES:
            self._values.popitem(last=False)
        return value


class RunLogReader:
    """Serves reads of logs. The caller has checked residency and bounded the request."""

    def __init__(self, logs: RunLogs, read_from_node: ReadFromNode, check_blob: CheckBlob) -> None:
        self._logs = logs
        self._read_from_node = read_from_node
        self._check_blob = check_blob
        self._segments = _RecentValues[list[LogSegment]]()
        self._views = _RecentValues[StreamView]()

    async def read(self, rank: RegionRank, request: ReadBytes) -> ByteChunk:
        """Return a chunk of the log of one of the region's own ranks.

        Raises:
            IntertieError: NODE_UNREACHABLE or QUOTA_EXCEEDED after the last stored byte, if the
                node cannot send the rest. NOT_FOUND if the log has expired.
        """
        if not rank.is_live:
            return await self._read_ended(rank, request)
        is_tail = request.offset < 0
        if not is_tail and (chunk := await self._read_stored(rank, request)).data:
            return chunk
        try:
            await self._flush(rank, 0 if is_tail else request.wait_ms)
        except IntertieError:
            if (chunk := await self._read_stored(rank, request)).data:
                return chunk
            raise
        chunk = await self._read_stored(rank, request)
        # Without this, a read of a task that prints all the time would never end.
        return _as_final(chunk) if chunk.data and not request.wait_ms else chunk

    async def read_files(
        self,
        key: Hashable,
        files: Callable[[], Awaitable[Sequence[StoredFile]]],
        request: ReadBytes,
    ) -> ByteChunk:
        """Return a chunk of a log that a report lists. `key` identifies that list."""

        async def load() -> list[LogSegment]:
            listed = await files()
            return list(listed_segments(listed)) or list(untimed_segments(listed))

        segments = await self._segments.get(key, load)
        end = segments[-1].end.offset(request.stream) if segments else 0
        part = await self._read_segments(segments, request, _start(request, end))
        return _as_final(_chunk(request, part, end))

    async def _read_ended(self, rank: RegionRank, request: ReadBytes) -> ByteChunk:
        async def uploaded() -> Sequence[StoredFile]:
            return rank.result.logs

        head = await self._logs.head(rank.key)
        if not head.placement:
            return await self.read_files(rank.result.logs, uploaded, request)
        if not head.is_complete:
            with suppress(StoreUnavailableError):  # A full disk must not prevent reads.
                await self._logs.seal(rank)
        return _as_final(await self._read_stored(rank, request))

    async def _read_stored(self, rank: RegionRank, request: ReadBytes) -> ByteChunk:
        async with self._logs.lock(rank.key):
            head = await self._logs.head(rank.key)
            end = head.end.offset(request.stream)
            part = LogSlice(_start(request, end))
            if part.offset < head.segments_end.offset(request.stream):
                version = (rank.key, head.segments_end, head.segment_count)
                segments = await self._segments.get(version, partial(self._logs.segments, rank.key))
                part = await self._read_segments(segments, request, part.offset)
            if not part.data and part.offset < end and head.row_bytes:
                part = await self._read_rows(rank, request, part.offset)
        return _chunk(request, part, end)

    async def _read_rows(self, rank: RegionRank, request: ReadBytes, offset: int) -> LogSlice:
        """Most readers want only the newest rows, so this begins with a few."""
        count = 8
        while True:
            blocks = await self._logs.last_blocks(rank.key, count)
            has_offset = blocks[0].start.offset(request.stream) <= offset
            if has_offset or blocks[0].last_ms < request.since_ms or len(blocks) < count:
                view = StreamView(join_blocks(blocks), request.stream)
                return view.read(offset, request.since_ms, request.limit)
            count *= 8

    async def _read_segments(
        self, segments: Sequence[LogSegment], request: ReadBytes, offset: int
    ) -> LogSlice:
        while segment := find_segment(segments, request.stream, offset, request.since_ms):
            key = (request.task, segment, request.stream)
            view = await self._views.get(key, partial(self._load, segment, request))
            if (part := view.read(offset, request.since_ms, request.limit)).data:
                return part
            if segment.end.offset(request.stream) <= offset:  # Another region made this list.
                raise error(Reason.INTERNAL, "The segments of the log are out of order.")
            offset = segment.end.offset(request.stream)
        return LogSlice(offset)

    async def _load(self, segment: LogSegment, request: ReadBytes) -> StreamView:
        blobs = self._logs.references.blobs.of(project_of(request.task))
        for file in segment.files:
            await self._check_blob(request, file.sha256)
        if not segment.last_ms:
            return StreamView(await read_untimed(blobs, segment), request.stream)
        contents = {
            file.path.partition("/")[0]: await blobs.get(file.sha256, 2 * MAX_BLOCK_BYTES)
            for file in segment.files
        }
        return StreamView(LogBlock(start=segment.start, **contents), request.stream)

    async def _flush(self, rank: RegionRank, wait_ms: int) -> None:
        """Have the node send its new output. If it has none, wait up to `wait_ms` for some."""
        received = (await self._logs.head(rank.key)).received_from(rank)
        try:
            if rank.node:
                await self._ask_node(rank, received.offset(), wait_ms)
                return
        except IntertieError as exc:
            # With NOT_FOUND, the node has purged the run, or has not received it yet.
            if exc.reason is not Reason.NOT_FOUND:
                raise
        await asyncio.sleep(min(wait_ms, _POLL_MS) / 1000)

    async def _ask_node(self, rank: RegionRank, offset: int, wait_ms: int) -> None:
        request = AgentRead(
            id=0,
            task=rank.task,
            run=rank.token.epoch.n,
            stream=COMBINED,
            offset=offset,
            limit=512 << 10,
            wait_ms=wait_ms,
        )
        response = await self._read_from_node(rank.node, request)
        if response.error:
            reason = Reason.__members__.get(response.error, Reason.INTERNAL)
            raise error(reason, response.error_message)


def _start(request: ReadBytes, end: int) -> int:
    return request.offset if request.offset >= 0 else max(0, end + request.offset)


def _chunk(request: ReadBytes, part: LogSlice, end: int) -> ByteChunk:
    offset = part.offset if part.data else max(part.offset, end)
    return ByteChunk(
        id=request.id,
        data=part.data,
        index=part.spans,
        offset=offset,
        next_offset=offset + len(part.data),
        final=False,
        end_offset=end,
    )


def _as_final(chunk: ByteChunk) -> ByteChunk:
    return changed(chunk, final=chunk.next_offset >= chunk.end_offset)
