"""Upload logs to a region of version 0.5. Delete this module when 0.5 is no longer supported."""

import asyncio
import hashlib
from dataclasses import dataclass

from edge_agent.run_files.blobs import RegionBlobs
from edge_agent.run_files.directories import RunDirectories
from edge_agent.supervisor.logs import LogReader
from intertie.model.task import StoredFile
from intertie.model.task_logs import STREAMS

_STEP_BYTES = 256 << 10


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


async def upload_whole_logs(
    blobs: RegionBlobs, directories: RunDirectories
) -> tuple[StoredFile, ...]:
    """Upload what the node has of an ended run's streams. Raises IntertieError or OSError."""
    stored: list[StoredFile] = []
    for stream in STREAMS:
        pieces = await asyncio.to_thread(log_pieces, directories.log(stream))
        await blobs.upload(pieces)
        stored += [
            StoredFile(path=stream, sha256=p.sha256, size=p.size, start=p.start) for p in pieces
        ]
    return tuple(stored)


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
