"""List and read a directory tree that a less privileged process may control. All calls block."""

import errno
import os
import posixpath
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path, PurePosixPath

from intertie.model.manifest import MAX_FILES
from intertie.model.spec import FileRef
from intertie.model.texts import relative_path_error, with_parents
from intertie.tree.paths import ParentCache, open_parent, portable_name

_SPECIAL = {stat.S_IFSOCK: "socket", stat.S_IFIFO: "named pipe"}
_WITH_CONTENT = (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK)

Select = Callable[[str, bool], bool]
"""Takes a path and whether it is a directory. False leaves it out, with everything below it."""
Pace = Callable[[], None]
"""Called between the small steps of a long job. It may pause, or raise RefusedError."""


class RefusedError(Exception):
    """A tree or file must not be read; the message says why."""


@dataclass(frozen=True, slots=True)
class Listing:
    """The result of a scan.

    Attributes:
        entries: sorted by path, without digests.
        skipped: one message per path that cannot be transferred. Show these to the user.
        lost: those of `skipped` that have content, unlike a socket, a pipe or a device.
    """

    entries: tuple[FileRef, ...] = ()
    skipped: tuple[str, ...] = ()
    lost: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class TreeReader:
    """Reads below `root` and never follows a symbolic link.

    With a `uid`, only files of that user and of `other_uids` are read: a task must not obtain
    another user's file by making a hard link to it. `alias` is the path of `root` inside a sandbox,
    which absolute links may use.
    """

    root: Path
    uid: int | None = None
    alias: str = ""
    other_uids: range = range(0)

    def scan(
        self,
        select: Select | None = None,
        max_entries: int = MAX_FILES,
        pace: Pace = lambda: None,
        on_file: Callable[[str, os.stat_result], None] = lambda _path, _status: None,
    ) -> Listing:
        """List the tree without reading file contents. `on_file` gets the status of each file.

        Only empty directories are listed, without their mode and time.

        Raises:
            RefusedError: there are more than `max_entries` entries.
            OSError: a directory is unreadable, or changed during the scan.
        """
        entries: list[FileRef] = []
        skipped: list[str] = []
        lost: list[str] = []
        inodes: dict[tuple[int, int], str] = {}
        pending = [""]
        while pending:
            pace()
            prefix = pending.pop()
            with open_parent(self.root, prefix) as (fd, _):
                selected, is_empty = _list_directory(fd, prefix, select, max_entries, pace)
                for name, path in selected:
                    pace()
                    try:
                        status = os.stat(name, dir_fd=fd, follow_symlinks=False)
                    except FileNotFoundError:
                        skipped.append(f"{path!r} was deleted meanwhile")
                        continue
                    if problem := self.problem(path, status):
                        skipped.append(problem)
                        if stat.S_IFMT(status.st_mode) in _WITH_CONTENT:
                            lost.append(problem)
                        continue
                    if stat.S_ISLNK(status.st_mode):
                        entries.append(self._link_entry(path, os.readlink(name, dir_fd=fd)))
                    elif not os.access(name, os.R_OK, dir_fd=fd, follow_symlinks=False):
                        skipped.append(f"{path!r} cannot be read")
                        lost.append(skipped[-1])
                    elif stat.S_ISDIR(status.st_mode):
                        pending.append(f"{path}/")
                    else:
                        on_file(path, status)
                        entries.append(_file_entry(path, status, inodes))
                    is_empty = False
            if prefix and is_empty:
                entries.append(FileRef(path=prefix[:-1], directory=True))
            if len(entries) + len(skipped) > max_entries:
                raise RefusedError(f"there are more than {max_entries} files")
        entries.sort(key=lambda entry: entry.path)
        return Listing(tuple(entries), tuple(skipped), tuple(lost))

    def read(self, entry: FileRef, offset: int, limit: int) -> bytes:
        """Return up to `limit` bytes of a file, within the size that it had at the scan.

        Raises:
            RefusedError: it has shrunk, or is no longer a regular file of the user.
            OSError: it is missing or unreadable, or its path now contains a link.
        """
        with ParentCache(self.root) as parents:
            return self._read(parents, entry, offset, limit)

    def read_ranges(self, ranges: Iterable[tuple[FileRef, int, int]]) -> Iterator[bytes]:
        """Yield the bytes of each (file, offset, limit) range. Raises the same errors as `read`.

        This is faster than one `read` per range, because it keeps the parent directories open.
        """
        with ParentCache(self.root) as parents:
            for entry, offset, limit in ranges:
                yield self._read(parents, entry, offset, limit)

    def read_files(self, entries: Iterable[FileRef]) -> Iterator[tuple[FileRef, bytes]]:
        """Yield small entries with their content. Raises as `read`, also if one has changed."""
        with ParentCache(self.root) as parents:
            for entry in entries:
                data = self._read(parents, entry, 0, entry.size) if entry.size else b""
                if len(data) != entry.size or (
                    entry.is_file and not self._is_unchanged(parents, entry)
                ):
                    raise RefusedError(f"{entry.path!r} changed while it was read")
                yield entry, data

    def read_bundle(self, index: Iterable[FileRef]) -> bytes:
        """Return the content of a bundle, given its entries with digests. Raises as `read`."""
        distinct = {entry.sha256: entry for entry in index if entry.size}
        return b"".join(self.read_ranges((entry, 0, entry.size) for entry in distinct.values()))

    def is_hole(self, entry: FileRef, offset: int, size: int) -> bool:
        """Return whether a range of a file is known to have no data. Raises as `read`."""
        with ParentCache(self.root) as parents, self._open(parents, entry) as fd:
            try:
                return os.lseek(fd, offset, os.SEEK_DATA) >= offset + size
            except OSError as exc:
                return exc.errno == errno.ENXIO  # No data follows.

    def is_unchanged(self, entry: FileRef) -> bool:
        """Return whether a file has the size and modification time of its scan. Raises OSError."""
        with ParentCache(self.root) as parents:
            return self._is_unchanged(parents, entry)

    def _is_unchanged(self, parents: ParentCache, entry: FileRef) -> bool:
        parent, name = parents.open(entry.hardlink or entry.path)
        status = os.lstat(name, dir_fd=parent)
        return (status.st_size, portable_mtime(status)) == (entry.size, entry.mtime_ns)

    def _read(self, parents: ParentCache, entry: FileRef, offset: int, limit: int) -> bytes:
        with self._open(parents, entry) as fd:
            return os.pread(fd, min(limit, entry.size - offset), offset)

    @contextmanager
    def _open(self, parents: ParentCache, entry: FileRef) -> Iterator[int]:
        parent, name = parents.open(entry.hardlink or entry.path)
        # O_NONBLOCK: opening a named pipe would wait for a writer.
        fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
        try:
            status = os.fstat(fd)
            is_own = stat.S_ISREG(status.st_mode) and self._owns(status)
            if not is_own or status.st_size < entry.size:
                raise RefusedError(f"{entry.path!r} changed while it was read")
            yield fd
        finally:
            os.close(fd)

    def _owns(self, status: os.stat_result) -> bool:
        return self.uid in (None, status.st_uid) or status.st_uid in self.other_uids

    def _link_entry(self, path: str, target: str) -> FileRef:
        target = portable_name(target)
        for root in filter(None, (portable_name(str(self.root)), self.alias)):
            if f"{os.path.normpath(target)}/".startswith(f"{root}/"):
                # The tree will have another absolute path where it arrives.
                target = os.path.relpath(target, PurePosixPath(root, path).parent)
        return FileRef(path=path, symlink=target)

    def problem(self, path: str, status: os.stat_result) -> str:
        """Return why an entry cannot be transferred, or an empty string."""
        kind = stat.S_IFMT(status.st_mode)
        if kind not in _WITH_CONTENT:
            return f"{path!r} is a {_SPECIAL.get(kind, 'device')}"
        if kind == stat.S_IFREG and not self._owns(status):
            return f"{path!r} is not the task's own file"
        return relative_path_error(path)


