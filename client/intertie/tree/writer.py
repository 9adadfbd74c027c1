"""Recreate a tree from entries that another machine listed. All calls block."""

import fcntl
import hashlib
import math
import os
import secrets
import shutil
import stat
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from posixpath import dirname
from typing import BinaryIO

from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.model.manifest import tree_errors
from intertie.model.spec import FileRef
from intertie.tree.paths import ParentCache, local_name, open_parent

PARTIAL_FILES = ".intertie-*.part"
"""Matches the names of files that are not complete."""
_CHUNK_BYTES = 1 << 20
_ZERO_BLOCK = bytes(4096)
_DISTINCT_TIMES = 32
_MAX_TICK_MS = 10


def write_sparse(file: BinaryIO, data: bytes) -> int:
    """Append to a file, with a hole for each block of zeros. Return the bytes outside the holes."""
    occupied = len(data)
    base = file.tell()
    start = 0
    for offset in range(0, len(data), len(_ZERO_BLOCK)):
        if data.startswith(_ZERO_BLOCK, offset):
            if start < offset:
                file.seek(base + start)
                file.write(memoryview(data)[start:offset])
            start = offset + len(_ZERO_BLOCK)
            occupied -= len(_ZERO_BLOCK)
    file.seek(base + start)
    if not file.write(memoryview(data)[start:]):
        file.truncate()
    return occupied


class TreeWriter:
    """Writes entries below `root`, never outside it and never through a symbolic link.

    Write each of `files`, then call `finish`. An entry replaces a file or link of its name only
    when it is complete. For a user's directory use `download_tree`, which checks first. The methods
    raise OSError.

    Args:
        root: an existing directory.
        entries: the tree, or any subset of it.
        uid: owner of everything created; None for the current user.

    Raises:
        IntertieError: INVALID_FIELD if an entry is malformed or two entries conflict.
    """

    def __init__(self, root: Path, entries: Sequence[FileRef], uid: int | None = None) -> None:
        self._root = root
        self._uid = uid
        self.bytes_left = math.inf
        """What `append` and `put` may still write, without holes. They then raise TOO_LARGE."""
        self._originals: dict[tuple[str, str], str] = {}
        self._others: list[FileRef] = []
        self.continue_with(entries)

    def continue_with(self, entries: Sequence[FileRef]) -> None:
        """Replace `entries` and `files` with the next ones of a tree that is written in batches.

        Hard links span batches if the original names itself in `hardlink`.
        """
        for field, problem in tree_errors(entries):
            raise invalid(f"files{field}", problem)
        self.entries = entries
        self.files: list[FileRef] = []
        linked = {entry.hardlink for entry in entries}
        for entry in entries:
            # A hard link is made only to a file that this writer creates.
            original = entry.path
            if entry.is_file and (inode := entry.hardlink or entry.path) in linked:
                original = self._originals.setdefault((inode, entry.sha256), entry.path)
            if original != entry.path:
                self._others.append(changed(entry, hardlink=original))
            else:
                (self.files if entry.is_file else self._others).append(entry)

    @contextmanager
    def create(self, entry: FileRef) -> Iterator[BinaryIO]:
        """Yield a file to write the content to. It is discarded if the block raises."""
        with self._replacing(entry) as (parent, name):
            fd = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent)
            with os.fdopen(fd, "wb") as file:
                yield file
                file.flush()
                self._set_attributes(fd, entry)

    @contextmanager
    def resume(self, entry: FileRef) -> Iterator[BinaryIO]:
        """Like `create`, but keep the content for the next call if the block raises.

        The file may already have content, which the caller must verify.
        """
        with open_parent(self._root, entry.path, create=True, uid=self._uid) as (parent, name):
            prefix = f".intertie-{hashlib.sha256(os.fsencode(name)).hexdigest()[:16]}-"
            partial = f"{prefix}{entry.sha256[:16]}.part"
            _remove_unusable(parent, prefix, partial)
            fd = os.open(partial, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600, dir_fd=parent)
            with os.fdopen(fd, "r+b") as file:
                _lock(fd, entry)
                try:
                    yield file
                finally:
                    if file.seek(0, os.SEEK_END) == 0:
                        os.unlink(partial, dir_fd=parent)
                file.flush()
                self._set_attributes(fd, entry)
                os.replace(partial, name, src_dir_fd=parent, dst_dir_fd=parent)

    def put(self, parents: ParentCache, entry: FileRef, data: bytes) -> None:
        """Create a small file. A new one is written under its own name, which saves a rename."""
        parent, name = parents.open(entry.path)
        try:
            fd = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent)
        except FileExistsError:
            with self.create(entry) as file:
                self.append(file, data)
            return
        try:
            if _ZERO_BLOCK in data:
                with os.fdopen(fd, "wb", closefd=False) as file:
                    self.append(file, data)
            else:
                self._count(len(data))
                while data:
                    data = data[os.write(fd, data) :]
            self._set_attributes(fd, entry)
        except BaseException:
            os.unlink(name, dir_fd=parent)
            raise
        finally:
            os.close(fd)

    def append(self, file: BinaryIO, data: bytes) -> None:
        """Append to a file from `create`."""
        self._count(write_sparse(file, data))

    def _count(self, size: int) -> None:
        self.bytes_left -= size
        if self.bytes_left < 0:
            raise error(Reason.TOO_LARGE, "The files do not fit.", remedy="Raise resources.disk.")

    def parents(self) -> ParentCache:
        """Return the context that `put` needs."""
        return ParentCache(self._root, create=True, uid=self._uid)

    def _set_attributes(self, fd: int, entry: FileRef) -> None:
        with suppress(PermissionError):  # FAT and SMB mounts have no permission bits.
            os.fchmod(fd, entry.mode)
        if entry.mtime_ns:
            os.utime(fd, ns=(entry.mtime_ns, entry.mtime_ns))
        if self._uid is not None:
            os.fchown(fd, self._uid, self._uid)

    def copy(self, entry: FileRef, source: Path, *, link: bool = False) -> None:
        """Create a file from a cached blob. With `link`, a read-only one may be a hard link.

        Raises:
            IntertieError: INVALID_FIELD if the entry has a false size, which would evade limits.
        """
        if (size := source.stat().st_size) != entry.size:
            raise invalid("files", f"{entry.path[:120]!r} has {size} bytes, not {entry.size}")
        if link and entry.mode & 0o333 == 0 and not entry.mtime_ns:
            with suppress(OSError), self._replacing(entry) as (parent, name):
                os.link(source, name, dst_dir_fd=parent)
                return
        with source.open("rb") as content, self.create(entry) as file:
            shutil.copyfileobj(content, file, _CHUNK_BYTES)

    def finish(self) -> None:
        """Create the directories and links, and then give directories their modes and times."""
        for entry in self._others:
            if entry.directory:
                with open_parent(self._root, f"{entry.path}/", create=True, uid=self._uid):
                    continue
            with self._replacing(entry) as (parent, name):
                if entry.symlink:
                    os.symlink(local_name(entry.symlink), name, dir_fd=parent)
                    if entry.mtime_ns:
                        times = (entry.mtime_ns, entry.mtime_ns)
                        os.utime(name, ns=times, dir_fd=parent, follow_symlinks=False)
                    if self._uid is not None:
                        os.chown(name, self._uid, self._uid, dir_fd=parent, follow_symlinks=False)
                    continue
                with open_parent(self._root, entry.hardlink) as (fd, original):
                    os.link(original, name, src_dir_fd=fd, dst_dir_fd=parent, follow_symlinks=False)
        for entry in self._others:
            if entry.directory and entry.mtime_ns:
                mode = entry.mode | stat.S_IRUSR | stat.S_IXUSR
                with open_parent(self._root, f"{entry.path}/") as (fd, _):
                    self._set_attributes(fd, changed(entry, mode=mode))

    @contextmanager
    def _replacing(self, entry: FileRef) -> Iterator[tuple[int, str]]:
        """Yield a directory and a temporary name in it, then rename that to the entry's name."""
        temporary = f".intertie-{secrets.token_hex(8)}.part"
        with open_parent(self._root, entry.path, create=True, uid=self._uid) as (parent, name):
            try:
                yield parent, temporary
                os.replace(temporary, name, src_dir_fd=parent, dst_dir_fd=parent)
            finally:
                with suppress(FileNotFoundError):
                    os.unlink(temporary, dir_fd=parent)


