"""Recreate a tree from entries that another machine listed. All calls block."""

import fcntl
import hashlib
import os
import secrets
import shutil
import stat
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from intertie.errors import Reason, error, invalid
from intertie.model.manifest import tree_errors
from intertie.model.spec import FileRef
from intertie.tree.paths import ParentCache, local_name, open_parent

PARTIAL_FILES = ".intertie-*.part"
"""Matches the names of files that are not complete."""
_CHUNK_BYTES = 1 << 20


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
        for field, problem in tree_errors(entries):
            raise invalid(f"files{field}", problem)
        self._root = root
        self._uid = uid
        self.entries = entries
        # A hard link is made only to a file that this writer creates; otherwise it is a copy.
        originals = {(e.path, e.sha256) for e in entries if e.is_file and not e.hardlink}
        self.files: list[FileRef] = []
        self._others: list[FileRef] = []
        for entry in entries:
            needs_content = entry.is_file and (entry.hardlink, entry.sha256) not in originals
            (self.files if needs_content else self._others).append(entry)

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
                file.write(data)
            return
        try:
            while data:
                data = data[os.write(fd, data) :]
            self._set_attributes(fd, entry)
        except BaseException:
            os.unlink(name, dir_fd=parent)
            raise
        finally:
            os.close(fd)

    def parents(self) -> ParentCache:
        """Return the context that `put` needs."""
        return ParentCache(self._root, create=True, uid=self._uid)

    def extract(self, bundle: Path, members: Iterable[tuple[FileRef, int]]) -> None:
        """Create files from their offsets in a bundle."""
        with bundle.open("rb") as source, self.parents() as parents:
            for entry, offset in members:
                source.seek(offset)
                if entry.size <= _CHUNK_BYTES:
                    self.put(parents, entry, source.read(entry.size))
                    continue
                with self.create(entry) as file:
                    while data := source.read(min(_CHUNK_BYTES, entry.size - file.tell())):
                        file.write(data)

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
        """Create the empty directories, symbolic links and hard links."""
        for entry in self._others:
            if entry.directory:
                with open_parent(self._root, f"{entry.path}/", create=True, uid=self._uid):
                    continue
            with self._replacing(entry) as (parent, name):
                if entry.symlink:
                    os.symlink(local_name(entry.symlink), name, dir_fd=parent)
                    if self._uid is not None:
                        os.chown(name, self._uid, self._uid, dir_fd=parent, follow_symlinks=False)
                    continue
                with open_parent(self._root, entry.hardlink) as (fd, original):
                    os.link(original, name, src_dir_fd=fd, dst_dir_fd=parent, follow_symlinks=False)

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
