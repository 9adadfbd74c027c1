"""Observe the files of a run: what changed when, and what is open for writing."""

import fcntl
import hashlib
import os
import re
import signal
import threading
import zlib
from collections.abc import Callable, Container, Iterable
from contextlib import suppress

from edge_agent.domain.file_history import Content, FileReading, ObservedFile, with_reading
from edge_agent.domain.snapshot import DirectoryState
from edge_agent.run_files.cpu_allowance import CpuAllowance
from edge_agent.run_files.image_users import shared_mode
from edge_agent.run_files.snapshot_tree import SnapshotReader
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.values import changed
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.spec import FileRef
from intertie.tree.paths import ParentCache
from intertie.tree.reader import Listing, Pace, portable_mtime

_ZIP_TAIL_BYTES = 22 + 65_535
"""The end-of-central-directory record and its longest comment (APPNOTE.TXT, 4.3.16)."""
_SAFETENSORS = ".safetensors"
_MAX_HEADER_BYTES = 16 << 20
_HEADER_STEP_BYTES = 128 << 10
_DATA_END = re.compile(
    rb'"data_offsets"\s{0,32}:\s{0,32}\[[\s\d]{1,64},\s{0,32}(\d{1,20})\s{0,32}\]'
)
_MAX_MATCH_BYTES = 256
_SQLITE = b"SQLite format 3\0"
_SAMPLE_BYTES = 4096
_MAX_DELETED = 1_000
_REST_S_PER_FILE, _REST_FACTOR = 0.002, 10


class DirectoryScan(DirectoryState, frozen=True, kw_only=True):
    """One scan. `skipped` has a message for each entry that cannot be saved."""

    at_ns: int = 0
    skipped: tuple[str, ...] = ()

    def boot_ns(self, utc_ms: float) -> int:
        """Return an instant on the boot clock, which cannot be set during an upload. 0 stays 0."""
        return self.at_ns + int(utc_ms - self.at_ms) * NS_PER_MS if utc_ms else 0


