"""Show the bytes, rate and remaining time of an upload or download on stderr."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from intertie.base.clock import SystemClock
from intertie.base.interfaces import Clock
from intertie.cli.printing import print_notice, should_show_progress
from intertie.formats.text import format_coarse_duration
from intertie.model.units import format_size
from intertie.sdk.calls.upload import OnProgress
from intertie.sdk.calls.upload import Progress as Transferred

LINE_INTERVAL_S = 30
"""Without a terminal, a transfer prints one line this often. A shorter one prints nothing."""


@contextmanager
def transfer_progress(verb: str) -> Iterator[OnProgress]:
    """Yield a callback that draws a bar on a terminal, and prints a line now and then elsewhere."""
    if not should_show_progress():
        yield ProgressLines(verb, SystemClock())
        return
    with ExitStack() as stack:
        draw: OnProgress | None = None

        def on_progress(now: Transferred) -> None:
            nonlocal draw
            if draw is None and now.done < now.total:
                draw = stack.enter_context(_bar(verb))
            if draw is not None:
                draw(now)

        yield on_progress


@contextmanager
def _bar(verb: str) -> Iterator[OnProgress]:
    # These are slow to import, and most commands transfer nothing that takes time.
    from rich import progress
    from rich.console import Console

    columns = (
        progress.TextColumn(verb),
        progress.BarColumn(),
        progress.DownloadColumn(binary_units=True),
        progress.TransferSpeedColumn(),
        progress.TimeRemainingColumn(),
    )
    with progress.Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        row = bar.add_task("")
        yield lambda now: bar.update(row, completed=now.done, total=now.total)


class ProgressLines:
    """A progress callback for logs of scripts and CI jobs."""

    def __init__(self, verb: str, clock: Clock) -> None:
        self._verb = verb
        self._clock = clock
        self._last_ns = clock.now().boot_ns
        self._last_done = 0

    def __call__(self, progress: Transferred) -> None:
        """Print a line if the interval has passed."""
        now_ns = self._clock.now().boot_ns
        elapsed_s = (now_ns - self._last_ns) / 1e9
        if elapsed_s < LINE_INTERVAL_S or progress.done <= self._last_done:
            return
        rate = (progress.done - self._last_done) / elapsed_s
        left = format_coarse_duration(int(1000 * (progress.total - progress.done) / rate))
        print_notice(
            f"{self._verb}: {format_size(progress.done)} of {format_size(progress.total)}, "
            f"{format_size(int(rate))}/s, {left} left"
        )
        self._last_ns = now_ns
        self._last_done = progress.done
