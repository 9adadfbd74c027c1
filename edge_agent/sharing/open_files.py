"""The files that another rank has open, as rank 0's helper knows them.

The descriptors of sftp-server are out of reach. So the helper opens each path too, and checks that
it named the same file before and after sftp-server has opened it.
"""

import errno
import os
import time
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from itertools import count

from edge_agent.sharing.locks import FileLocks, reopen
from edge_agent.sharing.packets import SIZE, FileStatus, Lock, Operation

_RECENT_NS = 20_000_000
"""Longer than a tick of the clock that gives files their times."""


@dataclass(slots=True)
class _OpenFile:
    path_fd: int
    inode: int
    append_end: int = 0


def pin(path: bytes) -> int | None:
    """Return a descriptor that only keeps the identity of a file, or None if there is none."""
    with suppress(OSError, ValueError):
        return os.open(path, os.O_PATH)
    return None


def status_of(found: os.stat_result) -> FileStatus:
    """Convert the result of stat(2)."""
    age_ns = time.time_ns() - found.st_mtime_ns  # noqa: TID251 - the kernel's clock for files
    return FileStatus(
        inode=found.st_ino,
        size=found.st_size,
        blocks=found.st_blocks,
        mode=found.st_mode,
        links=found.st_nlink,
        atime_ns=found.st_atime_ns,
        mtime_ns=found.st_mtime_ns,
        ctime_ns=found.st_ctime_ns,
        is_recent=abs(age_ns) < _RECENT_NS,
        file=0,
    )


class OpenFiles:
    """The files and locks of one session."""

    def __init__(self) -> None:
        self._numbers = count(1)
        self._by_handle: dict[bytes, int] = {}
        self._files: dict[int, _OpenFile] = {}
        self._locks = defaultdict[int, FileLocks](FileLocks)

    def on_opened(self, handle: bytes, path: bytes, before: int | None) -> None:
        """Note a handle, unless its file is uncertain. `before` is an earlier result of `pin`."""
        if (path_fd := pin(path)) is None:
            return
        status = status_of(os.fstat(path_fd))
        if before is not None and os.fstat(before).st_ino != status.inode:
            os.close(path_fd)
            return
        file = self._by_handle[handle] = next(self._numbers)
        self._files[file] = _OpenFile(path_fd, status.inode)

    def on_closed(self, handle: bytes) -> None:
        """Forget a handle, and end its locks."""
        if (file := self._by_handle.pop(handle, None)) is None:
            return
        closed = self._files.pop(file)
        os.close(closed.path_fd)
        self._locks[closed.inode].release_file(file)
        if self._locks[closed.inode].is_unused:
            del self._locks[closed.inode]

    def close(self) -> None:
        """End all locks, because the rank is gone."""
        for handle in list(self._by_handle):
            self.on_closed(handle)

    def status(self, handle: bytes) -> FileStatus | None:
        """Return the status of a handle's file, if that is known."""
        file = self._by_handle.get(handle)
        if file is None:
            return None
        return status_of(os.fstat(self._files[file].path_fd))._replace(file=file, handle=handle)

    def call(self, operation: Operation, file: int, body: memoryview) -> bytes:
        """Return the body of the answer. Raises OSError."""
        if (opened := self._files.get(file)) is None:
            raise OSError(errno.EBADF, "the file is not open")
        if operation in (Operation.APPEND, Operation.CONTINUE_APPEND):
            _append(opened, body, must_follow=operation is Operation.CONTINUE_APPEND)
            return b""
        if operation is Operation.FIND_END:
            return _find_end(opened)
        locks, lock = self._locks[opened.inode], Lock.unpack(body)
        match operation:
            case Operation.TEST_RANGE:
                return locks.test_range(file, opened.path_fd, lock).pack()
            case Operation.RELEASE_RANGES:
                locks.release_owner(lock.owner)
            case Operation.FLOCK:
                locks.flock(file, opened.path_fd, lock)
            case Operation.LOCK_RANGE:
                locks.lock_range(file, opened.path_fd, lock)
        return b""

    def path_of(self, handle: bytes) -> bytes | None:
        """Return a path that leads to a handle's file even if it was renamed."""
        file = self._by_handle.get(handle)
        return None if file is None else b"/proc/self/fd/%d" % self._files[file].path_fd


def _find_end(opened: _OpenFile) -> bytes:
    fd = reopen(opened.path_fd, os.O_RDONLY)
    try:
        size = os.fstat(fd).st_size
        return SIZE.pack(size) + os.pread(fd, 1, max(size - 1, 0))
    finally:
        os.close(fd)


def _append(opened: _OpenFile, data: memoryview, *, must_follow: bool) -> None:
    fd = reopen(opened.path_fd, os.O_WRONLY | os.O_APPEND)
    try:
        if os.write(fd, data) != len(data):
            raise OSError(errno.ENOSPC, "the write was cut")
        previous_end = opened.append_end
        opened.append_end = os.lseek(fd, 0, os.SEEK_CUR)
    finally:
        os.close(fd)
    if must_follow and opened.append_end - len(data) != previous_end:
        raise OSError(errno.EIO, "another process has appended between two pieces")
