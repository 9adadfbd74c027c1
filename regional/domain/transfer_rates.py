"""Estimates bandwidth passively, as the median rate of recent transfers.

Short transfers are ignored because their duration depends on latency more than on bandwidth.
"""

from collections import deque

from intertie.base.interfaces import NS_PER_MS, NS_PER_S
from intertie.rules.latency.stats import percentile
from serverlib.model.federation_session import BandwidthReport

MIN_BYTES = 4 << 20
MAX_TRANSFERS = 20
"""Number of transfers to keep."""


class TransferRates:
    """The rates of the most recent large transfers."""

    def __init__(self) -> None:
        self._rates: deque[int] = deque(maxlen=MAX_TRANSFERS)
        self._at_ns = 0

    def add(self, size: int, duration_ns: int, at_ns: int) -> bool:
        """Record a transfer of `size` bytes that ended at `at_ns`. Return False if too small."""
        assert duration_ns >= 0, "negative duration"
        if size < MIN_BYTES:
            return False
        self._rates.append(size * NS_PER_S // max(1, duration_ns))
        self._at_ns = at_ns
        return True

    def report(self, now_ns: int) -> BandwidthReport | None:
        """Return the current estimate, or None if no transfer was recorded."""
        if not self._rates:
            return None
        return BandwidthReport(
            bytes_per_s=percentile(sorted(self._rates), 50),
            transfers=len(self._rates),
            age_ms=(now_ns - self._at_ns) // NS_PER_MS,
        )
