"""Test whether the times of files show their changes and reads. All calls block."""

import mmap
import os
import tempfile
import time
from pathlib import Path

TICK_MS = 20
"""File times advance in ticks of up to 10 ms."""
_ROUNDS = 2
"""A file system with whole seconds can pass one round by chance."""
_results: dict[int, bool] = {}


def has_reliable_times(directory: Path) -> bool:
    """Return whether every write changes a file's times. Each file system is tested once.

    tmpfs fails: it misses a write to a mapped page that was read first.
    """
    device = directory.stat().st_dev
    if device not in _results:
        try:
            _results[device] = all(_notices_mapped_write(directory) for _ in range(_ROUNDS))
        except OSError:  # The disk may be full for now.
            return False
    return _results[device]


def has_access_times(directory: Path) -> bool:
    """Return whether the first read of a file changes its access time. `noatime` prevents that."""
    try:
        with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
            file.write(b"a")
            os.utime(file.fileno(), ns=(0, 0))
            os.pread(file.fileno(), 1, 0)
            return os.fstat(file.fileno()).st_atime_ns > 0
    except OSError:
        return False


def _notices_mapped_write(directory: Path) -> bool:
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        file.write(b"a")
        before = os.fstat(file.fileno())
        time.sleep(TICK_MS / 1000)
        with mmap.mmap(file.fileno(), 1) as page, Path("/dev/zero").open("rb", 0) as zeros:
            page.read_byte()
            # If the kernel writes to the page, a full disk causes an error instead of SIGBUS.
            zeros.readinto(page)
        after = os.fstat(file.fileno())
    return after.st_ctime_ns != before.st_ctime_ns and after.st_mtime_ns != before.st_mtime_ns
