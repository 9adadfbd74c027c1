"""Ends this very process at one of its next commits: what is written in a file says at which.

    directory/NAME    `3 before` or `3 after`: killed before, or after, its third commit from now

NAME is the process's, which is that of the directory it runs in. The file is gone once it has
struck. Standard library only: the supervisor loads this too.
"""

import os
import signal
from pathlib import Path


class Striker:
    """Counts the commits of one process while its file is there."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def before(self) -> None:
        """Call before each commit."""
        left, when = self._read()
        if left == 1 and when == "before":
            self._strike()

    def after(self) -> None:
        """Call after each commit that succeeded."""
        left, when = self._read()
        if left == 1 and when == "after":
            self._strike()
        if left > 1:
            new = self._path.with_suffix(".new")
            new.write_text(f"{left - 1} {when}", encoding="ascii")
            new.replace(self._path)

    def _read(self) -> tuple[int, str]:
        try:
            left, when = self._path.read_text(encoding="ascii").split()
        except FileNotFoundError:
            return 0, ""
        return int(left), when

    def _strike(self) -> None:
        self._path.unlink()
        os.kill(os.getpid(), signal.SIGKILL)
