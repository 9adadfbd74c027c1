"""Scan a task's disk, and look into the files that its program has written. All calls block."""

import hashlib
import os
import re
import stat
import threading
import zlib
from collections.abc import Callable, Container, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice

import msgspec

from edge_agent.containment.cpu_allowance import CpuAllowance
from edge_agent.domain.frameworks import END_MARKERS
from edge_agent.domain.save_names import ZIP_START
from edge_agent.domain.snapshot import ChangedFile
from edge_agent.run_files.checkpoints.disk import DiskEntry, TaskDisk
from edge_agent.run_files.checkpoints.file_times import TICK_MS, has_reliable_times
from edge_agent.run_files.checkpoints.writers import FileWriters
from edge_agent.run_files.contents.snapshot_tree import keep_access_time
from edge_agent.run_files.contents.tool_credentials import has_tool_credential
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.values import changed
from intertie.model.manifest import DiskNotes
from intertie.model.spec import FileRef
from intertie.tree.packer import Listed
from intertie.tree.reader import Pace

MAX_FOLLOWED = 10_000
"""Beyond this many written files, a scan no longer describes those that a snapshot has."""
_MAX_HOME_CPU_S = 600
_BATCH = 2_000
_HEAD_BYTES = 4096
_ARCHIVES = (".ckpt", ".keras", ".npz", ".pt", ".pth", ".pth.tar", ".safetensors", ".zip")
_ZIP_TAIL_BYTES = 22 + 65_535
"""The end-of-central-directory record and its longest comment (APPNOTE.TXT, 4.3.16)."""
_SAFETENSORS = ".safetensors"
_MAX_HEADER_BYTES = 16 << 20
_HEADER_STEP_BYTES = 128 << 10
_DATA_END = re.compile(
    rb'"data_offsets"\s{0,32}:\s{0,32}\[[\s\d]{1,64},\s{0,32}(\d{1,20})\s{0,32}\]'
)
_MAX_MATCH_BYTES = 256
_decode_batch: Callable[[bytes], list[Listed]] = msgspec.msgpack.Decoder(list[Listed]).decode


@dataclass(slots=True)
class DiskScan:
    """All entries of a disk. They are kept compressed, because a home can have millions.

    Attributes:
        at_ms: When the scan began (UTC). `at_ns` is the same instant on the boot clock.
        files: The entries that the program has written, by path.
        tracked: The entries that a capture must watch. These are `files`, unless the file system's
            times are unreliable. Then every file is here, and is volatile.
        still_cut: The files that were restored cut, and that the program has not changed.
        top_changed_ms: When the program last added or deleted a top-level entry (UTC), or 0.
        finished: The directories that have the last file of a framework's save.
        digest: Changes with any entry, except for writes to a volatile file.
        newest_ns: The latest change time.
        size: The bytes of the files, without holes.
        disk_bytes: The space that the entries take, in whole blocks.
        problems: A message for each entry that cannot be stored.
    """

    at_ms: float
    at_ns: int
    files: dict[str, ChangedFile] = field(default_factory=dict)
    tracked: dict[str, ChangedFile] = field(default_factory=dict)
    still_cut: set[str] = field(default_factory=set)
    top_changed_ms: float = 0.0
    finished: set[str] = field(default_factory=set)
    batches: list[bytes] = field(default_factory=list)
    digest: bytes = b""
    newest_ns: int = 0
    size: int = 0
    disk_bytes: int = 0
    problems: list[str] = field(default_factory=list)
    notes: DiskNotes = field(default_factory=DiskNotes)
    cpu_s: float = 0.0

    def listing(self) -> Iterator[Listed]:
        """Yield the entries for the packer, which then reads volatile files every time."""
        for batch in self.batches:
            for listed in _decode_batch(zlib.decompress(batch)):
                file = self.tracked.get(listed.entry.path)
                yield listed._replace(version="") if file and file.is_volatile else listed


