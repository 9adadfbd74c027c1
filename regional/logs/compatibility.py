"""Read the logs of version 0.5. Delete this module when 0.5 is no longer supported.

Its agents send nothing while a run is live, and upload each stream as whole files at the end. Those
files have neither times nor an order between the streams.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence

from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.agent_session import AgentByteChunk
from intertie.model.report_limits import MAX_LOG_BYTES, MAX_LOG_SEGMENTS
from intertie.model.task import StoredFile
from intertie.model.task_logs import STREAMS, LogBlock, LogPosition, single_span
from regional.domain.runs.run import RegionRank
from regional.logs.segments import LogSegment
from regional.storage.task_data import id_of
from serverlib.blobs.references import References
from serverlib.blobs.store import BlobStore

_SEGMENT_BYTES = 1 << 20
_MAX_READS = 32
"""Enough for the 16 MiB of a stream that an agent keeps by default."""


async def fetch_from_old_agent(
    read: Callable[[str, int], Awaitable[AgentByteChunk]],
    append: Callable[[LogPosition, str, AgentByteChunk], Awaitable[LogPosition]],
    received: LogPosition,
) -> None:
    """Copy a live run's new output for a reader. `read` takes a stream and an offset."""
    for stream in STREAMS:
        for _ in range(_MAX_READS):
            chunk = await read(stream, received.offset(stream))
            if not 0 < len(chunk.data) <= _SEGMENT_BYTES or chunk.offset < received.offset(stream):
                break
            received = await append(received, stream, chunk)


def untimed_segments(files: Sequence[StoredFile], after: LogPosition) -> Iterator[LogSegment]:
    """Divide what some files have beyond a position into segments, with stdout first."""
    ordered = sorted(files[:MAX_LOG_SEGMENTS], key=lambda file: file.start)
    for stream in STREAMS:
        for file in (file for file in ordered if file.path == stream):
            end = file.start + min(file.size, MAX_LOG_BYTES)
            for offset in range(max(file.start, after.offset(stream)), end, _SEGMENT_BYTES):
                start = changed(after, **{stream: offset})
                after = changed(after, **{stream: min(end, offset + _SEGMENT_BYTES)})
                yield LogSegment(start=start, end=after, last_ms=0, files=(file,))


async def read_untimed(blobs: BlobStore, segment: LogSegment, time_ms: int = 0) -> LogBlock:
    """Read one of `untimed_segments`. Raises NOT_FOUND."""
    (file,) = segment.files
    size = (segment.end - segment.start).offset()
    parts = blobs.read(file.sha256, segment.start.offset(file.path) - file.start, size)
    data = b"".join([part async for part in parts])
    if len(data) < size:
        raise error(Reason.NOT_FOUND, "The stored log is shorter than its node has reported.")
    return single_span(segment.start, file.path, data, time_ms)


async def uploaded_blocks(
    references: References, rank: RegionRank, after: LogPosition, time_ms: int
) -> AsyncIterator[LogBlock]:
    """Yield what the uploaded files of a rank have beyond a position. Raises NOT_FOUND."""
    # A node can name any digest. The blobs may be moving from its lease to the run's results.
    missing = {file.sha256 for file in rank.result.logs}
    for _ in range(2):
        owned = await references.below(rank.project, f"{id_of(rank.task)}/")
        missing -= await references.referenced_by(owned, missing)
    if missing:
        raise error(Reason.NOT_FOUND, "The node has not uploaded the log that it reports.")
    for segment in untimed_segments(rank.result.logs, after):
        yield await read_untimed(references.blobs.of(rank.project), segment, time_ms)