class Observer:
    """Remembers earlier scans, because a killed process no longer shows what it had open.

    Args:
        list_files: Lists the entries to observe.
        tree: Where they are.
        restored: What the run started with, with digests.
        borrowed: The restored paths that scans leave out until the task changes them.
        clock: The node's clock.
    """

    def __init__(
        self,
        list_files: Callable[[Pace], Listing],
        tree: SnapshotReader,
        restored: Iterable[ObservedFile],
        borrowed: Container[str],
        clock: Clock,
    ) -> None:
        self._list_files = list_files
        self._tree = tree
        self._restored = {file.path: file for file in restored}
        self._borrowed = borrowed
        self._clock = clock
        self._files = dict(self._restored)
        self._samples: dict[str, int] = {}
        """A checksum of the beginning and the end of each file, to recognize appending."""
        self._deleted: dict[str, ObservedFile] = {}
        self._deleted_ms = 0
        self._last = DirectoryScan(at_ms=0)
        self._lock = threading.Lock()
        self._intact: dict[tuple[str, bool], bool | None] = {}
        """The results of `_is_intact` in the current scan, so that hard links are read once."""
        self.last_cpu_s = 0.0
        """The CPU time of the last scan, even if it failed."""

    @property
    def rest_s(self) -> float:
        """The pause between polls, with which they take a few percent of a core."""
        return max(len(self._files) * _REST_S_PER_FILE, self.last_cpu_s * _REST_FACTOR)

    def recent_scan(self) -> DirectoryScan:
        """Like `scan`, but return the last result if it is less than `rest_s` old."""
        age_s = (self._clock.now().boot_ns - self._last.at_ns) / 1e9
        return self._last if age_s < self.rest_s else self.scan()

    def scan(self) -> DirectoryScan:
        """Scan the directories. Blocks, and raises as `TreeReader.scan` does."""
        with self._lock, CpuAllowance() as cpu, ParentCache(self._tree.root) as parents:
            try:
                self._last = self._scan(parents, cpu.pace)
                return self._last
            finally:
                self._intact.clear()
                self.last_cpu_s = cpu.used_s

    def _scan(self, parents: ParentCache, pace: Pace) -> DirectoryScan:
        now = self._clock.now()
        listing = self._list_files(pace)
        files = {}
        for entry in listing.entries:
            pace()
            with suppress(FileNotFoundError):
                files[entry.path] = self._observe(entry, parents, pace)
        for path in self._files.keys() - files.keys():
            self._samples.pop(path, None)
            self._deleted[path] = changed(
                self._files[path], closed_ms=0, is_log=False, was_deleted=True
            )
            self._deleted_ms = now.utc_ms
        self._deleted = dict(list(self._deleted.items())[-_MAX_DELETED:])
        self._files = files
        return DirectoryScan(
            at_ms=now.utc_ms,
            at_ns=now.boot_ns,
            files=[f for f in files.values() if f.changed_ms or f.path not in self._borrowed],
            deleted=list(self._deleted.values()),
            deleted_ms=self._deleted_ms,
            skipped=listing.skipped,
        )

    def _observe(self, entry: FileRef, parents: ParentCache, pace: Pace) -> ObservedFile:
        before = self._files.get(entry.path) or self._deleted.pop(entry.path, None)
        if restored := self._restored.get(entry.path):
            if entry.mode == shared_mode(restored.entry.mode):  # The node changed it, not the task.
                entry = changed(entry, mode=restored.entry.mode)
            if changed(restored.entry, sha256="", hardlink=entry.hardlink) == entry:
                return changed(restored, entry=entry)
        parent, name = parents.open(self._tree.on_disk(entry).path)
        # Unlike the modification time, the change time cannot be set by `cp -p` or tar.
        changed_ms = os.lstat(name, dir_fd=parent).st_ctime_ns / 1e6
        is_same = before is not None and (before.entry, before.changed_ms) == (entry, changed_ms)
        if before is not None and is_same and not before.is_open:
            return before
        if before is None or not before.changed_ms:
            before = restored
        reading = FileReading(entry=entry, at_ms=changed_ms, changed_ms=changed_ms)
        if entry.is_file:
            fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
            try:
                is_open = _has_writer(fd)
                if before is not None and is_same and is_open:
                    return before
                reading = changed(self._read(fd, entry, before, pace), is_open=is_open)
            finally:
                os.close(fd)
        return with_reading(before, reading)

    def _read(
        self, fd: int, entry: FileRef, before: ObservedFile | None, pace: Pace
    ) -> FileReading:
        status = os.fstat(fd)  # The writer may have finished since the listing.
        entry = changed(entry, size=status.st_size, mtime_ns=portable_mtime(status))
        head = os.pread(fd, _SAMPLE_BYTES, 0)
        keeps_content = before is not None and self._keeps_content(fd, before.entry, entry.size)
        self._samples[entry.path] = _sample(fd, entry.size)
        return FileReading(
            entry=entry,
            at_ms=self._clock.now().utc_ms + 1,  # rounded up
            changed_ms=status.st_ctime_ns / 1e6,
            keeps_content=keeps_content,
            intact=self._check_once(fd, entry, pace),
            content=_content_of(head),
        )

    def _keeps_content(self, fd: int, before: FileRef, size: int) -> bool:
        if not before.sha256:
            sample = self._samples.get(before.path)
            return size > before.size and _sample(fd, before.size) == sample
        if before.size <= CHUNK_BYTES:
            return hashlib.sha256(os.pread(fd, before.size, 0)).hexdigest() == before.sha256
        return size > before.size and _content_of(os.pread(fd, _SAMPLE_BYTES, 0)) is Content.LINES

    def _check_once(self, fd: int, entry: FileRef, pace: Pace) -> bool | None:
        """Check a file with hard links once for each format that its names suggest."""
        key = (entry.hardlink or entry.path, entry.path.endswith(_SAFETENSORS))
        if key not in self._intact:
            self._intact[key] = _is_intact(fd, entry, pace)
        return self._intact[key]


def _sample(fd: int, size: int) -> int:
    length = min(size, _SAMPLE_BYTES)
    return zlib.crc32(os.pread(fd, length, 0) + os.pread(fd, length, size - length))


def _content_of(head: bytes) -> Content:
    if head.startswith(_SQLITE):
        return Content.DATABASE
    is_lines = not head or (b"\n" in head and b"\0" not in head)
    return Content.LINES if is_lines else Content.OTHER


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