class DiskScanner:
    """Scans one disk repeatedly.

    Args:
        disk: What to scan.
        started_ns: Entries with an earlier change time were staged or restored.
        clock: The time source.
        cut: The paths that were restored cut.
    """

    def __init__(
        self,
        disk: TaskDisk,
        started_ns: int,
        clock: Clock,
        cut: Container[str] = (),
    ) -> None:
        self._cut = cut
        self._disk = disk
        self._started_ns = started_ns
        self._since_ns = started_ns
        self._clock = clock
        self._files: Mapping[str, ChangedFile] = {}
        self._lock = threading.Lock()
        """The thread of a cancelled call may still be scanning."""

    def on_stored(self, scan: DiskScan) -> None:
        """Note that a snapshot has the files of a scan."""
        if len(scan.files) > MAX_FOLLOWED:
            self._since_ns = scan.newest_ns - TICK_MS * NS_PER_MS

    def scan(self, *, is_urgent: bool = False) -> DiskScan:
        """Scan the disk. An urgent scan takes no breaks. Raises as `TaskDisk.walk`."""
        with self._lock, CpuAllowance(is_urgent=is_urgent) as cpu:
            if self._disk.is_home:
                cpu.max_s = _MAX_HOME_CPU_S
            now = self._clock.now()
            scan = DiskScan(now.utc_ms, now.boot_ns)
            entries, digest = self._entries(scan, cpu.pace), hashlib.sha256()
            while batch := list(islice(entries, _BATCH)):
                data = msgspec.msgpack.encode(batch)
                digest.update(data)
                scan.batches.append(zlib.compress(data, level=1))
            digest.update(msgspec.msgpack.encode(scan.notes.deleted))
            if (top_ns := self._disk.top_changed_ns) >= self._started_ns:
                scan.top_changed_ms = top_ns / NS_PER_MS
            scan.digest = digest.digest()
            scan.cpu_s = cpu.used_s
            self._files = scan.files
            return scan

    def _entries(self, scan: DiskScan, pace: Pace) -> Iterator[Listed]:
        writers = FileWriters(self._disk.reader)
        withheld = []
        trusts_times = has_reliable_times(self._disk.reader.root.parent)
        if trusts_times:
            scan.tracked = scan.files
        for found in self._disk.walk(scan.problems):
            pace()
            entry, status = found.entry, found.status
            if self._disk.withholds_credentials and has_tool_credential(
                found.entry, found.parent, found.name
            ):
                withheld.append(entry.path)
                continue
            before = self._files.get(entry.path)
            is_followed = before is not None and (
                before.is_volatile or before.is_overwritten or before.is_truncated
            )
            if is_followed or status.st_ctime_ns >= self._since_ns:
                scan.files[entry.path] = _examine(found, before, scan.at_ms, writers, pace)
            if not trusts_times:
                unwritten = ChangedFile(
                    entry=entry, inode=status.st_ino, ctime_ns=status.st_ctime_ns
                )
                file = scan.files.get(entry.path, unwritten)
                scan.tracked[entry.path] = changed(file, is_fresh=True)
            if status.st_ctime_ns < self._started_ns and entry.path in self._cut:
                scan.still_cut.add(entry.path)
            if found.name in END_MARKERS:
                scan.finished.add(entry.path.rpartition("/")[0])
            size = 0
            if entry.hardlink in ("", entry.path):
                size = min(entry.size, max(status.st_blocks * 512, ENTRY_BYTES))
            scan.size += size
            scan.disk_bytes += max(1, -(-size // ENTRY_BYTES)) * ENTRY_BYTES
            scan.newest_ns = max(scan.newest_ns, status.st_ctime_ns)
            yield Listed(entry, str(status.st_ino), status.st_ctime_ns)
        scan.notes = changed(self._disk.notes, withheld=tuple(withheld))


def _examine(
    found: DiskEntry, before: ChangedFile | None, at_ms: float, writers: FileWriters, pace: Pace
) -> ChangedFile:
    entry, status = found.entry, found.status
    file = ChangedFile(entry=entry, inode=status.st_ino, ctime_ns=status.st_ctime_ns)
    if before is not None and file.is_same(before) and not before.is_volatile:
        return before
    if not entry.is_file:
        return file
    if before is not None and before.inode == file.inode:
        is_rewritten = not before.is_volatile and before.entry.mtime_ns != entry.mtime_ns
        file = changed(file, is_overwritten=before.is_overwritten or is_rewritten)
    with suppress(FileNotFoundError):
        fd = os.open(found.name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=found.parent)
        try:
            keep_access_time(fd)
            head = os.pread(fd, _HEAD_BYTES, 0)
            was_zip = not head and before is not None and before.is_zip
            return changed(
                file,
                is_zip=was_zip or head.startswith(ZIP_START),
                loses_attributes=_loses_attributes(fd, status.st_mode),
                is_open=writers.is_open(fd, found.name),
                is_fresh=file.changed_ms > at_ms - TICK_MS,
                is_text=not head or (b"\n" in head and b"\0" not in head),
                is_truncated=entry.hardlink in ("", entry.path)
                and (was_zip or _is_truncated(fd, entry, head, pace)),
            )
        finally:
            os.close(fd)
    return changed(file, is_fresh=True)


def _loses_attributes(fd: int, mode: int) -> bool:
    with suppress(OSError):  # Some file systems have no extended attributes.
        for name in os.listxattr(fd):
            if name.startswith("user.") and not name.startswith("user.overlay."):
                return True
    return bool(mode & (stat.S_ISUID | stat.S_ISGID))


def _is_truncated(fd: int, entry: FileRef, head: bytes, pace: Pace) -> bool:
    """Check a ZIP file (torch.save, NumPy, Keras), a safetensors file or the Trainer's state."""
    if entry.path.endswith("/trainer_state.json"):
        return not os.pread(fd, 2, max(0, entry.size - 2)).rstrip().endswith(b"}")
    if not head:  # The writer has emptied the file, and has not yet flushed its buffer.
        return entry.path.endswith(_ARCHIVES)
    if head.startswith(ZIP_START):
        return b"PK\x05\x06" not in os.pread(
            fd, _ZIP_TAIL_BYTES, max(0, entry.size - _ZIP_TAIL_BYTES)
        )
    length = int.from_bytes(head[:8], "little")
    if not entry.path.endswith(_SAFETENSORS) or head[8:9] != b"{" or length > _MAX_HEADER_BYTES:
        return False
    data_start = 8 + length
    data_bytes = 0
    text = b""
    if entry.size < data_start:
        return True
    # A JSON parser would hold the GIL for the whole header, and could need 30 times its size.
    for offset in range(8, data_start, _HEADER_STEP_BYTES):
        pace()
        step = os.pread(fd, min(_HEADER_STEP_BYTES, data_start - offset), offset)
        if b"\0" in step:  # The writer has allocated the file, but has not filled it yet.
            return True
        text = text.rstrip()[-_MAX_MATCH_BYTES:] + step
        data_bytes = max([data_bytes, *map(int, _DATA_END.findall(text))])
    return not text.rstrip().endswith(b"}") or entry.size < data_start + data_bytes
