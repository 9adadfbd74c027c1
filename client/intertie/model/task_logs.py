"""The format of a task's log (ADR 62).

Each rank of a run has two streams of bytes, which continue across its placements. An index divides
them into spans, in the order of their arrival. The combined stream has all spans in that order, so
its offset is the sum of the two others.
"""

import struct
from collections.abc import Iterable, Sequence
from itertools import starmap

from intertie.base.values import Value, changed
from intertie.errors import invalid

STREAMS = ("stdout", "stderr")
COMBINED = "combined"
MAX_BLOCK_BYTES = 2 << 20
MAX_BLOCK_SPANS = 1 << 15
MAX_CHUNK_SPANS = 1 << 13
"""The most spans in one response to a reader."""
MAX_STORED_BYTES = 8 << 30
"""The most that a region keeps of one rank's log in one run."""

SPAN = struct.Struct("<qI?")
Span = tuple[int, int, bool]
"""The UTC time in milliseconds or 0 if unknown, the size in bytes, and whether it is on stderr."""
_MAX_TIME_MS = 1 << 47


class LogPosition(Value, frozen=True):
    """An offset in each stream, in bytes."""

    stdout: int = 0
    stderr: int = 0

    def offset(self, stream: str = COMBINED) -> int:
        """Return the offset in `stdout`, `stderr` or the combined stream."""
        if stream == COMBINED:
            return self.stdout + self.stderr
        return self.stderr if stream == "stderr" else self.stdout

    def __add__(self, other: "LogPosition") -> "LogPosition":
        return LogPosition(self.stdout + other.stdout, self.stderr + other.stderr)

    def __sub__(self, other: "LogPosition") -> "LogPosition":
        return LogPosition(self.stdout - other.stdout, self.stderr - other.stderr)


class LogBlock(Value, frozen=True, kw_only=True):
    """A part of a log without a gap. `index` has its encoded spans."""

    start: LogPosition = LogPosition()
    stdout: bytes = b""
    stderr: bytes = b""
    index: bytes = b""

    @property
    def end(self) -> LogPosition:
        """The position after its last byte."""
        return self.start + LogPosition(len(self.stdout), len(self.stderr))

    @property
    def size(self) -> int:
        """The bytes that it takes in a store."""
        return len(self.stdout) + len(self.stderr) + len(self.index)

    @property
    def first_ms(self) -> int:
        """The time of its first span, or 0."""
        return int(SPAN.unpack_from(self.index)[0]) if self.index else 0

    @property
    def last_ms(self) -> int:
        """The time of its last span, or 0."""
        return int(SPAN.unpack(self.index[-SPAN.size :])[0]) if self.index else 0


def encode_spans(spans: Iterable[Span]) -> bytes:
    """Return the index of some spans."""
    return b"".join(starmap(SPAN.pack, spans))


def decode_spans(index: bytes, data_bytes: int) -> list[Span]:
    """Decode an untrusted index. Raises INVALID_FIELD unless it describes `data_bytes` bytes."""
    if len(index) % SPAN.size:
        raise invalid("index", "ends within an entry")
    spans: list[Span] = list(SPAN.iter_unpack(index))
    if not all(size and 0 <= time_ms < _MAX_TIME_MS for time_ms, size, _ in spans):
        raise invalid("index", "has an empty span or an impossible time")
    if sum(size for _, size, _ in spans) != data_bytes:
        raise invalid("index", "does not match the size of the log's data")
    return spans


def spans_of(block: LogBlock) -> list[Span]:
    """Return the spans of an untrusted block. Raises INVALID_FIELD."""
    spans = decode_spans(block.index, len(block.stdout) + len(block.stderr))
    if sum(size for _, size, is_stderr in spans if is_stderr) != len(block.stderr):
        raise invalid("index", "does not match the size of stderr")
    return spans


def single_span(start: LogPosition, stream: str, data: bytes, time_ms: int) -> LogBlock:
    """Return the block for one write, which must not be empty."""
    block = LogBlock(start=start, index=SPAN.pack(time_ms, len(data), stream == "stderr"))
    return changed(block, **{stream: data})


def join_blocks(blocks: Sequence[LogBlock]) -> LogBlock:
    """Join one or more blocks that follow each other without a gap."""
    return LogBlock(
        start=blocks[0].start,
        stdout=b"".join(block.stdout for block in blocks),
        stderr=b"".join(block.stderr for block in blocks),
        index=b"".join(block.index for block in blocks),
    )
