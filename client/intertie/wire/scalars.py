"""Convert between milliseconds and protobuf's Duration and Timestamp.

Durations are never rounded: negative, out-of-range and sub-millisecond values raise FieldError.
Timestamps are truncated to milliseconds.
"""

from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

from intertie.base.interfaces import NS_PER_MS, NS_PER_S

MAX_SECONDS = 315_576_000_000
"""The maximum of google.protobuf.Duration: 10,000 years."""

_MIN_INSTANT_S, _MAX_INSTANT_S = -62_135_596_800, 253_402_300_799


class FieldError(Exception):
    """A field cannot be converted. `path` grows as the error propagates to outer messages."""

    def __init__(self, text: str, path: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.path = path

    def under(self, name: str) -> "FieldError":
        """Return this error with `name` prepended to its path."""
        joined = name if not self.path else f"{name}{'' if self.path[0] == '[' else '.'}{self.path}"
        return type(self)(self.text, joined)


class UnknownStateError(FieldError):
    """A state or an outcome has a value of a newer version."""


def ms_of_duration(duration: Duration) -> int:
    """Convert a non-negative duration to milliseconds."""
    seconds, nanos = duration.seconds, duration.nanos
    if seconds < 0 or nanos < 0:
        raise FieldError("a duration must not be negative")
    if seconds > MAX_SECONDS or nanos >= NS_PER_S:
        raise FieldError(f"{seconds} s and {nanos} ns is out of range for a duration")
    if nanos % NS_PER_MS:
        raise FieldError(f"{nanos} ns: durations must be whole milliseconds")
    return seconds * 1000 + nanos // NS_PER_MS


def fill_duration(ms: int, duration: Duration) -> None:
    """Write milliseconds into a duration."""
    seconds, rest = divmod(ms, 1000)
    if not 0 <= seconds <= MAX_SECONDS:
        raise FieldError(f"{ms} ms is out of range for a duration")
    duration.seconds = seconds
    duration.nanos = rest * NS_PER_MS


def ms_of_timestamp(timestamp: Timestamp) -> int:
    """Convert a timestamp to whole milliseconds since the Unix epoch."""
    seconds, nanos = timestamp.seconds, timestamp.nanos
    if not (_MIN_INSTANT_S <= seconds <= _MAX_INSTANT_S and 0 <= nanos < NS_PER_S):
        raise FieldError(f"{seconds} s and {nanos} ns is out of range for a timestamp")
    return seconds * 1000 + nanos // NS_PER_MS


def fill_timestamp(ms: int, timestamp: Timestamp) -> None:
    """Write milliseconds since the Unix epoch into a timestamp."""
    seconds, rest = divmod(ms, 1000)
    if not _MIN_INSTANT_S <= seconds <= _MAX_INSTANT_S:
        raise FieldError(f"{ms} ms is out of range for a timestamp")
    timestamp.seconds = seconds
    timestamp.nanos = rest * NS_PER_MS
