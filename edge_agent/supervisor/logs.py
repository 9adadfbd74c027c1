"""Size-limited task logs that can be read by absolute byte offset while they are written.

A stream with base path P is stored in segment files `P.<start>`, where `start` is the 20-digit
offset of the file's first byte. Readers therefore need no index. The first segment holds a quarter
of the size limit and is never removed, because the beginning of a log explains most failures. Each
later segment holds three eighths, and the newest two are kept.

Files are created on the first write, because most streams stay empty and creating two files costs
more than starting a process. A failed write (full disk) drops bytes instead of blocking the task.
The next segment starts at the true offset, so readers see the gap.

The index is a third such stream. It records the time and the order of the writes to the other two.
"""

import errno
import os
import struct
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from edge_agent.supervisor.masking import Masker

INDEX_ENTRY: Final = struct.Struct("<qqq")
"""The UTC time of a write in milliseconds, and the lengths of stdout and stderr after it."""
_DIGITS: Final = 20
_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC | os.O_NOFOLLOW


class Segment(NamedTuple):
    """One file of a stream."""

    start: int
    size: int
    path: str

    @property
    def end(self) -> int:
        """The offset after its last byte."""
        return self.start + self.size


class Chunk(NamedTuple):
    """The result of a read. `offset` is higher than requested if earlier bytes were dropped."""

    offset: int
    data: bytes

    @property
    def next_offset(self) -> int:
        """The offset for the next read."""
        return self.offset + len(self.data)


class LogWriter:
    """Appends to a stream. `masked` values never reach the disk.

    With `resume`, it continues an existing stream, such as the output of a run's build.

    Raises:
        OSError: The directory is missing, or the stream already exists.
    """

    def __init__(
        self, base: str, cap_bytes: int, masked: Sequence[str] = (), *, resume: bool = False
    ) -> None:
        self._masker = Masker(masked) if masked else None
        self._base = base
        self._head_bytes = max(cap_bytes // 4, 1)
        self._tail_bytes = max(cap_bytes * 3 // 8, 1)
        self._tails: list[str] = []
        self._fd: int | None = None
        self._segment_free = 0
        self.on_write: Callable[[int], None] | None = None
        """Receives the new length of the stream."""
        self.offset = 0
        """Total bytes that the task has written, including dropped ones."""
        os.stat(os.path.dirname(base))
        for segment in LogReader(base).segments() if resume else ():
            self.offset = segment.end
            if not segment.size:  # A write has failed, and the next segment may need its name.
                os.unlink(segment.path)
            elif segment.start:
                self._tails.append(segment.path)
        if os.path.lexists(self._next_path()):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), base)

    def write(self, data: bytes, *, final: bool = False) -> None:
        """Append data, rotating segments as needed. Data is dropped if the write fails.

        Until the `final` write, an end that may be the beginning of a masked value is held back.
        """
        if self._masker is not None:
            data = self._masker.feed(data, final=final)
        self._append(memoryview(data))
        if data and self.on_write is not None:
            self.on_write(self.offset)

    def _append(self, view: memoryview) -> None:
        while view:
            try:
                if self._segment_free <= 0 or self._fd is None:
                    self._open()
                assert self._fd is not None
                logs = os.write(self._fd, view[: self._segment_free])
            except OSError:
                self.offset += len(view)
                self.close()
                return
            self._segment_free -= logs
            self.offset += logs
            view = view[logs:]

    def close(self) -> None:
        """Close the file; a later write opens the next segment."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None

    def _next_path(self) -> str:
        return f"{self._base}.{self.offset:0{_DIGITS}d}"

    def _open(self) -> None:
        self.close()
        path = self._next_path()
        while len(self._tails) >= 2:
            os.unlink(self._tails.pop(0))
        self._fd = os.open(path, _FLAGS, 0o600)
        if self.offset == 0:
            self._segment_free = self._head_bytes
        else:
            self._segment_free = self._tail_bytes
            self._tails.append(path)


def index_base(stdout_base: str) -> str:
    """Return the base path of the index, given that of stdout."""
    return f"{stdout_base}-index"


class LogIndexWriter:
    """Writes the index of a run's two streams. Raises OSError as `LogWriter` does."""

    def __init__(self, stdout_base: str, cap_bytes: int, utc_ms: Callable[[], int]) -> None:
        self._file = LogWriter(index_base(stdout_base), cap_bytes)
        self._utc_ms = utc_ms
        self._lengths = [0, 0]

    def record(self, stream: int, length: int) -> None:
        """Record that stdout (0) or stderr (1) has grown to `length` bytes."""
        self._lengths[stream] = length
        self._file.write(INDEX_ENTRY.pack(self._utc_ms(), *self._lengths))

    def close(self) -> None:
        """Close the file."""
        self._file.close()


class LogReader:
    """Reads a stream by offset. It keeps no state, so it is safe during rotation."""

    def __init__(self, base: str) -> None:
        self._directory, self._name = os.path.split(base)

    def segments(self) -> list[Segment]:
        """Return the segments on disk, in order."""
        prefix = f"{self._name}."
        found = []
        try:
            with os.scandir(self._directory) as entries:
                for entry in entries:
                    digits = entry.name.removeprefix(prefix)
                    if len(digits) != _DIGITS or not digits.isdigit():
                        continue
                    if entry.name != prefix + digits:
                        continue
                    size = entry.stat(follow_symlinks=False).st_size
                    found.append(Segment(int(digits), size, entry.path))
        except FileNotFoundError:
            return self.segments() if found else []
        return sorted(found)

    def end(self) -> int:
        """Return the offset after the last byte on disk."""
        segments = self.segments()
        return segments[-1].end if segments else 0

    def read(self, offset: int, limit: int) -> Chunk:
        """Read up to `limit` bytes at `offset`, or at the next offset that has not been dropped.

        The result is shorter than `limit` only before a gap, or at the end of the log.
        """
        data = b""
        for segment in self.segments():
            if segment.end <= offset:
                continue
            if data and (len(data) == limit or segment.start != offset + len(data)):
                break
            start = max(offset, segment.start)
            try:
                fd = os.open(segment.path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
            except FileNotFoundError:
                continue
            try:
                part = os.pread(fd, limit - len(data), start - segment.start)
            finally:
                os.close(fd)
            if part and not data:
                offset = start
            data += part
        return Chunk(offset, data)
