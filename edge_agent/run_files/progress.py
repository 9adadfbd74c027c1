"""Limit how often the progress of staging is reported, because each report costs two commits."""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar

from intertie.base.clock import SystemClock
from intertie.base.interfaces import Clock
from intertie.model.units import format_millis, format_size

MIN_INTERVAL_S, MAX_INTERVAL_S = 1.0, 30.0
_GROWTH = 1.2
_MIN_RATE_S = 5.0
"""A rate over less time says little."""


class ProgressReporter:
    """A context that yields a function for progress texts, and sends the latest one periodically.

    The interval grows, so a short staging sends nothing and a long one sends two reports a minute.
    """

    def __init__(self, send: Callable[[str], None]) -> None:
        self._send = send
        self._latest = self._sent = ""

    def __enter__(self) -> Callable[[str], None]:
        self._report(MIN_INTERVAL_S)
        return self._update

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()

    def latest(self) -> str:
        """Return the newest text, even if it has not been sent."""
        return self._latest

    def _update(self, text: str) -> None:
        self._latest = text

    def _report(self, interval_s: float) -> None:
        if (text := self._latest) != self._sent:
            self._sent = text
            self._send(text)
        following_s = min(interval_s * _GROWTH, MAX_INTERVAL_S)
        self._timer = asyncio.get_running_loop().call_later(interval_s, self._report, following_s)


class TransferWatch:
    """Follows the blob transfers of one run. `report` shows its user why they cannot go on."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self.report = report
        self._has_received = False

    def on_received(self) -> None:
        """Note that data has arrived."""
        self._has_received = True

    def take_progress(self) -> bool:
        """Return whether data has arrived since the last call."""
        has_received = self._has_received
        self._has_received = False
        return has_received


current_watch: ContextVar[TransferWatch | None] = ContextVar("intertie_watch", default=None)
"""That of the run which the current task works for."""


def report_received() -> None:
    """Note that data for the current run has arrived, at the node or at its region."""
    if (watch := current_watch.get()) is not None:
        watch.on_received()


def report_blocked(reason: str) -> None:
    """Show the user of the current run why its transfer cannot go on."""
    if (watch := current_watch.get()) is not None:
        watch.report(reason)


class TransferText:
    """Describes one download, as in `data[0]: 1.2GiB of 4.0GiB (30%), 40.0MiB/s, 1m11s left`."""

    def __init__(self, field: str, clock: Clock | None = None) -> None:
        self._field = field
        self._clock = clock or SystemClock()
        self._first: tuple[int, int] | None = None
        self._last: tuple[int, str] | None = None

    def __call__(self, done: int, total: int) -> str:
        """Return the text for a number of bytes. `total` is 0 if unknown.

        The text changes only with `done`, because a new text counts as progress.
        """
        if self._last is None or self._last[0] != done:
            self._last = (done, self._describe(done, total))
        return self._last[1]

    def _describe(self, done: int, total: int) -> str:
        text = f"{self._field}: {format_size(done)}"
        if total:
            text += f" of {format_size(total)} ({min(100, done * 100 // total)}%)"
        # The first report may count bytes that an earlier attempt left, so the rate starts there.
        now_ns = self._clock.now().boot_ns
        self._first = self._first or (now_ns, done)
        first_ns, first_done = self._first
        elapsed_s = (now_ns - first_ns) / 1e9
        rate = int((done - first_done) / elapsed_s) if elapsed_s >= _MIN_RATE_S else 0
        if rate > 0:
            text += f", {format_size(rate)}/s"
            if total > done:
                text += f", {format_millis(max(1, (total - done) // rate) * 1000)} left"
        return text
