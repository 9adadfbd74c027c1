"""Notice that two ranks write the same shared file, as a script for local disks does.

The server sees the requests of the other ranks. Rank 0 writes directly, so it is the author of each
change that no request explains. inotify(7) shows such a change also while both have the file open.
"""

import math
import os
import stat
import struct
import threading
from collections import Counter
from contextlib import suppress
from functools import partial

from edge_agent.sharing.open_files import OpenFiles
from edge_agent.sharing.relay import OpenFileObserver
from edge_agent.supervisor.machine import linux

_CLOSE_WRITE = 0x8
_MOVED_FROM = 0x40
_MOVED_TO = 0x80
_DELETE = 0x200
_EVENT = struct.Struct("=iI4xI")
_MAX_FILES = 10_000
_MAX_DIRECTORIES = 256
_MAX_NAME_BYTES = 150
"""One warning of each kind must fit into the status file."""
_OVERWRITTEN = (
    "ranks {other} and {rank} have both written {name}, which is one shared file; "
    "if each rank needs its own, set `gang.shared: []`"
)


class OverwriteDetector:
    """Finds such files after `start`. `warning` has the first of each kind, also from `warn`."""

    def __init__(self, *, reports_overwrites: bool) -> None:
        self.warning = ""
        self._warnings: dict[str, str] = {}
        self._reports_overwrites = reports_overwrites
        self._since_ns = math.inf
        self._lock = threading.RLock()
        self._writers: dict[bytes, int] = {}
        self._openers: dict[bytes, int] = {}
        """Who first wrote a file without emptying it. Others may write it too, as with a log."""
        self._removed: dict[bytes, tuple[int, int]] = {}
        """Who wrote a file, and which other rank removed it. That one must not write it next."""
        self._completing = Counter[bytes]()
        self._directories: dict[int, bytes] = {}
        self._knows_all_writers = True
        self._events = -1
        with suppress(OSError):  # Without it, only a write of rank 0 that comes first is noticed.
            self._events = linux.inotify()

    def start(self, since_ns: int) -> None:
        """Forget all writes so far. Files older than `since_ns` (UTC) were restored."""
        with self._lock:
            self.poll()
            self._writers.clear()
            self._openers.clear()
            self._removed.clear()
            self._since_ns = since_ns

    def on_open(self, rank: int, path: bytes) -> None:
        """Note that a rank is about to create a file, or to change a part of it."""
        with self._lock:
            self.poll()
            self._check_removed(rank, path)
            if not self._is_written(path):
                if len(self._openers) >= _MAX_FILES:
                    self._knows_all_writers = False
                    del self._openers[next(iter(self._openers))]
                self._watch(path.rpartition(b"/")[0])
                self._openers[path] = rank

    def on_rewrite(self, rank: int, path: bytes) -> None:
        """Note that a rank is about to replace the content of a file."""
        with self._lock:
            self.poll()
            self._check_removed(rank, path)
            if len(self._writers) >= _MAX_FILES:
                self._knows_all_writers = False
                return
            self._watch(path.rpartition(b"/")[0])
            earlier = self._writers.get(path, self._openers.pop(path, 0))
            self._writers[path] = rank
            if earlier != rank and self._is_written(path):
                self._report(path, earlier, rank)

    def on_remove(self, rank: int, path: bytes) -> None:
        """Note that a rank is about to delete a file, or to rename it."""
        with self._lock:
            self.poll()
            writer = self._forget(path)
            if self._knows_all_writers and self._is_written(path) and _has_data(path):
                self._note_removed(path, writer, rank)

    def warn(self, rank: int, template: str, path: bytes, other: int = 0) -> None:
        """Add a warning, unless there is one with this template."""
        name = repr(path[-_MAX_NAME_BYTES:].decode(errors="replace"))
        with self._lock:
            self._warnings.setdefault(template, template.format(rank=rank, other=other, name=name))
            self.warning = "; ".join(self._warnings.values())

    def count_completing(self, path: bytes, change: int) -> None:
        """Count a request that explains one event (1), or its reply (-1)."""
        with self._lock:
            self.poll()
            self._completing += Counter({path: change})

    def poll(self) -> None:
        """Read the events that have arrived."""
        with self._lock, suppress(OSError):
            while data := os.read(self._events, 1 << 16):
                while data:
                    watch, mask, length = _EVENT.unpack_from(data)
                    end = _EVENT.size + length
                    name = data[_EVENT.size : end].rstrip(b"\0")
                    self._on_event(self._directories.get(watch, b"") + b"/" + name, mask)
                    data = data[end:]

    def _on_event(self, path: bytes, mask: int) -> None:
        if mask & (_DELETE | _MOVED_FROM):
            self._note_removed(path, self._forget(path), 0)
        elif self._completing[path]:
            self._completing[path] -= 1
        elif path in self._writers:
            if self._is_written(path):
                self._report(path, 0, self._writers[path])
        else:
            self._openers.pop(path, None)
            if path in self._removed and self._is_written(path) and _has_data(path):
                self._check_removed(0, path)

    def _forget(self, path: bytes) -> int:
        """Return the rank that wrote a file."""
        return self._writers.pop(path, self._openers.pop(path, 0))

    def _note_removed(self, path: bytes, writer: int, remover: int) -> None:
        if writer != remover:
            if len(self._removed) >= _MAX_FILES:
                del self._removed[next(iter(self._removed))]
            self._removed[path] = (writer, remover)

    def _check_removed(self, rank: int, path: bytes) -> None:
        if path in self._removed:
            writer, remover = self._removed.pop(path)
            if remover == rank:
                self._report(path, writer, rank)

    def _watch(self, directory: bytes) -> None:
        if self._reports_overwrites and len(self._directories) < _MAX_DIRECTORIES:
            with suppress(OSError):
                mask = _CLOSE_WRITE | _MOVED_TO | _MOVED_FROM | _DELETE
                self._directories[linux.inotify_watch(self._events, directory, mask)] = directory

    def _is_written(self, path: bytes) -> bool:
        """Return whether a file exists, and has changed in this run."""
        with suppress(OSError, ValueError):
            return os.lstat(path).st_ctime_ns >= self._since_ns
        return False

    def _report(self, path: bytes, first: int, second: int) -> None:
        if self._reports_overwrites and not path.endswith(b".lock"):
            self.warn(second, _OVERWRITTEN, path, other=first)


def _has_data(path: bytes) -> bool:
    """Ranks signal each other with empty files."""
    with suppress(OSError, ValueError):
        status = os.lstat(path)
        return stat.S_ISREG(status.st_mode) and status.st_size > 0
    return False


class RankObserver(OpenFileObserver):
    """Passes the writes of one rank to the detector."""

    def __init__(self, rank: int, detector: OverwriteDetector) -> None:
        super().__init__(OpenFiles(partial(detector.warn, rank)))
        self._rank = rank
        self._detector = detector

    def on_open(self, path: bytes) -> None:
        """See `SftpObserver`."""
        self._detector.on_open(self._rank, path)

    def on_rewrite(self, path: bytes) -> None:
        """See `SftpObserver`."""
        self._detector.on_rewrite(self._rank, path)

    def on_remove(self, path: bytes) -> None:
        """See `SftpObserver`."""
        self._detector.on_remove(self._rank, path)

    def on_completing(self, path: bytes) -> None:
        """See `SftpObserver`."""
        self._detector.count_completing(path, 1)

    def on_completed(self, path: bytes) -> None:
        """See `SftpObserver`."""
        self._detector.count_completing(path, -1)
