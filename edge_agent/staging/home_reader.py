"""List and read the home of a workspace while its user changes it. All calls block."""

import os
import stat
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import islice

from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.spec import FileRef
from intertie.model.workspaces import MAX_HOME_ENTRIES
from intertie.tree.packer import SMALL_BYTES, Listed
from intertie.tree.paths import ParentCache, open_parent, portable_name
from intertie.tree.reader import RefusedError, TreeReader, directory_entry, portable_mtime

_MAX_PROBLEMS = 100
_READS = 3
_REST_FACTOR = 3


class HomeReader:
    """One pass over a home. An entry that cannot be saved does not affect the others.

    Attributes:
        problems: A message for each such entry.
        size: The disk space of the entries so far, in bytes. The next start reserves it, so each
            entry takes whole blocks. The content of a hard-linked file counts once.
        has_vanished: Whether an entry was removed during the pass. It may have been renamed.
    """

    def __init__(self, tree: TreeReader, disk_bytes: int) -> None:
        self.tree = tree
        self._disk_bytes = disk_bytes
        # A run exceeds its limit before it is stopped, and each name of a small file is stored.
        self._bytes_left = 4 * disk_bytes + (16 << 30)
        self._entries_left = MAX_HOME_ENTRIES
        self._inodes: dict[int, str] = {}
        self.problems: list[str] = []
        self.size = 0
        self.has_vanished = False

    def entries(self, settled_ns: int, *, is_urgent: bool) -> Iterator[Listed]:
        """Yield all entries. All names of a hard-linked file have the same `hardlink`.

        Shallow paths come first, so the limits cut off installed packages rather than projects.

        Args:
            settled_ns: Files that have changed since this UTC time are read again next time.
            is_urgent: Do not leave most of the agent's CPU time to the node's other runs.

        Raises:
            OSError: The home itself cannot be read.
        """
        prefixes = deque([""])
        while prefixes:
            started_s = time.thread_time()
            for ref, ctime_ns in self._list(prefixes.popleft()):
                if ref.directory:
                    prefixes.append(f"{ref.path}/")
                yield Listed(ref, str(ctime_ns) if ctime_ns < settled_ns else "", ctime_ns)
            if not is_urgent:
                time.sleep(_REST_FACTOR * (time.thread_time() - started_s))

    def read_small(self, entries: Sequence[FileRef]) -> Iterator[tuple[FileRef, bytes]]:
        """Yield those entries of a bundle that can be read, with their present content."""
        spare_bytes = CHUNK_BYTES - sum(ref.size for ref in entries)  # The files may have grown.
        with ParentCache(self.tree.root) as parents:
            for ref in entries:
                with self.skip_on_error(ref.path):
                    max_bytes = ref.size + spare_bytes
                    data = self._read(parents, ref.path, max_bytes) if ref.is_file else b""
                    spare_bytes = max_bytes - len(data)
                    yield ref, data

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

    def _list(self, prefix: str) -> Iterator[tuple[FileRef, int]]:
        with self.skip_on_error(prefix), open_parent(self.tree.root, prefix) as (fd, _):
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
                        yield self._describe(fd, name, path, status), status.st_ctime_ns

    def _describe(self, parent: int, name: str, path: str, status: os.stat_result) -> FileRef:
        if problem := self.tree.problem(path, status):
            raise RefusedError(problem)
        self.size += ENTRY_BYTES
        if stat.S_ISLNK(status.st_mode):
            return FileRef(path=path, symlink=portable_name(os.readlink(name, dir_fd=parent)))
        if stat.S_ISDIR(status.st_mode):
            return directory_entry(path, status)
        size = status.st_size
        if size > self._bytes_left or size - status.st_blocks * 512 > self._disk_bytes:
            raise RefusedError(f"{path!r} is too large for resources.disk")
        first = self._inodes.setdefault(status.st_ino, path) if status.st_nlink > 1 else ""
        if first in ("", path):
            further_blocks = max(size - 1, 0) // ENTRY_BYTES
            self.size += further_blocks * ENTRY_BYTES
        if first in ("", path) or size <= SMALL_BYTES:
            self._bytes_left -= size
        mode = status.st_mode & 0o777 | stat.S_IRUSR
        return FileRef(
            path=path, size=size, mode=mode, mtime_ns=portable_mtime(status), hardlink=first
        )

    def _read(self, parents: ParentCache, path: str, max_bytes: int) -> bytes:
        """Read a whole file. One that never rests is returned as a power cut would leave it."""
        parent, name = parents.open(path)
        fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
        try:
            for _ in range(_READS):
                status = os.fstat(fd)
                if self.tree.problem(path, status) or status.st_size > max_bytes:
                    raise RefusedError(f"{path!r} changed while it was read")
                data = os.pread(fd, status.st_size, 0)
                if os.fstat(fd).st_ctime_ns == status.st_ctime_ns:
                    break
            return data
        finally:
            os.close(fd)
