"""Notice that a resumed program does not continue from its restored files. All calls block.

One that saves again without having read any of them is noticed at that save. Any other is evaluated
when it has succeeded. Where access times are unknown, as with `noatime`, nothing is noticed.
"""

import re
import threading
from collections.abc import Collection, Mapping, Sequence

from edge_agent.domain.frameworks import without_numbers
from edge_agent.domain.save_names import is_save
from edge_agent.domain.snapshot import ChangedFile, quoted
from edge_agent.domain.snapshot_paths import prefix_of
from edge_agent.run_files.checkpoints.file_times import has_access_times
from edge_agent.run_files.checkpoints.restore_additions import Additions, find_additions
from edge_agent.run_files.checkpoints.restored_reads import RestoredReads
from edge_agent.run_files.contents.snapshot_tree import SnapshotReader
from intertie.model.spec import FileRef

UNUSED_REMEDY = (
    "make it load its last save, or if it resumes in another way, set checkpoint.always_restore"
)
MAX_WATCHED = 10_000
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


def newest_files(written: Sequence[FileRef]) -> tuple[FileRef, ...]:
    """Return the files for `find_additions`, given the same entries as `files_to_watch`."""
    files = [entry for entry in reversed(written) if entry.is_file and not _CODE.search(entry.path)]
    return tuple(files[:MAX_WATCHED])


class RestoreObserver:
    """Follows the restored files of one run. Call `close`.

    Args:
        disk: The run's disk.
        paths: The result of `files_to_watch`.
        started_ns: A file time between the restore and the start of the program.
        spare_bytes: The most that deleted files may take on the run's disk, until the next check.
        files: The result of `newest_files`.
    """

    def __init__(
        self,
        disk: SnapshotReader,
        paths: Sequence[str],
        started_ns: int,
        spare_bytes: float,
        files: Sequence[FileRef] = (),
    ) -> None:
        self._disk = disk
        self._started_ns = started_ns
        self._lock = threading.Lock()
        is_observable = bool(paths or files) and has_access_times(disk.root.parent)
        self._paths = list(paths) if is_observable else []
        self._files = {entry.path: entry for entry in files if is_observable}
        self._last_save = _series(paths[0]) if paths else ""
        self._shortened: set[str] = set()
        followed = self._paths or [path for path, entry in self._files.items() if entry.size]
        self._reads = RestoredReads(disk, followed, started_ns, spare_bytes)

    def check(self, written: Mapping[str, ChangedFile], *, has_saved: bool) -> str:
        """Take the `files` of a scan. Return at most once why the restore is unused, or ""."""
        with self._lock:
            self._reads.update()
            for path in written.keys() & self._files.keys():
                if written[path].entry.size < self._files[path].size:
                    self._shortened.add(path)
            if not (self._paths and has_saved):
                return ""
            new = (file.entry for file in written.values() if self._is_new_save(file.entry))
            saves = {entry.path: entry.mtime_ns for entry in new}
            if not saves:
                return ""
            saved_ns = max(saves.values())
            has_read = any(self._was_loaded(path, saved_ns) for path in self._paths)
            has_resumed = has_read or self._continues_series(saves)
            self._paths = []
        if has_resumed:
            return ""
        return (
            f"the program has saved {quoted([min(saves)])} without reading any restored file, so "
            f"it has not resumed; {UNUSED_REMEDY}"
        )

    def additions(self, written: Mapping[str, ChangedFile]) -> Additions:
        """Take the `files` of the last scan of a run that has succeeded, after `check`."""
        entries = (file.entry for file in written.values() if file.entry.is_file)
        new = {entry.path: entry for entry in entries if entry.mtime_ns >= self._started_ns}
        with self._lock:
            emptied = self._shortened | self._reads.deleted
            return find_additions(self._disk, list(self._files.values()), new, self._reads, emptied)

    def close(self) -> None:
        """Stop observing."""
        with self._lock:
            self._paths = []
            self._files = {}
            self._reads.close()

    def _was_loaded(self, path: str, saved_ns: int) -> bool:
        """Return whether a restored file was read in time for the program to resume from it.

        Another file than a save does not count after the last save, as when rows are compressed.
        """
        read_ns = self._reads.read_ns(path)
        return read_ns is not None and (read_ns <= saved_ns or _series(path) == self._last_save)

    def _continues_series(self, saves: Collection[str]) -> bool:
        """Return whether the program skips the files that exist, as in `part-7` after `part-6`.

        One that starts from the beginning writes a restored file again, or a lower number.
        """
        names = set(map(without_numbers, saves))
        restored = {path for path in self._paths if without_numbers(path) in names}
        if restored <= self._reads.deleted or not restored.isdisjoint(saves):
            return False
        if len(names) > 1 or any(map(_NEW_AT_EACH_START.search, saves)):
            return False
        return min(map(_numbers, saves)) > min(map(_numbers, restored))

    def _is_new_save(self, entry: FileRef) -> bool:
        """A program may write other files, such as its settings, before it loads its last save."""
        is_new = entry.size > 0 and entry.mtime_ns >= self._started_ns
        return is_new and _series(entry.path) == self._last_save


def _numbers(path: str) -> list[int]:
    return [int(digits) for digits in re.findall(r"\d+", path)]


def _series(path: str) -> str:
    """Lightning adds a version to a name that is taken, as in `last-v1.ckpt`."""
    return without_numbers(path).replace("-v#", "")
