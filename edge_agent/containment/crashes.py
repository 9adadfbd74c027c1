"""Find the run that crashes the agent, for example by using up its memory (docs/tasks/failures.md).

One file has a record for each slot. The record holds the number of crashes that its run would have
if the agent died now. It is one higher only while the agent executes code for the run, on the event
loop or in a thread. A run that waits for the network or for a helper is therefore not blamed.

The file is never synced, because the page cache outlives the process. Records of an earlier boot
are ignored.
"""

import hashlib
import os
import threading
from contextlib import suppress
from pathlib import Path

from edge_agent.domain.events import RunKey

MAX_CRASHES = 2
_ID_BYTES = 15
_RECORD_BYTES = _ID_BYTES + 1


class RepeatedCrashError(Exception):
    """The agent does no more work for this run."""


class CrashRecord:
    """The record of one run. Enter it around each piece of work for the run. Thread-safe."""

    def __init__(self, fd: int, offset: int, identity: bytes) -> None:
        self._fd: int | None = fd
        self._offset = offset
        self._identity = identity
        self._lock = threading.Lock()
        self._workers = 0
        self._written: int | None = None
        stored = os.pread(fd, _RECORD_BYTES, offset)
        self._crashes = stored[-1] if stored[:-1] == identity else 0

    def __enter__(self) -> None:
        self._add_workers(1)

    def __exit__(self, *_: object) -> None:
        self._add_workers(-1)

    def check(self) -> None:
        """Raise RepeatedCrashError if the run has reached `MAX_CRASHES`."""
        if self._crashes >= MAX_CRASHES:
            raise RepeatedCrashError(f"it crashed {self._crashes} times while it handled this run")

    def reset(self) -> None:
        """Clear the count, because the step that was interrupted has now completed."""
        if self._crashes:
            self._crashes = 0
            self._add_workers(0)

    def close(self) -> None:
        """Stop counting. A thread may still be working for the run."""
        with self._lock:
            if self._workers:
                self._write(self._crashes)
            self._fd = None

    def _add_workers(self, count: int) -> None:
        with self._lock:
            self._workers += count
            self._write(self._crashes + bool(self._workers))

    def _write(self, crashes: int) -> None:
        if self._fd is not None and crashes != self._written:
            with suppress(OSError):  # A full disk is not the run's fault.
                os.pwrite(self._fd, self._identity + bytes([crashes]), self._offset)
                self._written = crashes


class CrashRecords:
    """The records of a node's runs, in the file at `path`."""

    def __init__(self, path: Path, boot_id: str) -> None:
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        self._boot_id = boot_id
        self._records: dict[RunKey, CrashRecord] = {}

    def for_run(self, key: RunKey, slot: int) -> CrashRecord:
        """Return the record of a run. It is kept until `release`."""
        if key not in self._records:
            identity = hashlib.sha256(f"{self._boot_id} {key}".encode()).digest()[:_ID_BYTES]
            self._records[key] = CrashRecord(self._fd, slot * _RECORD_BYTES, identity)
        return self._records[key]

    def release(self, key: RunKey) -> None:
        """Stop counting for a run, before another run gets its slot."""
        if record := self._records.pop(key, None):
            record.close()

    def close(self) -> None:
        """Record that the agent stops on purpose."""
        for key in list(self._records):
            self.release(key)
        os.close(self._fd)
