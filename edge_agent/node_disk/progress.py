"""Limit how often the progress of staging is reported, because each report costs two commits."""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar

from intertie.base.clock import SystemClock
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.model.run_conditions import ProgressStep, StagingProgress

MIN_INTERVAL_S, MAX_INTERVAL_S = 1.0, 30.0
_GROWTH = 1.2
_MIN_RATE_S = 5.0
"""A rate over less time says little."""

ProgressSink = Callable[[StagingProgress], None]


class ProgressReporter:
    """A context that yields a `ProgressSink`, and sends the latest progress periodically.

    The interval grows, so a short staging sends nothing and a long one sends two reports a minute.
    """

    def __init__(self, send: ProgressSink) -> None:
        self._send = send
        self._latest: StagingProgress | None = None
        self._sent: StagingProgress | None = None

    def __enter__(self) -> ProgressSink:
        self._report(MIN_INTERVAL_S)
        return self._update

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()

    def latest(self) -> StagingProgress | None:
        """Return the newest progress, even if it has not been sent."""
        return self._latest

    def _update(self, progress: StagingProgress) -> None:
        self._latest = progress

    def _report(self, interval_s: float) -> None:
        if (progress := self._latest) is not None and progress != self._sent:
            self._sent = progress
            self._send(progress)
        following_s = min(interval_s * _GROWTH, MAX_INTERVAL_S)
        self._timer = asyncio.get_running_loop().call_later(interval_s, self._report, following_s)


class TransferWatch:
    """Follows the blob transfers of one run.

    `report` shows its user why they cannot go on, and `progress` how far they have come.
    """

    def __init__(
        self, report: Callable[[str], None], progress: ProgressSink = lambda _: None
    ) -> None:
        self.report = report
        self.progress = progress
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


def report_fetching(done_bytes: int) -> None:
    """Show how much of a file for the current run its region has fetched."""
    if (watch := current_watch.get()) is not None:
        watch.progress(StagingProgress(ProgressStep.FETCHING, done_bytes=done_bytes))


def report_uploading(progress: StagingProgress) -> None:
    """Show how much of the current run's snapshot is uploaded."""
    if (watch := current_watch.get()) is not None:
        watch.progress(changed(progress, step=ProgressStep.UPLOADING))


def report_blocked(reason: str) -> None:
    """Show the user of the current run why its transfer cannot go on."""
    if (watch := current_watch.get()) is not None:
        watch.report(reason)


class TransferMeter:
    """Measures the rate of one transfer for a field of the spec."""

    def __init__(self, field: str, clock: Clock | None = None) -> None:
        self._field = field
        self._clock = clock or SystemClock()
        self._first: tuple[int, int] | None = None
        self._last: StagingProgress | None = None

    def __call__(self, done: int, total: int) -> StagingProgress:
        """Return the progress for a number of bytes. `total` is 0 if unknown.

        The result changes only with `done`, because any change renews the time limit of staging.
        """
        if self._last is None or self._last.done_bytes != done:
            rate = self._rate(done)
            self._last = StagingProgress(ProgressStep.DOWNLOADING, self._field, done, total, rate)
        return self._last

    def _rate(self, done: int) -> int:
        # The first report may count bytes that an earlier attempt left, so the rate starts there.
        now_ns = self._clock.now().boot_ns
        self._first = self._first or (now_ns, done)
        first_ns, first_done = self._first
        elapsed_s = (now_ns - first_ns) / 1e9
        return int((done - first_done) / elapsed_s) if elapsed_s >= _MIN_RATE_S else 0
