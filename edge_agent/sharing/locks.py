"""The locks that another rank holds on a file of rank 0.

Each owner has its own open file description, with a real lock. So the kernel of rank 0 decides
between all ranks and its own processes, and closing a description ends its locks.
"""

import fcntl
import os
import struct
from dataclasses import dataclass

from edge_agent.sharing.packets import Lock

_FLOCK_OPERATIONS = {
    fcntl.F_RDLCK: fcntl.LOCK_SH,
    fcntl.F_WRLCK: fcntl.LOCK_EX,
    fcntl.F_UNLCK: fcntl.LOCK_UN,
}
_F_OFD_GETLK = 36
_F_OFD_SETLK = 37
"""Portable builds of Python lack both names."""
_RANGE = struct.Struct("hhqqi4x")
"""`struct flock` of fcntl(2)."""
_END_OF_FILE = (1 << 63) - 1


@dataclass(frozen=True, slots=True)
class _Owner:
    fd: int
    files: set[int]
    """The open files that it has used. The rank's kernel may reuse the ID of an owner before it
    has reported the end of that owner's file, so its locks end only with the last of them."""


def reopen(path_fd: int, flags: int) -> int:
    """Open the file of an O_PATH descriptor, even if it has no name any more."""
    return os.open(f"/proc/self/fd/{path_fd}", flags)


class FileLocks:
    """The owners of one inode. `file` numbers an open file of it, which `path_fd` refers to.

    Methods never wait. They raise OSError, with EAGAIN if another owner is in the way.
    """

    def __init__(self) -> None:
        self._owners: dict[int, _Owner] = {}

    @property
    def is_unused(self) -> bool:
        """Whether it has no owner."""
        return not self._owners

    def flock(self, file: int, path_fd: int, lock: Lock) -> None:
        """Lock or unlock the whole file."""
        operation = _FLOCK_OPERATIONS[lock.kind] | fcntl.LOCK_NB
        # A description for writing would keep rank 0 from executing the file. The owner is the
        # open file, and a negative ID keeps it apart from the owners of ranges.
        fcntl.flock(self._fd_of(-file, file, path_fd, os.O_RDONLY, os.O_WRONLY), operation)

    def lock_range(self, file: int, path_fd: int, lock: Lock) -> None:
        """Lock or unlock a range, as fcntl(2) does."""
        fcntl.fcntl(self._fd_of(lock.owner, file, path_fd), _F_OFD_SETLK, _pack_range(lock))

    def test_range(self, file: int, path_fd: int, lock: Lock) -> Lock:
        """Return a lock that is in the way, or one of type `F_UNLCK`."""
        fd = self._fd_of(lock.owner, file, path_fd)
        found = fcntl.fcntl(fd, _F_OFD_GETLK, _pack_range(lock))
        kind, _, start, length, _ = _RANGE.unpack(found)
        return Lock(0, start, start + length - 1 if length else _END_OF_FILE, kind)

    def release_owner(self, owner: int) -> None:
        """End all locks of an owner."""
        if (found := self._owners.pop(owner, None)) is not None:
            os.close(found.fd)

    def release_file(self, file: int) -> None:
        """End the locks that depend on an open file."""
        for owner, found in list(self._owners.items()):
            found.files.discard(file)
            if not found.files:
                self.release_owner(owner)

    def _fd_of(
        self, owner: int, file: int, path_fd: int, mode: int = os.O_RDWR, other: int = os.O_RDONLY
    ) -> int:
        if owner not in self._owners:
            try:
                fd = reopen(path_fd, mode)
            except OSError:  # The file's permissions forbid it, or it is being executed.
                fd = reopen(path_fd, other)
            self._owners[owner] = _Owner(fd, set())
        self._owners[owner].files.add(file)
        return self._owners[owner].fd


def _pack_range(lock: Lock) -> bytes:
    length = 0 if lock.end == _END_OF_FILE else lock.end - lock.start + 1
    return _RANGE.pack(lock.kind, os.SEEK_SET, lock.start, length, 0)
