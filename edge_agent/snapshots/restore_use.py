"""Notice that a resumed program saves again without having read a restored file. Calls block.

A restored file starts with an access time from before the run. The first read or mapping advances
it, also with `relatime` (mount(8)), and the agent's own reads do not. Where that time is unknown,
as with `noatime`, there is no warning.
"""

import os
import re
import threading
from collections.abc import Mapping, Sequence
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
_CODE = re.compile(r"(^|/)(__pycache__|site-packages|\.git)/|\.(py|sh)$")
"""A program reads these also if it starts from the beginning."""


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


class RestoreObserver:
    """Follows the restored files of one run until the program reads one, or saves. Call `close`.

    Args:
        disk: The run's disk.
        paths: The result of `files_to_watch`.
        started_ns: A file time between the restore and the start of the program.
        has_quota: Whether a deleted file that is open would count against the run's disk.
    """

    def __init__(
        self, disk: SnapshotReader, paths: Sequence[str], started_ns: int, *, has_quota: bool
    ) -> None:
        self._disk = disk
        self._started_ns = started_ns
        self._lock = threading.RLock()
        self._paths = list(paths) if paths and has_access_times(disk.root.parent) else []
        self._last_save = _series(paths[0]) if paths else ""
        # A save often replaces the one before, whose access time only a descriptor then shows.
        self._descriptors: dict[str, int] = {}
        self._deleted_unread: set[str] = set()
        for path in () if has_quota else self._paths[:_MAX_DESCRIPTORS]:
            with suppress(OSError):
                self._descriptors[path] = self._open(path)

    def check(self, written: Mapping[str, ChangedFile], *, may_warn: bool) -> str:
        """Take the `files` of a scan. Return a warning at most once, and otherwise ""."""
        with self._lock:
            try:
                return self._check(written, may_warn=may_warn)
            except OSError:  # A file has gone, and may have been read before.
                self.close()
                return ""

    def close(self) -> None:
        """Stop observing."""
        with self._lock:
            self._paths = []
            while self._descriptors:
                os.close(self._descriptors.popitem()[1])

    def _check(self, written: Mapping[str, ChangedFile], *, may_warn: bool) -> str:
        for path, fd in list(self._descriptors.items()):
            status = os.fstat(fd)
            if status.st_atime_ns >= self._started_ns:
                self.close()
                return ""
            if not status.st_nlink:
                self._deleted_unread.add(path)
                os.close(self._descriptors.pop(path))
        if not (self._paths and may_warn):
            return ""
        saves = [path for path, file in written.items() if self._is_new_save(file.entry)]
        if not saves:
            return ""
        known = self._deleted_unread.union(self._descriptors)
        has_read = any(self._was_read(path) for path in self._paths if path not in known)
        self.close()
        if has_read:
            return ""
        return (
            f"the program has saved {quoted(saves[:1])} without reading any restored file, so it "
            "has probably started from the beginning; make it load its last save, as with "
            "`resume_from_checkpoint` of the Hugging Face Trainer or `ckpt_path` of Lightning"
        )

    def _is_new_save(self, entry: FileRef) -> bool:
        """A program may write other files, such as its settings, before it loads its last save."""
        is_new = entry.size > 0 and entry.mtime_ns >= self._started_ns
        return is_new and _series(entry.path) == self._last_save

    def _was_read(self, path: str) -> bool:
        fd = self._open(path)
        try:
            return os.fstat(fd).st_atime_ns >= self._started_ns
        finally:
            os.close(fd)

    def _open(self, path: str) -> int:
        on_disk = self._disk.on_disk(FileRef(path=path)).path
        with open_parent(self._disk.root, on_disk) as (parent, name):
            return os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=parent)


def _series(path: str) -> str:
    """Lightning adds a version to a name that is taken, as in `last-v1.ckpt`."""
    return without_numbers(path).replace("-v#", "")
