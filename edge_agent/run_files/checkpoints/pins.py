"""Hold the files of a running task as they were at one instant, until they are uploaded.

A file that can change in place is copied, which is a reflink where the file system has them. For a
large resting file, a descriptor holds it against deletion and replacement. A file that only grows
is held by its length. Whatever is not copied is checked after each read. All calls block.
"""

import errno
import fcntl
import os
import shutil
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from edge_agent.domain.snapshot import ChangedFile, quoted
from edge_agent.run_files.checkpoints.writers import FileWriters
from edge_agent.run_files.contents.snapshot_tree import SnapshotReader
from edge_agent.supervisor.machine import linux
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.spec import FileRef
from intertie.model.units import format_size
from intertie.tree.paths import ParentCache
from intertie.tree.reader import RefusedError, portable_mtime

MAX_DESCRIPTORS = 256
MAX_OPTIONAL_BYTES = 1 << 30
"""Resting files are copied up to this total, if they are small or no descriptor is left."""
_MIN_FREE_BYTES = 2 << 30
_FICLONE = 0x40049409
_BLOCK_BYTES = 4096


class _Pin(NamedTuple):
    """A copy at `offset` in the spool, or the file itself. `ends` is set if it may grow."""

    fd: int
    offset: int = 0
    is_copy: bool = False
    ends: bytes | None = None


