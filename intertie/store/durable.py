"""What makes a change of a directory survive a power cut. Knows no format."""

import os
from pathlib import Path


def sync_directory(directory: Path) -> None:
    """Make the files that were made, renamed or removed in it durable."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
