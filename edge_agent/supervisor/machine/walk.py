"""Visit every entry of a directory tree that a hostile task may be changing.

The walk uses descriptors instead of paths, so the length of a path and the depth do not matter. It
follows no symbolic link. It looks again for an entry that was renamed before it could be read. If
the task has made a directory unreadable, the walk restores its owner's access for the visit.

A task can still move data from a directory that has not been visited into one that has. Only a
kernel quota (`project_quota.py`) is exact while the task runs.
"""

import contextlib
import errno
import os
import stat
from collections.abc import Callable, Generator
from typing import Final

OPEN_LEVELS: Final = 32
"""Ancestors that stay open. The walk returns to deeper ones through `..`."""
MAX_PENDING: Final = 1_000_000
"""Maximum directories that the walk remembers. It bounds the memory."""
_RETRY_COST: Final = 100
"""The walk may list this many entries again for each entry that it has found."""
_FIRST_RETRIES: Final = 1_000
_DIRECTORY: Final = os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_ACCESS: Final = stat.S_IRUSR | stat.S_IXUSR
_GONE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ESTALE)

Steps = Generator[os.stat_result | None]
Visit = Callable[[int, os.DirEntry[str]], None]
"""Receives the descriptor of a directory, and one of its entries."""


class WalkError(Exception):
    """Some entries could not be visited. The message says why, and names no file."""


class _Directory:
    """A directory on the path from the root to the current one."""

    __slots__ = ("fd", "identity", "locked_mode", "pending")

    def __init__(self, fd: int) -> None:
        self.fd = fd
        """An `O_PATH` descriptor, or -1 while it is closed."""
        self.identity = (0, 0)
        self.locked_mode: int | None = None
        """The mode to restore, if the walk has changed it."""
        self.pending: dict[str, int] = {}
        """The inode number of each subdirectory that has not been visited, by name."""

    def enter(self) -> os.stat_result:
        status = os.fstat(self.fd)
        self.identity = (status.st_dev, status.st_ino)
        if status.st_mode & _ACCESS != _ACCESS and status.st_uid == os.geteuid() != 0:
            os.chmod(f"/proc/self/fd/{self.fd}", status.st_mode | _ACCESS)
            self.locked_mode = status.st_mode
        return status

    def leave(self) -> None:
        if self.locked_mode is not None and self.fd >= 0:
            with contextlib.suppress(OSError):
                if os.fstat(self.fd).st_mode == self.locked_mode | _ACCESS:
                    os.chmod(f"/proc/self/fd/{self.fd}", self.locked_mode)
        self.close()

    def close(self) -> None:
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1


def walk(root: str, skip: str = "", visit: Visit | None = None) -> Steps:
    """Yield the status of each entry below `root`, and None for each other small step of work.

    Args:
        root: The directory. If it does not exist, it is empty.
        skip: A directory below it to leave out.
        visit: Is called for each entry, and for a directory before it is entered.

    Raises:
        WalkError: The walk cannot finish.
    """
    path: list[_Directory] = []
    try:
        with contextlib.suppress(FileNotFoundError):
            path.append(_Directory(os.open(root, os.O_PATH | _DIRECTORY)))
        if path:
            path[0].enter()
            yield from _Walk(path, skip, visit).run()
    except OSError as error:
        raise WalkError(f"a directory cannot be read: {error.strerror}") from None
    finally:
        for directory in reversed(path):
            directory.leave()


def for_each(root: str, visit: Visit) -> None:
    """Call `visit` for each entry below `root`. Raises OSError if that cannot be finished."""
    try:
        for _ in walk(root, visit=visit):
            pass
    except WalkError as error:
        raise OSError(errno.EIO, str(error)) from None


def chown_tree(root: str, uid: int, gid: int) -> None:
    """Give a file or tree to a user and group. Raises OSError."""

    def chown(directory: int, entry: os.DirEntry[str]) -> None:
        os.chown(entry.name, uid, gid, dir_fd=directory, follow_symlinks=False)

    os.lchown(root, uid, gid)
    if os.path.isdir(root):
        for_each(root, chown)


class _Walk:
    def __init__(self, path: list[_Directory], skip: str, visit: Visit | None) -> None:
        self._path = path
        self._visit = visit
        self._skipped = None
        with contextlib.suppress(OSError):
            status = os.lstat(skip)
            self._skipped = (status.st_dev, status.st_ino)
        self._remembered = 0
        self._retry_budget = _FIRST_RETRIES * _RETRY_COST

    def run(self) -> Steps:
        yield from self._list(None)
        while len(self._path) > 1 or self._path[0].pending:
            if self._path[-1].pending:
                yield from self._descend()
            else:
                self._ascend()
                yield None

    def _descend(self) -> Steps:
        parent = self._path[-1]
        name, inode = parent.pending.popitem()
        try:
            child = _Directory(os.open(name, os.O_PATH | _DIRECTORY, dir_fd=parent.fd))
        except OSError as error:
            if error.errno not in _GONE:
                raise
            self._remembered -= 1 + len(parent.pending)
            wanted, parent.pending = {inode, *parent.pending.values()}, {}
            yield from self._list(wanted)
            return
        self._path.append(child)
        status = child.enter()
        if len(self._path) > OPEN_LEVELS + 1:
            parent.close()
        if child.identity != self._skipped:
            yield status
            yield from self._list(None)

    def _ascend(self) -> None:
        child, parent = self._path[-1], self._path[-2]
        if parent.fd < 0:
            parent.fd = os.open("..", os.O_PATH | _DIRECTORY, dir_fd=child.fd)
            above = os.fstat(parent.fd)
            if (above.st_dev, above.st_ino) != parent.identity:
                parent.close()
                raise WalkError("a deeply nested directory was moved during the scan")
        self._path.pop().leave()
        self._remembered -= 1

    def _list(self, wanted: set[int] | None) -> Steps:
        """Read all entries of the current directory, or again those with the `wanted` inodes."""
        while wanted is None or wanted:
            lost: set[int] = set()
            if wanted is not None:
                self._retry(_RETRY_COST)
                yield None
            try:
                yield from self._list_once(wanted, lost)
            except OSError as error:
                if error.errno not in _GONE:  # Otherwise the directory itself has been deleted.
                    raise
            wanted = lost

    def _list_once(self, wanted: set[int] | None, lost: set[int]) -> Steps:
        directory = self._path[-1]
        fd = os.open(".", os.O_RDONLY | _DIRECTORY, dir_fd=directory.fd)
        try:
            with os.scandir(fd) as entries:
                for entry in entries:
                    if wanted is None:
                        self._retry_budget += _RETRY_COST
                    else:
                        self._retry(1)
                    is_wanted = wanted is None or entry.inode() in wanted
                    yield self._read(entry, lost) if is_wanted else None
        finally:
            os.close(fd)

    def _read(self, entry: os.DirEntry[str], lost: set[int]) -> os.stat_result | None:
        try:
            if self._visit is not None:
                self._visit(self._path[-1].fd, entry)
            if not entry.is_dir(follow_symlinks=False):
                status = entry.stat(follow_symlinks=False)
                if not stat.S_ISDIR(status.st_mode):
                    return status
        except OSError as error:
            if error.errno not in _GONE:
                raise
            lost.add(entry.inode())
            return None
        self._path[-1].pending[entry.name] = entry.inode()
        self._remembered += 1
        if self._remembered > MAX_PENDING:
            raise WalkError(f"there are more than {MAX_PENDING} directories")
        return None

    def _retry(self, cost: int) -> None:
        self._retry_budget -= cost
        if self._retry_budget < 0:
            raise WalkError("files are renamed faster than the scan can read them")