def _list_directory(
    fd: int, prefix: str, select: Select | None, max_entries: int, pace: Pace
) -> tuple[list[tuple[str, str]], bool]:
    """Return the sorted names and paths of the selected entries, and whether those are all."""
    selected, is_all = [], True
    with os.scandir(fd) as entries:
        for entry in entries:
            pace()
            path = prefix + portable_name(entry.name)
            if select is None or select(path, entry.is_dir(follow_symlinks=False)):
                selected.append((entry.name, path))
            else:
                is_all = False
            if len(selected) > max_entries:
                raise RefusedError(f"there are more than {max_entries} files")
    return sorted(selected), is_all


def link_destination(link: FileRef) -> str:
    """Return the path that a link names, from the tree's root. It may be outside the tree."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(link.path), link.symlink))


def leads_outside(entry: FileRef) -> bool:
    """Return whether an entry is a link to the root of its tree, or to something outside it."""
    return bool(entry.symlink) and link_destination(entry).partition("/")[0] in ("", ".", "..")


def broken_links(entries: Sequence[FileRef], pace: Pace = lambda: None) -> list[FileRef]:
    """Return the links that lead neither to one of the entries nor into another link."""
    links = {entry.path: entry for entry in entries if entry.symlink}
    if not links:
        return []
    paths = with_parents(entry.path for entry in entries) | {"."}

    def is_broken(link: FileRef) -> bool:
        pace()
        for path in accumulate(link_destination(link).split("/"), "{}/{}".format):
            if path in links or path not in paths:
                return path not in links
        return False

    return list(filter(is_broken, links.values()))


def portable_mtime(status: os.stat_result) -> int:
    """Return a modification time (ns) within the range of `FileRef.mtime_ns`."""
    return min(max(status.st_mtime_ns, 1), 2**63 - 1)


def directory_entry(path: str, status: os.stat_result) -> FileRef:
    """Return the entry of a directory, with its mode and time."""
    mode = status.st_mode & 0o777 | stat.S_IRUSR | stat.S_IXUSR
    return FileRef(path=path, directory=True, mode=mode, mtime_ns=portable_mtime(status))


def _file_entry(path: str, status: os.stat_result, inodes: dict[tuple[int, int], str]) -> FileRef:
    first = inodes.setdefault((status.st_dev, status.st_ino), path) if status.st_nlink > 1 else path
    return FileRef(
        path=path,
        size=status.st_size,
        mode=status.st_mode & 0o777 | stat.S_IRUSR,
        mtime_ns=portable_mtime(status),
        hardlink="" if first == path else first,
    )
