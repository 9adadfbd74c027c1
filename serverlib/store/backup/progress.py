"""Report the steps of a backup or a restore, whose duration grows with the store."""

from collections.abc import Callable
from pathlib import Path

from intertie.formats.text import format_size

OnStep = Callable[[str], None]
"""Receives a description of each step when it starts, such as `encrypting 2GiB`."""


def ignore_step(_step: str) -> None:
    """Report no progress."""


def size_of(file: Path) -> str:
    """Return the size of a file with its unit."""
    return format_size(file.stat().st_size)
