"""Observe a checkpoint directory: what changed when, and what is open for writing."""

import fcntl
import math
import os
import re
import signal
import threading
from collections.abc import Iterable
from dataclasses import dataclass

from edge_agent.domain.snapshot import ObservedFile, is_log
from edge_agent.run_files.cpu_allowance import CpuAllowance
from edge_agent.run_files.image_users import shared_mode
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.values import changed
from intertie.model.manifest import MAX_FILES
from intertie.model.spec import FileRef
from intertie.tree.paths import open_parent
from intertie.tree.reader import Pace, TreeReader

_ZIP_TAIL_BYTES = 22 + 65_535
"""The end-of-central-directory record and its longest comment (APPNOTE.TXT, 4.3.16)."""
_SAFETENSORS = ".safetensors"
_MAX_HEADER_BYTES = 16 << 20
_HEADER_STEP_BYTES = 128 << 10
_DATA_END = re.compile(
    rb'"data_offsets"\s{0,32}:\s{0,32}\[[\s\d]{1,64},\s{0,32}(\d{1,20})\s{0,32}\]'
)
_MAX_MATCH_BYTES = 256


@dataclass(frozen=True, slots=True)
class DirectoryScan:
    """One scan. `skipped` has a message for each entry that cannot be saved."""

    at_ms: int
    files: tuple[ObservedFile, ...]
    skipped: tuple[str, ...]
    removed_ms: int
    at_ns: int

    def boot_ns(self, utc_ms: int) -> int:
        """Return an instant on the boot clock, which cannot be set during an upload. 0 stays 0."""
        return self.at_ns + (utc_ms - self.at_ms) * NS_PER_MS if utc_ms else 0


class Observer:
    """Remembers earlier scans, because a killed process no longer shows what it had open."""

    def __init__(
        self,
        tree: TreeReader,
        restored: Iterable[FileRef],
        clock: Clock,
        max_entries: int = MAX_FILES,
    ) -> None:
        self._max_entries = max_entries
        self._tree = tree
        self._restored = {_comparable(entry) for entry in restored}
        self._restored_modes = {entry.path: entry.mode for entry in self._restored}
        self._clock = clock
        self._files: dict[str, ObservedFile] = {}
        self._removed_ms = 0
        self._lock = threading.Lock()
        self._intact: dict[tuple[str, bool], bool | None] = {}
        """The results of `_is_intact` in the current scan, so that hard links are read once."""
        self.last_cpu_s = 0.0
        """The CPU time of the last scan, even if it failed."""

    def scan(self) -> DirectoryScan:
        """Scan the directory. Blocks, and raises as `TreeReader.scan` does."""
        with self._lock, CpuAllowance() as cpu:
            try:
                return self._scan(cpu.pace)
            finally:
                self._intact.clear()
                self.last_cpu_s = cpu.used_s

    def _scan(self, pace: Pace) -> DirectoryScan:
        now = self._clock.now()
        listing = self._tree.scan(max_entries=self._max_entries, pace=pace)
        files = {entry.path: self._observe(entry, pace) for entry in listing.entries}
        if not all(map(is_log, self._files.keys() - files.keys())):
            self._removed_ms = now.utc_ms
        self._files = files
        return DirectoryScan(
            now.utc_ms, tuple(files.values()), listing.skipped, self._removed_ms, now.boot_ns
        )

    def _observe(self, entry: FileRef, pace: Pace) -> ObservedFile:
        pace()
        mode = self._restored_modes.get(entry.path, entry.mode)
        if mode != entry.mode == shared_mode(mode):  # The node changed it, not the task.
            entry = changed(entry, mode=mode)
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
            is_open, intact = _has_writer(fd), self._check_once(fd, entry, pace)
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

    def _check_once(self, fd: int, entry: FileRef, pace: Pace) -> bool | None:
        """Check a file with hard links once for each format that its names suggest."""
        key = (entry.hardlink or entry.path, entry.path.endswith(_SAFETENSORS))
        if key not in self._intact:
            self._intact[key] = _is_intact(fd, entry, pace)
        return self._intact[key]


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


def _is_intact(fd: int, entry: FileRef, pace: Pace) -> bool | None:
    """Check that a ZIP (torch.save, NumPy, Keras) or safetensors file is not cut off."""
    head = os.pread(fd, 9, 0)
    if head.startswith(b"PK\x03\x04"):
        return b"PK\x05\x06" in os.pread(fd, _ZIP_TAIL_BYTES, max(0, entry.size - _ZIP_TAIL_BYTES))
    length = int.from_bytes(head[:8], "little")
    if not entry.path.endswith(_SAFETENSORS) or head[8:] != b"{" or length > _MAX_HEADER_BYTES:
        return None
    data_start = 8 + length
    data_bytes = 0
    text = b""
    if entry.size < data_start:
        return False
    # A JSON parser would hold the GIL for the whole header, and could need 30 times its size.
    for offset in range(8, data_start, _HEADER_STEP_BYTES):
        pace()
        step = os.pread(fd, min(_HEADER_STEP_BYTES, data_start - offset), offset)
        if b"\0" in step:  # The writer has allocated the file, but has not filled it yet.
            return False
        text = text.rstrip()[-_MAX_MATCH_BYTES:] + step
        data_bytes = max([data_bytes, *map(int, _DATA_END.findall(text))])
    return text.rstrip().endswith(b"}") and entry.size >= data_start + data_bytes
