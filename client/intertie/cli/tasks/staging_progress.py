"""Show the staging of runs on stderr: a bar on a terminal, and a line now and then elsewhere.

The bar is a status line of `printing` and not a live display of Rich, because the logs of other
tasks can arrive at any time.
"""

import shutil
from typing import Self

from intertie.base.clock import SystemClock
from intertie.base.interfaces import NS_PER_S, Clock
from intertie.base.values import changed
from intertie.cli.printing import print_notice, print_status, should_show_progress
from intertie.formats.run_status import format_amount, format_status
from intertie.model.run_conditions import StagingProgress

LINE_INTERVAL_S = 15
_MIN_CELLS = 10
_MAX_CELLS = 30


class StagingDisplay:
    """A context that prints each step of staging. The bar follows the run that began first.

    If `brief`, a terminal gets only a status line, and a file only the steps that take long.
    """

    def __init__(self, clock: Clock | None = None, *, brief: bool = False) -> None:
        self._brief = brief
        self._clock = clock or SystemClock()
        self._printed: dict[str, tuple[StagingProgress | None, int]] = {}
        self._bars: dict[str, str] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        print_status("")

    def update(self, key: str, name: str, progress: StagingProgress | None) -> None:
        """Show the progress of the run with the unique `key`. None means that it is not staging."""
        if progress is None:
            self._printed.pop(key, None)
            self._bars.pop(key, None)
        else:
            self._show(key, name, progress)
        print_status(next(filter(None, self._bars.values()), ""))

    def _show(self, key: str, name: str, progress: StagingProgress) -> None:
        now_ns = self._clock.now().boot_ns
        if self._brief and should_show_progress():
            self._bars[key] = f"{name}: {format_status((), progress)}"
            return
        last, due_ns = self._printed.setdefault(key, (None, now_ns + LINE_INTERVAL_S * NS_PER_S))
        is_due = not self._brief and (last is None or _step(last) != _step(progress))
        if should_show_progress():
            self._bars[key] = _bar(name, progress)
            progress = _step(progress)
        else:
            is_due |= now_ns >= due_ns and progress != last
        if is_due:
            print_notice(f"{name}: {format_status((), progress)}")
            self._printed[key] = (progress, now_ns + LINE_INTERVAL_S * NS_PER_S)


def _step(progress: StagingProgress) -> StagingProgress:
    return changed(progress, done_bytes=0, total_bytes=0, bytes_per_s=0)


def _bar(name: str, progress: StagingProgress) -> str:
    amount = format_amount(progress)
    if not progress.total_bytes:
        return amount and f"{name}: {amount}"
    amount = amount.ljust(52)  # The usual maximum, so that the bar keeps its width.
    free = shutil.get_terminal_size().columns - len(f"{name}: [] {amount}")
    cells = min(max(_MIN_CELLS, free), _MAX_CELLS)
    filled = "#" * (cells * progress.done_bytes // progress.total_bytes)
    return f"{name}: [{filled.ljust(cells, '-')}] {amount}".rstrip()
