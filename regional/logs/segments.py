"""Describe the stored parts of a log, and select bytes from them. There is no I/O here."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import NamedTuple

from intertie.base.values import Value, changed
from intertie.model.task import StoredFile
from intertie.model.task_logs import (
    COMBINED,
    MAX_CHUNK_SPANS,
    STREAMS,
    LogBlock,
    LogPosition,
    encode_spans,
    spans_of,
)

MAX_SEGMENTS = 12_288
"""For rank 0, and for all other ranks together. The report of a run must be able to list them."""
_INDEX = "index/"


class LogSegment(Value, frozen=True, kw_only=True):
    """A block in the blob store.

    Attributes:
        last_ms: The UTC time of its last span, or 0 if it has no times (`untimed`).
        files: The blobs of its streams, and then that of its index. Empty streams have none.
    """

    start: LogPosition
    end: LogPosition
    last_ms: int
    files: tuple[StoredFile, ...]

    @property
    def size(self) -> int:
        """The bytes of its blobs."""
        return sum(file.size for file in self.files)


class LogSlice(NamedTuple):
    """Bytes of one stream from `offset`, and their encoded spans."""

    offset: int
    data: bytes = b""
    spans: bytes = b""


def index_path(block: LogBlock) -> str:
    """Name the index of a block. The holder of a copy rebuilds the segment from this name."""
    return f"{_INDEX}{block.start.stdout}/{block.start.stderr}/{block.last_ms}"


def listed_segments(files: Sequence[StoredFile]) -> Iterator[LogSegment]:
    """Yield the segments whose files a report lists for one rank."""
    streams: dict[str, StoredFile] = {}
    for file in files:
        if file.path in STREAMS:
            streams[file.path] = file
            continue
        stdout, stderr, last_ms = map(int, file.path.removeprefix(_INDEX).split("/"))
        start = LogPosition(stdout, stderr)
        end = start + LogPosition(**{name: each.size for name, each in streams.items()})
        yield LogSegment(start=start, end=end, last_ms=last_ms, files=(*streams.values(), file))
        streams = {}


def find_segment(
    segments: Sequence[LogSegment], stream: str, offset: int, since_ms: int
) -> LogSegment | None:
    """Return the first segment with bytes of a stream at or after an offset and a time."""
    by_offset = bisect_right(segments, offset, key=lambda each: each.end.offset(stream))
    by_time = bisect_left(segments, since_ms, key=lambda each: each.last_ms or since_ms)
    for segment in segments[max(by_offset, by_time) :]:
        if segment.start.offset(stream) < segment.end.offset(stream):
            return segment
    return None


def excess_segments(
    segments: Sequence[LogSegment], max_bytes: int, max_count: int
) -> Sequence[LogSegment]:
    """Select what to drop from the middle of a log that exceeds a limit.

    The first quarter and the last segment stay. A sixteenth is freed, so that this is rare.
    """
    totals = list(accumulate(each.size for each in segments))
    first = max(1, min(bisect_right(totals, max_bytes // 4), max_count // 4))
    excess_bytes = totals[-1] - max_bytes * 15 // 16
    by_bytes = bisect_left(totals, totals[first - 1] + excess_bytes) + 1
    by_count = first + len(segments) - max_count * 15 // 16
    return segments[first : min(max(first, by_bytes, by_count), len(segments) - 1)]


def with_ordered_times(block: LogBlock, skew_ms: int, min_ms: int, max_ms: int) -> LogBlock:
    """Correct a node's times so that they never decrease. Raises INVALID_FIELD for a bad index."""
    spans = []
    for time_ms, size, is_stderr in spans_of(block):
        min_ms = max(min_ms, min(time_ms - skew_ms, max_ms))
        spans.append((min_ms, size, is_stderr))
    return changed(block, index=encode_spans(spans))


class StreamView:
    """One stream of a block, or the combined stream. Raises INVALID_FIELD for a bad index."""

    def __init__(self, block: LogBlock, stream: str) -> None:
        self._spans = spans_of(block)
        if stream != COMBINED:
            self._spans = [span for span in self._spans if STREAMS[span[2]] == stream]
            self._data = block.stderr if stream == "stderr" else block.stdout
        elif block.stdout and block.stderr:
            self._data = b"".join(self._interleaved(block))
        else:
            self._data = block.stdout or block.stderr
        sizes = (size for _, size, _ in self._spans)
        self._offsets = list(accumulate(sizes, initial=block.start.offset(stream)))

    def _interleaved(self, block: LogBlock) -> Iterator[bytes]:
        streams = (block.stdout, block.stderr)
        offsets = [0, 0]
        for _, size, is_stderr in self._spans:
            start = offsets[is_stderr]
            offsets[is_stderr] += size
            yield streams[is_stderr][start : start + size]

    def read(self, offset: int, since_ms: int, limit: int) -> LogSlice:
        """Return up to `limit` bytes from the first one at or after an offset and a time."""
        offsets = self._offsets
        by_time = bisect_left(self._spans, since_ms, key=lambda span: span[0] or since_ms)
        start = max(offset, offsets[by_time])
        if start >= offsets[-1]:
            return LogSlice(start)
        first = bisect_right(offsets, start) - 1
        end = min(start + limit, offsets[min(first + MAX_CHUNK_SPANS, len(self._spans))])
        last = bisect_left(offsets, end) - 1
        spans = self._spans[first : last + 1]
        for number in (first, last):
            time_ms, _, is_stderr = self._spans[number]
            size = min(end, offsets[number + 1]) - max(start, offsets[number])
            spans[number - first] = (time_ms, size, is_stderr)
        data = self._data[start - offsets[0] : end - offsets[0]]
        return LogSlice(start, data, encode_spans(spans))
