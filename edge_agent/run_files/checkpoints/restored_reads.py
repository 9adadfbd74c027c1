"""Find out which restored files a program has read, and when. All calls block.

A restored file starts with an access time from before the run. The first read or mapping advances
it, also with `relatime` (mount(8)), and the agent's own reads do not.
"""

import os
from collections.abc import Sequence
from contextlib import suppress

from edge_agent.run_files.checkpoints.file_times import has_access_times
from edge_agent.run_files.contents.snapshot_tree import SnapshotReader
from intertie.model.spec import FileRef
from intertie.tree.paths import open_parent

_MAX_DESCRIPTORS = 64


def may_be_read(disk: SnapshotReader, path: str, started_ns: int) -> bool:
    """Return False if the program has certainly not read a restored file. Raises OSError."""
    return not has_access_times(disk.root.parent) or _status(disk, path).st_atime_ns >= started_ns


class RestoredReads:
    """The first reads of one run's restored files. Call `close`.

    Args:
        disk: The run's disk.
        paths: The restored files, those first that the program is most likely to replace.
        started_ns: A file time between the restore and the start of the program.
        spare_bytes: The most that deleted files may take on the run's disk, until the next update.

    Attributes:
        deleted: The files that the program has deleted or replaced without reading them.
    """

    def __init__(
        self, disk: SnapshotReader, paths: Sequence[str], started_ns: int, spare_bytes: float
    ) -> None:
        self._disk = disk
        self._started_ns = started_ns
        self._read_ns: dict[str, int] = {}
        self.deleted: set[str] = set()
        # A save often replaces the one before, whose access time only a descriptor then shows.
        self._descriptors: dict[str, int] = {}
        for path in paths[:_MAX_DESCRIPTORS]:
            with suppress(OSError):
                if (size := _status(disk, path).st_size) <= spare_bytes:
                    spare_bytes -= size
                    self._descriptors[path] = open_restored(disk, path, os.O_PATH)

    def update(self) -> None:
        """Note the reads so far, because a later one can advance an access time again."""
        for path, fd in list(self._descriptors.items()):
            status = os.fstat(fd)
            if status.st_atime_ns >= self._started_ns:
                self._read_ns[path] = status.st_atime_ns
            elif not status.st_nlink:
                self.deleted.add(path)
            else:
                continue
            os.close(self._descriptors.pop(path))

    def read_ns(self, path: str) -> int | None:
        """Return when a file was read, or None if it was not. One that has gone may have been."""
        if path in self.deleted or path in self._descriptors:
            return None
        if path not in self._read_ns:
            try:
                accessed_ns = _status(self._disk, path).st_atime_ns
            except OSError:
                accessed_ns = self._started_ns
            if accessed_ns < self._started_ns:
                return None
            self._read_ns[path] = accessed_ns
        return self._read_ns[path]

    def close(self) -> None:
        """Close the descriptors."""
        while self._descriptors:
            os.close(self._descriptors.popitem()[1])


def open_restored(disk: SnapshotReader, path: str, flags: int) -> int:
    """Return a descriptor for a path of a snapshot, without following links. Raises OSError."""
    with open_parent(disk.root, disk.on_disk(FileRef(path=path)).path) as (parent, name):
        return os.open(name, flags | os.O_NOFOLLOW, dir_fd=parent)


def _status(disk: SnapshotReader, path: str) -> os.stat_result:
    with open_parent(disk.root, disk.on_disk(FileRef(path=path)).path) as (parent, name):
        return os.lstat(name, dir_fd=parent)
