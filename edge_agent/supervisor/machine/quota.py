"""Measure a run's disk usage incrementally, so that a large tree does not block the supervisor.

The scan counts allocated blocks, so holes in sparse files are free. A hard-linked file counts once
and in full, even if it also has a name outside the run. The scan does not follow symbolic links or
cross mounts. It also counts deleted files that the run's processes have open or mapped. Only root
can see the mapped ones.
"""

import os
import stat
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final

ENTRIES_PER_SLICE: Final = 500
REST_NS: Final = 1_000_000_000
REST_FACTOR: Final = 50
"""The pause after a scan is this multiple of its duration, so a run costs at most 2% of a core."""

MAX_TRACKED_LINKS: Final = 200_000
"""Maximum hard-linked files tracked per scan. Beyond that, each link counts as a file."""


_IN_MEMORY: Final = ("/memfd:", "/dev/", "/SYSV", "/secretmem")


def scan(roots: tuple[str, ...], skip: str = "", pids: Iterable[int] = ()) -> Iterator[int]:
    """Yield the running total in bytes after each entry. Missing directories count as empty.

    Args:
        roots: The directories to measure.
        skip: A directory below one of them that does not count.
        pids: The processes whose deleted files count.
    """
    total = 0
    seen: set[tuple[int, int]] = set()
    for root in roots:
        found = 0
        for found in _scan_one(root, skip, seen):
            yield total + found
        total += found
    for link in _open_files(pids):
        total += _deleted_bytes(link, seen)
        yield total


def _open_files(pids: Iterable[int]) -> Iterator[str]:
    for pid in pids:
        for directory in (f"/proc/{pid}/fd", f"/proc/{pid}/map_files"):
            try:
                names = os.listdir(directory)
            except OSError:
                continue
            yield from (f"{directory}/{name}" for name in names)


def _deleted_bytes(link: str, seen: set[tuple[int, int]]) -> int:
    """Return the size of the file behind a link in /proc, if it is deleted and not yet counted."""
    try:
        path = os.readlink(link)
        if not path.endswith(" (deleted)") or path.startswith(_IN_MEMORY):
            return 0
        status = os.stat(link)
    except OSError:
        return 0
    file = (status.st_dev, status.st_ino)
    if status.st_nlink or not stat.S_ISREG(status.st_mode) or file in seen:
        return 0
    seen.add(file)
    return status.st_blocks * 512


def _scan_one(root: str, skip: str, seen: set[tuple[int, int]]) -> Iterator[int]:
    total = 0
    try:
        device = os.lstat(root).st_dev
    except OSError:
        yield 0
        return
    pending = [root]
    while pending:
        try:
            entries = os.scandir(pending.pop())
        except OSError:
            continue
        with entries:
            for entry in entries:
                try:
                    status = entry.stat(follow_symlinks=False)
                except OSError:
                    continue
                if status.st_dev != device or entry.path == skip:
                    continue
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
                    total += status.st_blocks * 512
                elif _is_new(status, seen):
                    total += status.st_blocks * 512
                yield total
    yield total


def _is_new(status: os.stat_result, seen: set[tuple[int, int]]) -> bool:
    """Return whether this is the first link to the file in this scan."""
    if status.st_nlink < 2 or status.st_blocks == 0:
        return True
    file = (status.st_dev, status.st_ino)
    if file in seen:
        return False
    if len(seen) < MAX_TRACKED_LINKS:
        seen.add(file)
    return True


def quick_scan(roots: tuple[str, ...], skip: str = "") -> int:
    """Return the bytes found in one slice: a lower bound, exact for a small tree."""
    return max(islice(scan(roots, skip), ENTRIES_PER_SLICE), default=0)


class DiskMeter:
    """Scans a set of directories periodically. `scan` describes the arguments."""

    def __init__(
        self,
        roots: tuple[str, ...],
        now: int,
        *,
        skip: str = "",
        pids: Callable[[], Iterable[int]] = tuple,
    ) -> None:
        self._roots = roots
        self._skip = skip
        self._pids = pids
        self._scan: Iterator[int] | None = None
        self._spent = 0
        self._total = 0
        self.due_at = now + REST_NS // 10
        self.used_bytes: int | None = None
        """The last complete measurement."""

    def step(self, now: int, clock: Callable[[], int]) -> int | None:
        """Scan the next slice if it is due. Return the total when a scan completes."""
        if now < self.due_at:
            return None
        if self._scan is None:
            self._scan, self._spent = scan(self._roots, self._skip, self._pids()), 0
        part = list(islice(self._scan, ENTRIES_PER_SLICE))
        after = clock()
        self._spent += after - now
        if len(part) == ENTRIES_PER_SLICE:
            self._total = part[-1]
            self.due_at = after + max(after - now, 1_000_000)
            return None
        self._scan = None
        self.due_at = after + max(REST_NS, self._spent * REST_FACTOR)
        self.used_bytes = part[-1] if part else self._total
        return self.used_bytes
