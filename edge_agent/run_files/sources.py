"""Upload sources for task files, logs and manifests.

A small file is hashed first and read again during the upload. If it changes in between, the region
rejects it because the digest does not match.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass

from edge_agent.supervisor.logs import LogReader
from intertie.model.chunks import ChunkLists, chunk_ranges
from intertie.model.spec import FileRef
from intertie.tree.reader import TreeReader
from intertie.tree.sources import FileChunk

_STEP_BYTES = 256 << 10


def task_files(
    tree: TreeReader, entries: Sequence[FileRef], chunks: ChunkLists | None = None
) -> list[FileChunk]:
    """Return the blobs to upload for hashed entries."""
    blobs = []
    for entry in entries:
        if chunks and entry.sha256 in chunks:
            ranges = zip(chunks[entry.sha256], chunk_ranges(entry.size), strict=True)
            blobs += [FileChunk(tree, entry, digest, size, at) for digest, (at, size) in ranges]
        elif entry.is_file:
            blobs.append(FileChunk(tree, entry, entry.sha256, entry.size))
    return blobs


@dataclass(frozen=True, slots=True)
class LogPiece:
    """A contiguous range of a log. `start` is its offset in the whole stream."""

    reader: LogReader
    start: int
    size: int
    sha256: str

    def read(self, offset: int, limit: int) -> bytes:
        """Return up to `limit` bytes, starting at `offset` within this piece."""
        return self.reader.read(self.start + offset, min(limit, self.size - offset)).data


def log_pieces(base: str) -> list[LogPiece]:
    """Hash a finished log and return its pieces, newest first. Blocks.

    There are two pieces if the middle of the log was dropped.
    """
    reader = LogReader(base)
    ranges: list[tuple[int, int]] = []
    for segment in reader.segments():
        if ranges and ranges[-1][1] == segment.start:
            ranges[-1] = (ranges[-1][0], segment.end)
        elif segment.size:
            ranges.append((segment.start, segment.end))
    return [_piece(reader, start, end) for start, end in reversed(ranges)]


def _piece(reader: LogReader, start: int, end: int) -> LogPiece:
    digest, offset = hashlib.sha256(), start
    while offset < end:
        chunk = reader.read(offset, min(_STEP_BYTES, end - offset))
        if chunk.offset != offset or not chunk.data:
            break
        digest.update(chunk.data)
        offset = chunk.next_offset
    return LogPiece(reader, start, offset - start, digest.hexdigest())