def restore_order(root: Path, order: Sequence[str]) -> None:
    """Give paths ascending change times, because programs find their last save with `getctime`.

    A change time cannot be set, and advances in ticks of some milliseconds. So only the last paths,
    and the last one of each of the top directories, wait for a time of their own.
    """
    last_of_directory = {dirname(path): path for path in order}
    top = sorted(last_of_directory.values(), key=lambda path: path.count("/"))
    distinct = {*order[-_DISTINCT_TIMES:], *top[:_DISTINCT_TIMES]}
    previous_ns = 0
    for path in order:
        with suppress(OSError), open_parent(root, path) as (parent, name):  # It was left out.
            status = os.lstat(name, dir_fd=parent)
            times = status.st_atime_ns, status.st_mtime_ns
            for _ in range(_MAX_TICK_MS + 1):
                os.utime(name, ns=times, dir_fd=parent, follow_symlinks=False)
                changed_ns = os.lstat(name, dir_fd=parent).st_ctime_ns
                if changed_ns > previous_ns or path not in distinct:
                    break
                time.sleep(0.001)
            previous_ns = changed_ns


def _remove_unusable(parent: int, prefix: str, partial: str) -> None:
    """Remove the beginnings of a file's other versions, and whatever only poses as `partial`."""
    listing = os.open(".", os.O_RDONLY, dir_fd=parent)
    try:
        names = [each.name for each in os.scandir(listing) if each.name.startswith(prefix)]
    finally:
        os.close(listing)
    for name in names:
        status = os.lstat(name, dir_fd=parent)
        is_private = status.st_nlink == 1 and status.st_uid == os.geteuid()
        if name != partial or not (is_private and stat.S_ISREG(status.st_mode)):
            os.unlink(name, dir_fd=parent)


def _lock(fd: int, entry: FileRef) -> None:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        message = f"Another download is writing {entry.path!r}."
        raise error(Reason.ALREADY_EXISTS, message, remedy="Wait until it ends.") from None
    except OSError:
        pass  # Some network file systems have no locks.
