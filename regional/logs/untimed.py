"""Read a log that is stored as whole files, without times or an order between its streams.

Runs of version 0.5 have left such logs. Reports and copies cite their digests, so the migration
cannot rewrite them.
"""

from collections.abc import Iterator, Sequence

from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.report_limits import MAX_LOG_BYTES, MAX_LOG_SEGMENTS
from intertie.model.task import StoredFile
from intertie.model.task_logs import STREAMS, LogBlock, LogPosition, single_span
from regional.logs.segments import LogSegment
from serverlib.blobs.store import BlobStore

_SEGMENT_BYTES = 1 << 20


def untimed_segments(files: Sequence[StoredFile]) -> Iterator[LogSegment]:
    """Divide files into segments, with stdout first."""
    after = LogPosition()
    ordered = sorted(files[:MAX_LOG_SEGMENTS], key=lambda file: file.start)
    for stream in STREAMS:
        for file in (file for file in ordered if file.path == stream):
            end = file.start + min(file.size, MAX_LOG_BYTES)
            for offset in range(max(file.start, after.offset(stream)), end, _SEGMENT_BYTES):
                start = changed(after, **{stream: offset})
                after = changed(after, **{stream: min(end, offset + _SEGMENT_BYTES)})
                yield LogSegment(start=start, end=after, last_ms=0, files=(file,))


async def read_untimed(blobs: BlobStore, segment: LogSegment) -> LogBlock:
    """Read one of `untimed_segments`. Raises NOT_FOUND."""
    (file,) = segment.files
    size = (segment.end - segment.start).offset()
    parts = blobs.read(file.sha256, segment.start.offset(file.path) - file.start, size)
    data = b"".join([part async for part in parts])
    if len(data) < size:
        raise error(Reason.NOT_FOUND, "The stored log is shorter than its node has reported.")
    return single_span(segment.start, file.path, data, 0)
