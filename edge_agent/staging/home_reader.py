"""List and read the home of a workspace while its user changes it. All calls block."""

import hashlib
import os
import stat
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import NamedTuple

from edge_agent.run_files.sources import Bytes
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES
from intertie.base.values import changed
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.manifest import Manifest, encode_manifest
from intertie.model.outputs import BUNDLE_PREFIX, bundle_layout
from intertie.model.spec import FileRef
from intertie.model.workspaces import MAX_HOME_ENTRIES
from intertie.tree.paths import ParentCache, open_parent, portable_name
from intertie.tree.reader import RefusedError, TreeReader

_ENTRY_WEIGHT = 8 << 10
"""Counts towards the size of a group for each entry, which bounds the length of its manifest."""
_MAX_GROUP_BYTES = 3 * CHUNK_BYTES
_MAX_PROBLEMS = 100
_READS = 3


class HomeEntry(NamedTuple):
    """An entry without its digest. All names of a hard-linked file have the same `hardlink`."""

    ref: FileRef
    ctime_ns: int


class HomeReader:
    """One pass over a home. An entry that cannot be saved does not affect the others.

    Attributes:
        problems: A message for each such entry.
        size: The disk space of the entries so far, in bytes. The next start reserves it, so each
            entry takes whole blocks. The content of a hard-linked file counts once.
        has_vanished: Whether an entry was removed during the pass. It may have been renamed.
    """

    def __init__(self, tree: TreeReader, disk_bytes: int) -> None:
        self._tree = tree
        self._disk_bytes = disk_bytes
        # A run exceeds its limit before it is stopped, and each name of a small file is stored.
        self._bytes_left = 4 * disk_bytes + (16 << 30)
        self._entries_left = MAX_HOME_ENTRIES
        self._inodes: dict[int, str] = {}
        self.problems: list[str] = []
        self.size = 0
        self.has_vanished = False

    def groups(self) -> Iterator[list[HomeEntry]]:
        """Yield the entries of each bundle, and each file over `CHUNK_BYTES` alone.

        A group ends depending on its last entry, so a change leaves most groups as they are.
        Shallow paths come first, so the limits cut off installed packages rather than projects.

        Raises:
            OSError: The home itself cannot be read.
        """
        prefixes = [""]
        while prefixes:
            # A manifest cannot list both a directory and its content, so a group has one depth.
            entries = (entry for prefix in prefixes for entry in self._list(prefix))
            prefixes = []
            group: list[HomeEntry] = []
            group_bytes = 0
            for entry in entries:
                if entry.ref.size > CHUNK_BYTES:
                    yield [entry]
                    continue
                if entry.ref.directory:
                    prefixes.append(f"{entry.ref.path}/")
                group.append(entry)
                weight = entry.ref.size + _ENTRY_WEIGHT
                group_bytes += weight
                is_boundary = zlib.crc32(entry.ref.path.encode()) % CHUNK_BYTES < weight
                if is_boundary or group_bytes > _MAX_GROUP_BYTES:
                    yield group
                    group = []
                    group_bytes = 0
            if group:
                yield group

    def bundle(self, group: Sequence[HomeEntry]) -> tuple[Bytes, bool]:
        """Return a bundle (`intertie.tree.bundle`), and whether it has all entries of the group."""
        refs: list[FileRef] = []
        contents: dict[str, bytes] = {}
        bytes_left = 3 * _MAX_GROUP_BYTES  # The files may have grown.
        with ParentCache(self._tree.root) as parents:
            for ref in sorted((entry.ref for entry in group), key=lambda ref: ref.path):
                if not ref.is_file:
                    refs.append(ref)
                    continue
                with self.skip_on_error(ref.path):
                    data = self._read(parents, ref.path, bytes_left)
                    bytes_left -= len(data)
                    digest = hashlib.sha256(data).hexdigest()
                    contents[digest] = data
                    refs.append(changed(ref, sha256=digest, size=len(data)))
        header = encode_manifest(Manifest(files=tuple(refs))) + b"\n"
        parts = [contents[ref.sha256] for _, ref in bundle_layout(refs, len(header))]
        return Bytes(b"".join([header, *parts])), len(refs) == len(group)

    @contextmanager
    def skip_on_error(self, path: str) -> Iterator[None]:
        """Record why the block could not read an entry, and continue after it."""
        try:
            yield
        except (OSError, RefusedError) as exc:
            if not path:
                raise
            if isinstance(exc, FileNotFoundError | NotADirectoryError):
                self.has_vanished = True
            elif isinstance(exc, OSError):
                self._report(f"{path!r}: {exc.strerror}")
            else:
                self._report(str(exc))

    def _report(self, problem: str) -> None:
        if len(self.problems) < _MAX_PROBLEMS:
            self.problems.append(problem)

    def _list(self, prefix: str) -> Iterator[HomeEntry]:
        with self.skip_on_error(prefix), open_parent(self._tree.root, prefix) as (fd, _):
            with os.scandir(fd) as found:
                names = sorted(each.name for each in islice(found, self._entries_left + 1))
            if len(names) > self._entries_left:
                self._report(f"the home has over {MAX_HOME_ENTRIES} entries, at '~/{prefix}'")
                names.pop()
            self._entries_left -= len(names)
            for name in names:
                path = prefix + portable_name(name)
                with self.skip_on_error(path):
                    status = os.lstat(name, dir_fd=fd)
                    # These have no content, and their programs create them again.
                    if not (stat.S_ISSOCK(status.st_mode) or stat.S_ISFIFO(status.st_mode)):
                        yield HomeEntry(self._describe(fd, name, path, status), status.st_ctime_ns)

    def _describe(self, parent: int, name: str, path: str, status: os.stat_result) -> FileRef:
        if problem := self._tree.problem(path, status):
            raise RefusedError(problem)
        self.size += ENTRY_BYTES
        if stat.S_ISLNK(status.st_mode):
            return FileRef(path=path, symlink=portable_name(os.readlink(name, dir_fd=parent)))
        mtime_ns = min(max(status.st_mtime_ns, 1), 2**63 - 1)
        ref = FileRef(path=path, mode=status.st_mode & 0o777 | stat.S_IRUSR, mtime_ns=mtime_ns)
        if stat.S_ISDIR(status.st_mode):
            return changed(ref, directory=True, mode=ref.mode | stat.S_IXUSR)
        if path.startswith(BUNDLE_PREFIX):
            raise RefusedError(f"{path!r} has a reserved name")
        size = status.st_size
        if size > self._bytes_left or size - status.st_blocks * 512 > self._disk_bytes:
            raise RefusedError(f"{path!r} is too large for resources.disk")
        first = self._inodes.setdefault(status.st_ino, path) if status.st_nlink > 1 else ""
        if first in ("", path):
            further_blocks = max(size - 1, 0) // ENTRY_BYTES
            self.size += further_blocks * ENTRY_BYTES
        if first in ("", path) or size <= CHUNK_BYTES:
            self._bytes_left -= size
        return changed(ref, size=size, hardlink=first)

    def _read(self, parents: ParentCache, path: str, max_bytes: int) -> bytes:
        """Read a whole file. One that never rests is returned as a power cut would leave it."""
        parent, name = parents.open(path)
        fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
        try:
            for _ in range(_READS):
                status = os.fstat(fd)
                if self._tree.problem(path, status) or status.st_size > max_bytes:
                    raise RefusedError(f"{path!r} changed while it was read")
                data = os.pread(fd, status.st_size, 0)
                if os.fstat(fd).st_ctime_ns == status.st_ctime_ns:
                    break
            return data
        finally:
            os.close(fd)