class Spool:
    """An unnamed file for copies. It is outside the run's directory, so not within its quota."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115 - see `close`
        self.close = self._file.close
        self.fd = self._file.fileno()
        self.size = 0
        self.can_clone = False
        with tempfile.TemporaryFile(dir=directory) as other, suppress(OSError):
            fcntl.ioctl(other, _FICLONE, self.fd)
            self.can_clone = True

    def has_space(self, size: int) -> bool:
        """Return whether the node can spare the space for a copy."""
        usage = shutil.disk_usage(self._directory)
        return self.can_clone or usage.free - size > min(_MIN_FREE_BYTES, usage.total // 10)

    def append(self, fd: int, size: int) -> int:
        """Copy a file with its holes, and return the offset of the copy."""
        start = self.size
        self.size += -(-size // _BLOCK_BYTES) * _BLOCK_BYTES
        for offset, end in _data_ranges(fd, size):
            while offset < end:
                try:
                    count = linux.copy_range(fd, self.fd, end - offset, offset, start + offset)
                except OSError:  # Not all file systems support it.
                    data = os.pread(fd, min(CHUNK_BYTES, end - offset), offset)
                    count = os.pwrite(self.fd, data, start + offset)
                offset = offset + count if count else end
        os.ftruncate(self.fd, self.size)
        return start


@dataclass(frozen=True, kw_only=True)
class PinnedFiles(SnapshotReader):
    """Reads a disk as it was when its files were pinned. Call `close`.

    Attributes:
        copies_all: Copy resting files too, because the program has changed some during an upload.
        has_quota: Copy the program's files, because a deleted file that is open counts against it.
    """

    spool: Spool
    copies_all: bool = False
    has_quota: bool = False
    _closing: threading.Lock = field(default_factory=threading.Lock)
    _pins: dict[tuple[str, int, int], _Pin] = field(default_factory=dict)
    _descriptors: list[int] = field(default_factory=list)

    def close(self) -> None:
        """Release the files."""
        with self._closing:
            self._pins.clear()
        while self._descriptors:
            os.close(self._descriptors.pop())
        self.spool.close()

    def pin(
        self, parents: ParentCache, entry: FileRef, file: ChangedFile | None, writers: FileWriters
    ) -> None:
        """Pin a listed file, unless it has changed since. `file` is set if the program wrote it.

        Raises:
            RefusedError: The file must be copied, and the node has no space for that.
        """
        self._pins.pop(_key(entry), None)
        try:
            with self._open(parents, self.on_disk(entry)) as opened:
                fd = os.dup(opened)
        except FileNotFoundError, NotADirectoryError, RefusedError:
            return
        try:
            pin = self._pin(fd, entry, file, writers) if _is_as_listed(fd, entry) else None
            if pin is not None and _is_as_listed(fd, entry):
                self._pins[_key(entry)] = pin
        finally:
            if fd not in self._descriptors:
                os.close(fd)

    def _pin(
        self, fd: int, entry: FileRef, file: ChangedFile | None, writers: FileWriters
    ) -> _Pin | None:
        spool, size = self.spool, min(entry.size, os.fstat(fd).st_blocks * 512)
        must_copy = file is not None and (file.is_volatile or file.is_overwritten)
        is_cheap = spool.can_clone or (size <= CHUNK_BYTES and spool.size < MAX_OPTIONAL_BYTES)
        has_space = spool.has_space(size)
        fills_quota = self.has_quota and file is not None and not file.is_open
        prefers_copy = has_space and (is_cheap or fills_quota or self.copies_all)
        if not prefers_copy and len(self._descriptors) < MAX_DESCRIPTORS:
            is_open = file is not None and file.is_open
            may_grow = is_open and writers.only_appends(fd, entry.path.rpartition("/")[2])
            # Without space, an overwritten file may still rest for as long as its upload takes.
            if may_grow or not must_copy or not (has_space or (file and file.is_volatile)):
                self._descriptors.append(fd)
                return _Pin(fd, ends=_ends(fd, entry.size) if may_grow else None)
        if has_space and (prefers_copy or must_copy or spool.size + size < MAX_OPTIONAL_BYTES):
            return _Pin(spool.fd, spool.append(fd, entry.size), is_copy=True)
        if must_copy:
            what = f"{quoted([entry.path])} ({format_size(size)})"
            raise RefusedError(f"the node has no space to copy {what}, which changes in place")
        return None

    def equals_disk(self, parents: ParentCache, entry: FileRef) -> bool:
        """Return whether a volatile file still has its pinned content. Raises as `read`."""
        pin = self._pins.get(_key(entry))
        if pin is None or not pin.is_copy:
            return pin is not None
        with self._open(parents, self.on_disk(entry)) as fd:
            for start, end in _data_ranges(fd, entry.size):
                for offset in range(start, end, CHUNK_BYTES):
                    size = min(CHUNK_BYTES, end - offset)
                    if os.pread(fd, size, offset) != os.pread(pin.fd, size, pin.offset + offset):
                        return False
        return True

    def is_hole(self, entry: FileRef, offset: int, size: int) -> bool:
        """See `TreeReader.is_hole`."""
        with self._borrow(entry) as pin:
            if pin is None:
                return super().is_hole(entry, offset, size)
            return not any(_data_ranges(pin.fd, pin.offset + offset + size, pin.offset + offset))

    def _is_unchanged(self, parents: ParentCache, entry: FileRef) -> bool:
        with self._borrow(entry) as pin:
            if pin is None:
                return not entry.size or super()._is_unchanged(parents, entry)
            if pin.ends is not None:
                return pin.ends == _ends(pin.fd, entry.size)
            return pin.is_copy or _is_as_listed(pin.fd, entry)

    def _read(self, parents: ParentCache, entry: FileRef, offset: int, limit: int) -> bytes:
        with self._borrow(entry) as pin:
            if pin is None:
                return super()._read(parents, entry, offset, limit)
            return os.pread(pin.fd, min(limit, entry.size - offset), pin.offset + offset)

    @contextmanager
    def _borrow(self, entry: FileRef) -> Iterator[_Pin | None]:
        """A reader gets its own descriptor, as the threads of an upload can outlive `close`."""
        with self._closing:
            if pin := self._pins.get(_key(entry)):
                pin = pin._replace(fd=os.dup(pin.fd))
        try:
            yield pin
        finally:
            if pin:
                os.close(pin.fd)


def _key(entry: FileRef) -> tuple[str, int, int]:
    return entry.hardlink or entry.path, entry.size, entry.mtime_ns


def _is_as_listed(fd: int, entry: FileRef) -> bool:
    """The change time cannot be compared, because deleting or renaming a file also sets it."""
    status = os.fstat(fd)
    return (status.st_size, portable_mtime(status)) == (entry.size, entry.mtime_ns)


def _ends(fd: int, size: int) -> bytes:
    """They show a log that was emptied, and has grown beyond its pinned length again."""
    length = min(size, _BLOCK_BYTES)
    return os.pread(fd, length, 0) + os.pread(fd, length, size - length)


def _data_ranges(fd: int, end: int, offset: int = 0) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each part of a file that is not a hole: lseek(2), SEEK_DATA."""
    try:
        while (start := os.lseek(fd, offset, os.SEEK_DATA)) < end:
            offset = min(os.lseek(fd, start, os.SEEK_HOLE), end)
            yield start, offset
    except OSError as exc:
        if exc.errno != errno.ENXIO:  # No data follows.
            raise
