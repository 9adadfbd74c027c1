"""Kill the current process at the commit that a trigger file names.

The file contains, for example, `3 before` or `3 after`: the third commit from now. It is deleted
when it fires. This module uses only the standard library, because the supervisor imports it too.
"""

import os
import signal
from pathlib import Path


class CrashPoint:
    """Counts down the commits of this process while the trigger file exists."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def before(self) -> None:
        """Call before each commit."""
        left, when = self._read()
        if left == 1 and when == "before":
            self._crash()

    def after(self) -> None:
        """Call after each successful commit."""
        left, when = self._read()
        if left == 1 and when == "after":
            self._crash()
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

    def _crash(self) -> None:
        self._path.unlink()
        os.kill(os.getpid(), signal.SIGKILL)
