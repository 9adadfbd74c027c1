"""File system helpers for durable writes."""

import os
from pathlib import Path


def sync_directory(directory: Path) -> None:
    """Make the creation, renaming and removal of files in a directory durable."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def write_all(fd: int, data: bytes) -> None:
    """Write all of `data`, continuing after partial writes."""
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(fd, rest) :]


def database_reserve_bytes(disk_bytes: int) -> int:
    """Return the space that blobs leave free on a disk of this size.

    The database is usually on the same disk, and must be able to record that blobs are deleted.
    """
    return min(max(disk_bytes // 20, 48 << 20), disk_bytes // 2, 1 << 30)


def set_marker(path: Path, *, is_present: bool) -> None:
    """Durably create or remove an empty file. Raises OSError."""
    if is_present:
        path.touch(0o644)
    else:
        path.unlink(missing_ok=True)
    sync_directory(path.parent)
