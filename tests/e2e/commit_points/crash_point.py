"""Kill the current process at the commit that a trigger file names.

The file contains, for example, `3 before ID` or `3 after ID`: the third commit from now. It must
appear atomically, and is deleted when it fires.

This module uses only the standard library, because the supervisor imports it too.
"""

import os
import signal
from contextlib import suppress
from pathlib import Path


class CrashPoint:
    """Counts the commits of this process while the trigger file exists."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._trigger = ""
        self._commits = 0

    def before(self) -> None:
        """Call before each commit."""
        self._check("before")

    def after(self) -> None:
        """Call after each successful commit."""
        self._check("after")
        self._commits += 1

    def _check(self, moment: str) -> None:
        # The test may delete the file at any time. Whoever deletes it first decides.
        with suppress(FileNotFoundError):
            trigger = self._path.read_text(encoding="ascii")
            if trigger != self._trigger:
                self._trigger = trigger
                self._commits = 0
            nth, when, _ = trigger.split()
            if when == moment and self._commits + 1 >= int(nth):
                self._path.unlink()
                os.kill(os.getpid(), signal.SIGKILL)
