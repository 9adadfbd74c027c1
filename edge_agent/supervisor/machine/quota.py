"""Measure a run's disk usage incrementally, so that a large tree does not block the supervisor.

The scan counts allocated blocks, so holes in sparse files are free. A hard-linked file counts once
and in full, even if it also has a name outside the run. The scan does not follow symbolic links or
cross mounts. It misses deleted files that are still open, but RLIMIT_FSIZE limits each file
(`machine/process.py`).
"""

import os
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

ENTRIES_PER_SLICE: Final = 500
REST_NS: Final = 1_000_000_000
REST_FACTOR: Final = 50
"""The pause after a scan is this multiple of its duration, so a run costs at most 2% of a core."""

MAX_TRACKED_LINKS: Final = 200_000
"""Maximum hard-linked files tracked per scan. Beyond that, each link counts as a file."""


def scan(roots: tuple[str, ...]) -> Iterator[int]:
    """Yield the running total in bytes after each entry. Missing directories count as empty."""
    total = 0
    seen: set[tuple[int, int]] = set()
    for root in roots:
        found = 0
        for found in _scan_one(root, seen):
            yield total + found
        total += found


def _scan_one(root: str, seen: set[tuple[int, int]]) -> Iterator[int]:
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
                if status.st_dev != device:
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


def quick_scan(roots: tuple[str, ...]) -> int:
    """Return the bytes found in one slice: a lower bound, exact for a small tree."""
    return max(islice(scan(roots), ENTRIES_PER_SLICE), default=0)


class DiskMeter:
    """Scans a set of directories periodically."""

    def __init__(self, roots: tuple[str, ...], now: int) -> None:
        self._roots = roots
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
            self._scan, self._spent = scan(self._roots), 0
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
