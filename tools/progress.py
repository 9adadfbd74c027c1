"""Show how far a suite is: in a line that a terminal redraws, or in regular lines of a log."""

import os
import shutil
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tools.results import percent_done

TERMINAL_INTERVAL_S = 1.0
LOG_INTERVAL_S = 30.0
_ERASE_LINE = "\r\x1b[K"


class SuiteProgress:
    """The status line of a suite with `total` checks. Any thread may call its methods."""

    def __init__(self, total: int) -> None:
        self._total = total
        self._finished = 0
        self._running: dict[str, Path] = {}
        self._is_terminal = sys.stdout.isatty() and os.environ.get("TERM") != "dumb"
        self._started = time.perf_counter()
        self._printed = self._started
        self._lock = threading.Lock()

    @contextmanager
    def running(self, name: str, results: Path) -> Iterator[None]:
        """List a check as running. If it has tests, it records them in `results`."""
        with self._lock:
            self._running[name] = results
        try:
            yield
        finally:
            with self._lock:
                del self._running[name]

    def add_check(self) -> None:
        """Count a check that was not planned."""
        with self._lock:
            self._total += 1

    @contextmanager
    def reporting(self) -> Iterator[str]:
        """Hide the status while a check's result is printed. Yield a counter such as `[ 3/40]`."""
        with self._lock:
            self._finished += 1
            if self._is_terminal:
                print(_ERASE_LINE, end="")
            yield self._counter()
            self._printed = time.perf_counter()

    def refresh(self) -> None:
        """Print the status, unless something was printed recently."""
        interval_s = TERMINAL_INTERVAL_S if self._is_terminal else LOG_INTERVAL_S
        with self._lock:
            now = time.perf_counter()
            if now - self._printed < interval_s:
                return
            self._printed = now
            minutes, seconds = divmod(int(now - self._started), 60)
            running = ", ".join(_describe(*each) for each in self._running.items())
            line = f"{self._counter()} {minutes}:{seconds:02} running {running}"
            if self._is_terminal:
                width = shutil.get_terminal_size().columns - 1
                print(_ERASE_LINE + line[:width], end="", flush=True)
            else:
                print(line, flush=True)

    def _counter(self) -> str:
        return f"[{self._finished:2}/{self._total}]"


def _describe(name: str, results: Path) -> str:
    percent = percent_done(results)
    return name if percent is None else f"{name} {percent}%"
