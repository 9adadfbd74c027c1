"""Unfinished uploads, stored as files in a local directory.

All methods block, so call them on a worker thread. A file's length is the upload's offset, so
uploads survive a restart. The file name includes a hash of the owner, so one owner cannot corrupt
another's upload. It ends with a hash of the party whose limits apply: the owner's project, if it
has one. Usage is counted in memory, so only one process may use the directory.

Data is hashed and synced while it arrives, so the end of an upload takes no longer for a large
blob. Only an upload that was begun before a restart is read again.
"""

import errno
import hashlib
import os
import shutil
import threading
from contextlib import suppress
from pathlib import Path

from intertie.errors import IntertieError, Reason, error
from serverlib.blobs.root import SCRATCH_SUFFIX
from serverlib.store.durable import database_reserve_bytes, write_all

UNLIMITED = 1 << 62
_SYNC_BYTES = 64 << 20


def usable_space(directory: Path) -> tuple[int, int]:
    """Return the size and the free bytes of a file system, without the reserve of the database."""
    usage = shutil.disk_usage(directory)
    if not usage.total:  # Some mounts report no size.
        return UNLIMITED, UNLIMITED
    reserve = database_reserve_bytes(usage.total)
    return usage.total - reserve, usage.free - reserve


class _RunningHash:
    """The hash of the first `size` bytes of an upload."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        """The thread of a cancelled call may still be writing when the next call begins."""
        self.digest = hashlib.sha256()
        self.size = 0

    def add(self, data: bytes) -> None:
        self.digest.update(data)
        self.size += len(data)


class UploadDirectory:
    """The staging directory. The caller must serialize operations on the same upload."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._directory = directory
        self._sizes: dict[str, dict[str, int]] = {}
        self._hashes: dict[str, _RunningHash] = {}
        for path in directory.iterdir():
            if path.suffix == SCRATCH_SUFFIX:  # Its URL ended with the process that signed it.
                path.unlink(missing_ok=True)
            else:
                self._track(path.name, path.stat().st_size)

    def name(self, sha256: str, owner: str, project: str = "") -> str:
        """Return the file name for an owner's upload of a blob."""
        parties = (owner, f"projects/{project}") if project else (owner,)
        return ".".join([sha256, *(hashlib.sha256(p.encode()).hexdigest()[:16] for p in parties)])

    def of_owner(self, owner: str, project: str) -> list[str]:
        """Return the names of an owner's uploads."""
        suffix = self.name("", owner, project)
        return [
            name for name in list(self._sizes.get(_owner_in(suffix), ())) if name.endswith(suffix)
        ]

    def other_usage(self, name: str) -> tuple[int, int]:
        """Return the number and total bytes of the other uploads under the same limits."""
        sizes = dict(self._sizes.get(_owner_in(name), {}))
        sizes.pop(name, None)
        return len(sizes), sum(sizes.values())

    def path(self, name: str) -> Path:
        """Return the path of an upload's file."""
        return self._directory / name

    def offset(self, name: str) -> int | None:
        """Return the number of bytes received, or None if the upload does not exist."""
        try:
            return self.path(name).stat().st_size
        except FileNotFoundError:
            return None

    def count(self) -> int:
        """Return the number of unfinished uploads."""
        return sum(len(sizes) for sizes in list(self._sizes.values()))

    def create(self, name: str) -> None:
        """Create an empty upload, replacing any existing one."""
        os.close(_open(self.path(name), os.O_CREAT | os.O_TRUNC))
        self._hashes.pop(name, None)
        self._track(name, 0)

    def append(self, name: str, offset: int, data: bytes) -> int:
        """Append data and return the new length. `offset` must equal the current length.

        Raises:
            IntertieError: OFFSET_MISMATCH if the offset differs or the upload was discarded.
        """
        try:
            fd = _open(self.path(name), os.O_APPEND)
        except FileNotFoundError:
            raise offset_mismatch(offset, 0, "The upload was discarded; start it again.") from None
        running = self._hashes.setdefault(name, _RunningHash())
        try:
            with running.lock:
                end = os.fstat(fd).st_size
                if end != offset:
                    raise offset_mismatch(offset, end, f"Continue at offset {end}.")
                if usable_space(self._directory)[1] < len(data):
                    raise OSError(errno.ENOSPC, "Only the reserve of the database is free")
                try:
                    write_all(fd, data)
                    if (end + len(data)) // _SYNC_BYTES > end // _SYNC_BYTES:
                        os.fdatasync(fd)
                except OSError:
                    os.ftruncate(fd, end)
                    raise
                if running.size == offset:
                    running.add(data)
        finally:
            os.close(fd)
        self._track(name, offset + len(data))
        return offset + len(data)

    def seal(self, name: str) -> str:
        """Sync the file to disk and return the digest of its content."""
        running = self._hashes.setdefault(name, _RunningHash())
        with running.lock, self.path(name).open("rb") as file:
            os.fsync(file.fileno())
            file.seek(running.size)
            while data := file.read(1 << 20):
                running.add(data)
            return running.digest.hexdigest()

    def discard(self, name: str) -> None:
        """Delete an upload."""
        self.path(name).unlink(missing_ok=True)
        self.untrack(name)

    def reject(self, name: str) -> None:
        """Delete an upload with wrong content. A project's bytes still count until they expire.

        A sparse file stands for them. It uses no disk space, and `collect` deletes it.
        """
        size = self.offset(name) or 0
        self.discard(name)
        sha256, _, *project = name.split(".")
        if project:
            marker = f"{sha256}.rejected.{project[0]}"
            size += self.offset(marker) or 0
            self.create(marker)
            os.truncate(self.path(marker), size)
            self._track(marker, size)

    def untrack(self, name: str) -> None:
        """Stop counting an upload whose file was moved or deleted."""
        self._hashes.pop(name, None)
        owner = _owner_in(name)
        sizes = self._sizes.get(owner)
        if sizes is not None:
            sizes.pop(name, None)
            if not sizes:
                self._sizes.pop(owner, None)

    def collect(self, before_utc_ms: int) -> int:
        """Delete uploads that received no data since the given time. Return their number."""
        collected = 0
        for path in self._directory.iterdir():
            with suppress(FileNotFoundError):  # finished or discarded in the meantime
                if path.stat().st_mtime_ns < before_utc_ms * 1_000_000:
                    self.discard(path.name)
                    collected += 1
        return collected

    def _track(self, name: str, size: int) -> None:
        self._sizes.setdefault(_owner_in(name), {})[name] = size


def _owner_in(name: str) -> str:
    return name.rpartition(".")[2]


def offset_mismatch(offset: int, expected: int, remedy: str) -> IntertieError:
    """Return the OFFSET_MISMATCH error, including the expected offset."""
    return error(
        Reason.OFFSET_MISMATCH,
        f"offset: expected {expected}, got {offset}.",
        remedy=remedy,
        metadata={"offset": str(offset), "expected_offset": str(expected)},
    )


def _open(path: Path, flags: int) -> int:
    return os.open(path, os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW | flags, 0o600)
