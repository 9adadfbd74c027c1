"""Decide whether a workspace is in use (docs/tasks/workspaces.md, "Idle timeout")."""

import re
from collections import deque

from intertie.model.debug import RankStats, SessionKind, UseKind

MAX_WARNING_MS = 600_000
_MIN_CPU_MILLIS = 100
"""JupyterLab, TensorBoard and the servers of editors stay below this while they only poll."""
_MIN_JOB_CPU_MILLIS = 5
"""A job that calls an API each second uses about this much, and `tail -f` much less."""
_MIN_JOB_CPU_MS = 50
"""The kernel counts in steps of 10 ms, so less may be rounding."""
_MIN_DEVICE_PERCENT = 5
_MIN_DISK_BYTES = 1 << 20
_MIN_COPY_BYTES = 16 << 10
"""A message of this size to the client is part of a copy, and not a refresh of a terminal."""
_MIN_ACTION_BYTES = 400
"""Running a notebook's cell sends more than this. An untouched code-server sends less than 200."""
_MAX_REMEMBERED = 10_000
_REQUEST = re.compile(rb"[A-Z]{3,7} (/[^ ?]{0,200})")
_MAX_HEAD_BYTES = 16 << 10
_CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d{1,9})\r\n", re.IGNORECASE)
_NAVIGATION = re.compile(rb"\r\nsec-fetch-mode: navigate\r\n", re.IGNORECASE)
_INTERVAL_MS = 5_000
_MINUTE = 60_000 // _INTERVAL_MS
_HISTORY = 5 * _MINUTE
_ASSUMED_POLLING = 5
"""Messages in an interval, until a session has a history of its own."""

SeenMessages = set[tuple[bytes, int]]
"""The URL path, if any, and the size of the messages that a run has received."""


class _MessageRate:
    """Counts messages in intervals of 5 seconds, for 5 minutes."""

    def __init__(self, assumed: int, now_ms: int) -> None:
        self._counts = deque([assumed] * _HISTORY, maxlen=_HISTORY)
        self._interval = now_ms // _INTERVAL_MS

    def add(self, now_ms: int) -> int:
        """Count a message. Return the lowest count of the last 3 intervals, to ignore bursts."""
        interval = now_ms // _INTERVAL_MS
        self._counts.extend([0] * min(_HISTORY, interval - self._interval))
        self._interval = interval
        self._counts[-1] += 1
        return min(self._counts[-age] for age in (1, 2, 3))

    def baseline(self) -> float:
        """Return the average count of the quietest minute."""
        counts = list(self._counts)
        return min(sum(counts[at : at + _MINUTE]) for at in range(0, _HISTORY, _MINUTE)) / _MINUTE


class InputDetector:
    """Tells a user's input from the timers of a client, in one session.

    Timers repeat their messages at a steady rate, so input is a rise of the rate or a new message.
    Only the rate is visible through SSH. A browser changes connections, so sessions share `seen`.
    """

    def __init__(self, kind: SessionKind, seen: SeenMessages, now_ms: int) -> None:
        self._kind = kind
        self._seen = seen
        self._received = _MessageRate(_ASSUMED_POLLING, now_ms)
        self._copied = _MessageRate(0, now_ms)
        self._body_bytes = 0
        """What remains of the body of an HTTP request."""

    def on_input(self, data: bytes, now_ms: int) -> UseKind | None:
        """Return the use that the next data from the client shows, if any."""
        if not data:
            return None
        if self._kind not in (SessionKind.PORT, SessionKind.SSH):
            return UseKind.SESSION  # This includes links, whose data comes from a running task.
        # In an interval, code-server sends 7 to 12 messages by itself, and 3 more for each key.
        has_risen = self._received.add(now_ms) > 2 * self._received.baseline() + 3
        is_new = self._kind is SessionKind.PORT and self._is_new(data)
        return UseKind.CONNECTION if has_risen or is_new else None

    def on_output(self, data: bytes, now_ms: int) -> UseKind | None:
        """Return SESSION if data to the client is part of a lasting copy."""
        is_large = self._kind is not SessionKind.PORT and len(data) >= _MIN_COPY_BYTES
        return UseKind.SESSION if is_large and self._copied.add(now_ms) else None

    def _is_new(self, data: bytes) -> bool:
        skipped = min(self._body_bytes, len(data))
        self._body_bytes -= skipped
        data = data[skipped:]
        message = (b"", len(data))
        if request := _REQUEST.match(data):
            head = data[:_MAX_HEAD_BYTES].partition(b"\r\n\r\n")[0] + b"\r\n\r\n"
            length = _CONTENT_LENGTH.search(head)
            if length is None:
                return _NAVIGATION.search(head) is not None
            self._body_bytes = max(0, len(head) + int(length[1]) - len(data))
            message = (request[1], int(length[1]))
        elif len(data) < _MIN_ACTION_BYTES:
            return False
        if len(self._seen) >= _MAX_REMEMBERED:
            self._seen.clear()
        is_new = message not in self._seen
        self._seen.add(message)
        return is_new


def load_of(before: RankStats, after: RankStats, *, shares_device: bool) -> UseKind | None:
    """Return how a run has computed or downloaded something between two samples, if it has.

    The utilization of a shared device may be a neighbor's, so only the run's CPU counts then.
    """
    percent = max((device.utilization_percent or 0 for device in after.devices), default=0)
    if percent >= _MIN_DEVICE_PERCENT and not shares_device:
        return UseKind.DEVICE
    if (after.cpu_millis or 0) >= min(_MIN_CPU_MILLIS, after.cpu_limit_millis / 2):
        return UseKind.CPU
    if abs((after.disk_bytes or 0) - (before.disk_bytes or 0)) >= _MIN_DISK_BYTES:
        return UseKind.FILES
    return None


def shows_use(kind: UseKind, change: int, elapsed_ms: int) -> bool:
    """Return whether the change of a number from `read_signs` counts as use."""
    if kind is UseKind.CPU:
        return change >= max(_MIN_JOB_CPU_MS, elapsed_ms * _MIN_JOB_CPU_MILLIS / 1000)
    return change != 0


def warning_ms(timeout_ms: int) -> int:
    """Return how long before the stop the user is warned."""
    return min(MAX_WARNING_MS, timeout_ms // 2)
