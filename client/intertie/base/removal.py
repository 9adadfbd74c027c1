"""Delete directory trees without entering a mount. Use this instead of `shutil.rmtree` or `rm -r`.

Comparing device numbers, as `rm --one-file-system` does, misses a bind mount of the same file
system. But rmdir(2) fails with EBUSY on every mount point, before it looks at the content. So a
directory is entered only after rmdir has reported that it is not empty.
"""

import errno
import os
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_NOT_EMPTY = (errno.ENOTEMPTY, errno.EEXIST)


def delete_tree(path: str | Path) -> None:
    """Delete a file, a link or a tree of any depth, if it exists. No link is followed. Blocks.

    Raises:
        OSError: The first failure, after all else is deleted. For a mount point, also if it is
            `path` itself, this is EBUSY, and its files stay.
    """
    _Deletion().run(os.fspath(Path(path)))


@contextmanager
def temporary_directory(parent: str | Path | None = None) -> Iterator[str]:
    """Create a private directory, and remove it afterwards with `delete_tree`."""
    directory = tempfile.mkdtemp(prefix="intertie-", dir=parent)
    try:
        yield directory
    finally:
        delete_tree(directory)


@dataclass(slots=True)
class _Level:
    """A directory between the root and the current one. `pending` are its subdirectories."""

    name: str
    status: os.stat_result
    pending: list[str]


class _Deletion:
    """Keeps only the current directory open, because a task can nest directories without limit."""

    def __init__(self) -> None:
        self._fd: int | None = None
        self._levels: list[_Level] = []
        self._error: OSError | None = None

    def run(self, root: str) -> None:
        try:
            self._visit(root)
            while self._levels:
                if pending := self._levels[-1].pending:
                    self._visit(pending.pop())
                else:
                    self._leave()
        finally:
            self._move_to(None)
        if self._error is not None:
            raise self._error

    def _visit(self, name: str) -> None:
        with self._keeping_error(name):
            try:
                os.rmdir(name, dir_fd=self._fd)
            except NotADirectoryError:
                os.unlink(name, dir_fd=self._fd)
            except OSError as exc:
                if exc.errno not in _NOT_EMPTY:
                    raise
                self._enter(name)

    def _enter(self, name: str) -> None:
        status = os.lstat(name, dir_fd=self._fd)
        if status.st_uid == os.geteuid() != 0 and status.st_mode & stat.S_IRWXU != stat.S_IRWXU:
            os.chmod(name, stat.S_IRWXU, dir_fd=self._fd)  # Only root can empty it as it is.
        # Without the right to search the directory, there would be no way back through `..`.
        os.lstat(f"{name}/.", dir_fd=self._fd)
        fd = os.open(name, _DIRECTORY, dir_fd=self._fd)
        self._move_to(fd)
        level = _Level(name, os.fstat(fd), [])
        self._levels.append(level)
        with os.scandir(fd) as entries:
            for entry in entries:
                with self._keeping_error(entry.name):
                    if entry.is_dir(follow_symlinks=False):
                        level.pending.append(entry.name)
                    else:
                        os.unlink(entry.name, dir_fd=fd)

    def _leave(self) -> None:
        name = self._levels.pop().name
        if self._levels:
            parent = os.open("..", _DIRECTORY, dir_fd=self._fd)
            self._move_to(parent)
            if not os.path.samestat(os.fstat(parent), self._levels[-1].status):
                raise OSError(errno.ESTALE, "it was moved during its deletion", self._path(name))
        else:
            self._move_to(None)
        with self._keeping_error(name):
            os.rmdir(name, dir_fd=self._fd)

    def _move_to(self, fd: int | None) -> None:
        if self._fd is not None:
            os.close(self._fd)
        self._fd = fd

    def _path(self, name: str) -> str:
        return "/".join([*(level.name for level in self._levels), name])

    @contextmanager
    def _keeping_error(self, name: str) -> Iterator[None]:
        try:
            with suppress(FileNotFoundError):
                yield
        except OSError as exc:
            why = "it is mounted or in use" if exc.errno == errno.EBUSY else exc.strerror
            self._error = self._error or OSError(exc.errno, why, self._path(name))
