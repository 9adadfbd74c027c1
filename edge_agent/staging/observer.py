"""Observe a checkpoint directory: what changed when, and what is open for writing."""

import fcntl
import json
import math
import os
import signal
import threading
from collections.abc import Iterable
from dataclasses import dataclass

from edge_agent.domain.snapshot import ObservedFile, is_log
from intertie.model.spec import FileRef
from intertie.ports import Clock
from intertie.tree.paths import open_parent
from intertie.tree.reader import TreeReader
from intertie.values import changed

_ZIP_TAIL_BYTES = 22 + 65_535
"""The end-of-central-directory record and its longest comment (APPNOTE.TXT, 4.3.16)."""
_MAX_HEADER_BYTES = 16 << 20


@dataclass(frozen=True, slots=True)
class Observation:
    """One scan. `skipped` has a message for each entry that cannot be saved."""

    at_ms: int
    files: tuple[ObservedFile, ...]
    skipped: tuple[str, ...]
    removed_ms: int


class Observer:
    """Remembers earlier scans, because a killed process no longer shows what it had open."""

    def __init__(self, tree: TreeReader, restored: Iterable[FileRef], clock: Clock) -> None:
        self._tree = tree
        self._restored = {_comparable(entry) for entry in restored}
        self._clock = clock
        self._files: dict[str, ObservedFile] = {}
        self._removed_ms = 0
        self._lock = threading.Lock()

    def scan(self) -> Observation:
        """Scan the directory. Blocks, and raises as `TreeReader.scan` does."""
        with self._lock:
            at_ms = self._clock.now().utc_ms
            listing = self._tree.scan()
            files = {entry.path: self._observe(entry) for entry in listing.entries}
            if not all(map(is_log, self._files.keys() - files.keys())):
                self._removed_ms = at_ms
            self._files = files
            return Observation(at_ms, tuple(files.values()), listing.skipped, self._removed_ms)

    def _observe(self, entry: FileRef) -> ObservedFile:
        if _comparable(entry) in self._restored:
            return ObservedFile(entry=entry, changed_ms=0)
        before = self._files.get(entry.path)
        was_open = before is not None and before.closed_ms == math.inf
        with open_parent(self._tree.root, entry.path) as (parent, name):
            # Unlike the modification time, the change time cannot be set by `cp -p` or tar.
            changed_ms = os.lstat(name, dir_fd=parent).st_ctime_ns / 1e6
            if before and not was_open and (before.entry, before.changed_ms) == (entry, changed_ms):
                return before
            if not entry.is_file or is_log(entry.path):
                return ObservedFile(entry=entry, changed_ms=changed_ms)
            fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
        try:
            is_open, intact = _has_writer(fd), _is_intact(fd, entry)
        finally:
            os.close(fd)
        now_ms = self._clock.now().utc_ms + 1  # rounded up
        observation = ObservedFile(entry=entry, changed_ms=changed_ms, intact=intact)
        if before is not None and was_open:
            closed_ms = math.inf if is_open else now_ms
            return changed(observation, opened_ms=before.opened_ms, closed_ms=closed_ms)
        return (
            changed(observation, opened_ms=changed_ms, closed_ms=math.inf)
            if is_open
            else observation
        )


def _comparable(entry: FileRef) -> FileRef:
    return changed(entry, sha256="", hardlink="")


def _has_writer(fd: int) -> bool:
    """Whether any process has the file open or mapped for writing: fcntl(2), "Leases"."""
    try:
        # A writer that opens the file during the lease triggers a signal, and SIGIO would be fatal.
        fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError as failure:
        return isinstance(failure, BlockingIOError)  # Without leases, only the settle time is left.
    return False


def _is_intact(fd: int, entry: FileRef) -> bool | None:
    """Check that a ZIP (torch.save, NumPy, Keras) or safetensors file is not cut off."""
    head = os.pread(fd, 9, 0)
    if head.startswith(b"PK\x03\x04"):
        return b"PK\x05\x06" in os.pread(fd, _ZIP_TAIL_BYTES, max(0, entry.size - _ZIP_TAIL_BYTES))
    length = int.from_bytes(head[:8], "little")
    if not entry.path.endswith(".safetensors") or head[8:] != b"{" or length > _MAX_HEADER_BYTES:
        return None
    try:
        header = json.loads(os.pread(fd, length, 8))
        ends = (int(t["data_offsets"][1]) for name, t in header.items() if name != "__metadata__")
        return entry.size >= 8 + length + max(ends, default=0)
    except (ValueError, LookupError, TypeError, OverflowError, RecursionError):
        return False
