"""Measure a run's disk usage, by its project quota if it has one and otherwise by a scan.

The scan works in slices, so that a large tree does not block the supervisor. It counts allocated
blocks, so holes in sparse files are free. A hard-linked file counts once and in full, even if it
also has a name outside the run. It also counts deleted files that the run's processes have open or
mapped. Only root can see the mapped ones.
"""

import contextlib
import errno
import os
import stat
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from edge_agent.supervisor.machine import linux
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES, ProjectQuota
from edge_agent.supervisor.machine.walk import WalkError, walk

ENTRIES_PER_SLICE: Final = 500
REST_NS: Final = 1_000_000_000
REST_FACTOR: Final = 50
"""The pause after a scan is this multiple of its duration, so a run costs at most 2% of a core."""
SHORT_REST_FACTOR: Final = 5
"""Replaces `REST_FACTOR` when the free space has shrunk by more than the run may still write."""
MAX_FAILED_SCANS: Final = 3
"""A run is stopped after this many failures in a row. A single one can be a harmless race."""

MAX_TRACKED_LINKS: Final = 200_000
"""Maximum hard-linked or large files tracked per scan. Beyond that, each name counts as a file."""
_LARGE_BLOCKS: Final = 2048
"""A file of this size is tracked, so that it does not count twice if it moves during the scan."""

_IN_MEMORY: Final = ("/memfd:", "/dev/", "/SYSV", "/secretmem")

Totals = Generator[int]


class DiskMeasurement(NamedTuple):
    """A run's disk usage. With an `error`, the scan did not finish, and it is a lower bound."""

    used_bytes: int
    error: str = ""


def scan(roots: tuple[str, ...], skip: str = "", pids: Iterable[int] = ()) -> Totals:
    """Yield the running total in bytes after each step. Missing directories count as empty.

    The total is at least `ENTRY_BYTES` for each entry, so a limit also bounds their number.

    Args:
        roots: The directories to measure.
        skip: A directory below one of them that does not count.
        pids: The processes whose deleted files count.

    Raises:
        WalkError: The scan cannot finish.
    """
    allocated = entries = 0
    seen: set[tuple[int, int]] = set()
    yield 0
    for steps in (*(walk(root, skip) for root in roots), map(_deleted_file, _open_files(pids))):
        for status in steps:
            if status is not None:
                entries += 1
                allocated += status.st_blocks * 512 if _is_new(status, seen) else 0
            yield max(allocated, entries * ENTRY_BYTES)


def _open_files(pids: Iterable[int]) -> Iterator[str]:
    for pid in pids:
        for directory in (f"/proc/{pid}/fd", f"/proc/{pid}/map_files"):
            try:
                names = os.listdir(directory)
            except OSError:
                continue
            yield from (f"{directory}/{name}" for name in names)


def _deleted_file(link: str) -> os.stat_result | None:
    """Return the status of the file behind a link in /proc, if it is deleted and uses the disk."""
    try:
        path = os.readlink(link)
        if not path.endswith(" (deleted)") or path.startswith(_IN_MEMORY):
            return None
    except OSError as error:
        if error.errno != errno.ENAMETOOLONG:
            return None
    try:
        status = linux.cached_status(link)  # On a volume or a bucket, stat(2) could hang.
    except OSError:
        return None
    return status if status.st_nlink == 0 and stat.S_ISREG(status.st_mode) else None


def _is_new(status: os.stat_result, seen: set[tuple[int, int]]) -> bool:
    """Return whether this is the first name of the file in this scan."""
    is_small = status.st_blocks < _LARGE_BLOCKS
    if stat.S_ISDIR(status.st_mode) or not status.st_blocks or (status.st_nlink == 1 and is_small):
        return True
    file = (status.st_dev, status.st_ino)
    if file in seen:
        return False
    if len(seen) < MAX_TRACKED_LINKS:
        seen.add(file)
    return True


class DiskMeter:
    """Measures a run periodically. A scan ends as soon as it has found more than `max_bytes`.

    `scan` describes the other arguments. With a `quota`, it scans only if that cannot be read.
    """

    def __init__(
        self,
        roots: tuple[str, ...],
        max_bytes: int,
        now: int,
        *,
        skip: str = "",
        pids: Callable[[], Iterable[int]] = tuple,
        quota: ProjectQuota | None = None,
    ) -> None:
        self._roots = roots
        self._max_bytes = max_bytes
        self._skip = skip
        self._pids = pids
        self._quota = quota
        self._scan: Totals | None = None
        self._spent = 0
        self._total = 0
        self._failures = 0
        self._is_final = False
        self._rest_until = 0
        self._free_before = 0
        self.due_at = now + REST_NS // 10
        self.used_bytes: int | None = None
        """The last complete measurement."""

    def step(self, now: int, clock: Callable[[], int]) -> DiskMeasurement | None:
        """Scan the next slice if it is due. Return the result when there is one."""
        if now < self.due_at or self._is_final:
            return None
        if self._scan is None and now < self._rest_until and not self._may_be_full():
            self.due_at = min(now + REST_NS, self._rest_until)
            return None
        if self._scan is None:
            self._spent, self._free_before = 0, self._free_bytes()
        result = self._advance(self._pids)
        after = clock()
        self._spent += after - now
        if result is None:
            self.due_at = after + max(after - now, 1_000_000)
        else:
            self.due_at = after + max(REST_NS, self._spent * SHORT_REST_FACTOR)
            self._rest_until = after + self._spent * REST_FACTOR
        return result

    def finish(self, *, may_wait: bool) -> DiskMeasurement | None:
        """Scan a slice of what a dead run has left. Return None if it should be called again.

        Unless it `may_wait`, the result of an unfinished scan is what is known so far.
        """
        if not self._is_final:
            self.close()
            self._is_final, self.due_at = True, 1 << 62
        result = self._advance(tuple)
        if result is None and not may_wait:
            return DiskMeasurement(max(self._total, self.used_bytes or 0))
        return result

    def close(self) -> None:
        """Abandon the current scan."""
        if self._scan is not None:
            self._scan.close()
            self._scan = None

    def _advance(self, pids: Callable[[], Iterable[int]]) -> DiskMeasurement | None:
        if self._quota is not None:
            with contextlib.suppress(OSError):
                self.used_bytes = self._quota.used_bytes()
                return DiskMeasurement(self.used_bytes)
        self._scan = self._scan or scan(self._roots, self._skip, pids())
        try:
            part = list(islice(self._scan, ENTRIES_PER_SLICE))
        except WalkError as error:
            self._scan = None
            self._failures += 1
            is_lasting = self._failures >= MAX_FAILED_SCANS
            return DiskMeasurement(self._total, str(error)) if is_lasting else None
        self._total = part[-1] if part else self._total
        if len(part) == ENTRIES_PER_SLICE and self._total <= self._max_bytes:
            return None
        self.close()
        self._failures, self.used_bytes = 0, self._total
        return DiskMeasurement(self._total)

    def _may_be_full(self) -> bool:
        return self._free_before - self._free_bytes() > self._max_bytes - self._total

    def _free_bytes(self) -> int:
        try:
            status = os.statvfs(self._roots[0])
        except OSError:
            return 0
        return status.f_bfree * status.f_frsize
