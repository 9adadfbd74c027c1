"""Read the output of a placement as blocks, in the order in which the supervisor received it."""

from collections.abc import Iterator
from itertools import chain

from edge_agent.node_disk.directories import RunDirectories
from edge_agent.supervisor.logs import INDEX_ENTRY, LogReader, index_base
from intertie.model.task_logs import (
    MAX_BLOCK_BYTES,
    MAX_BLOCK_SPANS,
    STREAMS,
    LogBlock,
    LogPosition,
    Span,
    encode_spans,
)

_PAGE_BYTES = 1_024 * INDEX_ENTRY.size


class LogBlockReader:
    """Reads the log files of one placement. All methods block, and raise OSError."""

    def __init__(self, directories: RunDirectories) -> None:
        self._streams = [LogReader(directories.log(stream)) for stream in STREAMS]
        self._index = LogReader(index_base(directories.log("stdout")))
        self._index_offset = 0
        self._position = 0
        """The combined offset of the last read. It covers all entries before `_index_offset`."""

    def end(self) -> LogPosition:
        """Return the position after the last byte on disk."""
        return LogPosition(*map(_last_byte, self._streams))

    def bytes_after(self, position: LogPosition) -> int:
        """Return how many bytes are on disk beyond a position."""
        return sum(
            max(0, segment.end - max(segment.start, position.offset(name)))
            for name, stream in zip(STREAMS, self._streams, strict=True)
            for segment in stream.segments()
        )

    def _consistent_end(self) -> LogPosition:
        """Return lengths that both streams had at one instant, although the task writes on."""
        entry_bytes = INDEX_ENTRY.size
        before = self._index.end()
        end = self.end()
        # An entry that was added meanwhile has such lengths.
        offset = before + -before % entry_bytes
        added = self._index.read(offset, entry_bytes)
        if added.offset != offset or len(added.data) < entry_bytes:
            return end
        _, stdout, stderr = INDEX_ENTRY.unpack(added.data)
        return LogPosition(stdout, stderr)

    def read(self, position: LogPosition, now_ms: int) -> LogBlock:
        """Return the next block, which is empty at the end. It starts later after a gap."""
        on_disk = self._consistent_end()
        starts = [position.stdout, position.stderr]
        chunks = [
            stream.read(start, MAX_BLOCK_BYTES)
            for stream, start in zip(self._streams, starts, strict=True)
        ]
        sizes = [0, 0]
        spans: list[Span] = []
        for time_ms, number, end in self._writes(position, on_disk, now_ms):
            chunk = chunks[number]
            wanted = end - chunk.offset - sizes[number]
            if wanted <= 0 or not chunk.data:
                continue
            if chunk.offset != starts[number] and spans:
                break  # The next block starts after this gap.
            size = min(wanted, len(chunk.data) - sizes[number], MAX_BLOCK_BYTES - sum(sizes))
            if size:
                starts[number] = chunk.offset
                sizes[number] += size
                spans.append((time_ms, size, bool(number)))
            if size < wanted or len(spans) == MAX_BLOCK_SPANS:
                break
        return LogBlock(
            start=LogPosition(*starts),
            stdout=chunks[0].data[: sizes[0]],
            stderr=chunks[1].data[: sizes[1]],
            index=encode_spans(spans),
        )

    def _writes(
        self, position: LogPosition, on_disk: LogPosition, now_ms: int
    ) -> Iterator[tuple[int, int, int]]:
        """Yield a time, the number of a stream, and the length that it had reached by then."""
        # The index lacks entries if the disk was full.
        unindexed = (now_ms, on_disk.stdout, on_disk.stderr)
        for time_ms, stdout, stderr in chain(self._entries(position), [unindexed]):
            yield time_ms, 0, min(stdout, on_disk.stdout)
            yield time_ms, 1, min(stderr, on_disk.stderr)

    def _entries(self, position: LogPosition) -> Iterator[tuple[int, int, int]]:
        """Yield the entries of the index, without most of those before a position."""
        if position.offset() < self._position:  # The region was restored from a backup.
            self._index_offset = 0
        self._position = position.offset()
        offset = self._index_offset
        while (page := self._index.read(offset, _PAGE_BYTES)).data:
            # A gap can begin or end within an entry.
            skipped = -page.offset % INDEX_ENTRY.size
            size = max(0, len(page.data) - skipped) // INDEX_ENTRY.size * INDEX_ENTRY.size
            offset = page.offset + skipped + size if size else page.next_offset
            entries = list(INDEX_ENTRY.iter_unpack(page.data[skipped : skipped + size]))
            if entries and entries[-1][1] <= position.stdout and entries[-1][2] <= position.stderr:
                self._index_offset = offset
            else:
                yield from entries


def _last_byte(stream: LogReader) -> int:
    """A failed write leaves an empty segment, which does not count."""
    return max((each.end for each in stream.segments() if each.size), default=0)
