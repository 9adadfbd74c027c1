"""Notice that a resumed program saves again without having read a restored file. Calls block.

A restored file starts with an access time from before the run. The first read or mapping advances
it, also with `relatime` (mount(8)), and the agent's own reads do not. Where that time is unknown,
as with `noatime`, nothing is noticed.
"""

import os
import re
import threading
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from edge_agent.domain.frameworks import without_numbers
from edge_agent.domain.save_names import is_save
from edge_agent.domain.snapshot import ChangedFile, quoted
from edge_agent.domain.snapshot_paths import prefix_of
from edge_agent.run_files.snapshot_tree import SnapshotReader
from edge_agent.snapshots.file_times import has_access_times
from intertie.model.spec import FileRef
from intertie.tree.paths import open_parent

MAX_WATCHED = 10_000
_MAX_DESCRIPTORS = 64
_NEVER_NS = 1 << 63
_CODE = re.compile(r"(^|/)(__pycache__|site-packages|\.git)/|\.(py|sh)$")
"""A program reads these also if it starts from the beginning."""
_NEW_AT_EACH_START = re.compile(r"\d{8}|\d{4}-\d\d-\d\d|version_\d")
"""A time, or the directory that Lightning makes for each start."""


def files_to_watch(written: Sequence[FileRef]) -> tuple[str, ...]:
    """Return the paths that a program could resume from: its last save, then the newest first.

    Args:
        written: The restored entries that are not from the upload, the oldest first.

    Returns:
        Nothing if there is no save, or if there are too many files.
    """
    files = [entry for entry in reversed(written) if entry.size and not _CODE.search(entry.path)]
    in_checkpoint_directory = [entry for entry in files if not prefix_of(entry.path)]
    saves = list(filter(is_save, files)) or in_checkpoint_directory
    if not saves or len(files) > MAX_WATCHED:
        return ()
    return tuple(dict.fromkeys(entry.path for entry in (saves[0], *files)))


def may_be_read(disk: SnapshotReader, path: str, started_ns: int) -> bool:
    """Return False if the program has certainly not read a restored file. Raises OSError."""
    return not has_access_times(disk.root.parent) or _status(disk, path).st_atime_ns >= started_ns


class RestoreObserver:
    """Follows the restored files of one run until the program reads one, or saves. Call `close`.

    Args:
        disk: The run's disk.
        paths: The result of `files_to_watch`.
        started_ns: A file time between the restore and the start of the program.
        spare_bytes: The most that deleted files may take on the run's disk, until the next check.
    """

    def __init__(
        self, disk: SnapshotReader, paths: Sequence[str], started_ns: int, spare_bytes: float
    ) -> None:
        self._disk = disk
        self._started_ns = started_ns
        self._lock = threading.RLock()
        self._paths = list(paths) if paths and has_access_times(disk.root.parent) else []
        self._last_save = _series(paths[0]) if paths else ""
        # A save often replaces the one before, whose access time only a descriptor then shows.
        self._descriptors: dict[str, int] = {}
        self._deleted_unread: set[str] = set()
        for path in self._paths[:_MAX_DESCRIPTORS]:
            with suppress(OSError):
                if (size := _status(disk, path).st_size) <= spare_bytes:
                    spare_bytes -= size
                    self._descriptors[path] = _open(disk, path)

    def check(self, written: Mapping[str, ChangedFile], *, has_saved: bool) -> str:
        """Take the `files` of a scan. Return at most once why the restore is unused, or ""."""
        with self._lock:
            try:
                return self._check(written, has_saved=has_saved)
            except OSError:  # A file has gone, and may have been read before.
                self.close()
                return ""

    def close(self) -> None:
        """Stop observing."""
        with self._lock:
            self._paths = []
            while self._descriptors:
                os.close(self._descriptors.popitem()[1])

    def _check(self, written: Mapping[str, ChangedFile], *, has_saved: bool) -> str:
        new = (file.entry for file in written.values() if self._is_new_save(file.entry))
        saves = {entry.path: entry.mtime_ns for entry in new}
        saved_ns = max(saves.values(), default=_NEVER_NS)
        for path, fd in list(self._descriptors.items()):
            status = os.fstat(fd)
            if self._was_loaded(path, status, saved_ns):
                self.close()
                return ""
            if not status.st_nlink and status.st_atime_ns < self._started_ns:
                self._deleted_unread.add(path)
                os.close(self._descriptors.pop(path))
        if not (self._paths and has_saved and saves):
            return ""
        known = self._deleted_unread.union(self._descriptors)
        unknown = (path for path in self._paths if path not in known)
        has_read = any(self._was_loaded(p, _status(self._disk, p), saved_ns) for p in unknown)
        has_resumed = has_read or self._continues_series(saves)
        self.close()
        if has_resumed:
            return ""
        return (
            f"the program has saved {quoted([min(saves)])} without reading any restored file, so "
            "it has not resumed; make it load its last save, or if it resumes in another way, set "
            "checkpoint.always_restore"
        )

    def _was_loaded(self, path: str, status: os.stat_result, saved_ns: int) -> bool:
        """Return whether a restored file was read in time for the program to resume from it.

        Another file than a save does not count after the last save, as when rows are compressed.
        """
        if status.st_atime_ns < self._started_ns:
            return False
        return status.st_atime_ns <= saved_ns or _series(path) == self._last_save

    def _continues_series(self, saves: Collection[str]) -> bool:
        """Return whether the program skips the files that exist, as in `part-7` after `part-6`.

        One that starts from the beginning writes a restored file again, or a lower number.
        """
        names = set(map(without_numbers, saves))
        restored = {path for path in self._paths if without_numbers(path) in names}
        if restored <= self._deleted_unread or not restored.isdisjoint(saves):
            return False
        if len(names) > 1 or any(map(_NEW_AT_EACH_START.search, saves)):
            return False
        return min(map(_numbers, saves)) > min(map(_numbers, restored))

    def _is_new_save(self, entry: FileRef) -> bool:
        """A program may write other files, such as its settings, before it loads its last save."""
        is_new = entry.size > 0 and entry.mtime_ns >= self._started_ns
        return is_new and _series(entry.path) == self._last_save


def _open(disk: SnapshotReader, path: str) -> int:
    with open_parent(disk.root, disk.on_disk(FileRef(path=path)).path) as (parent, name):
        return os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=parent)


def _status(disk: SnapshotReader, path: str) -> os.stat_result:
    with open_parent(disk.root, disk.on_disk(FileRef(path=path)).path) as (parent, name):
        return os.lstat(name, dir_fd=parent)


def _numbers(path: str) -> list[int]:
    return [int(digits) for digits in re.findall(r"\d+", path)]


def _series(path: str) -> str:
    """Lightning adds a version to a name that is taken, as in `last-v1.ckpt`."""
    return without_numbers(path).replace("-v#", "")
