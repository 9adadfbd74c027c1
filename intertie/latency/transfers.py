"""How fast files came: the median over the newest transfers that were long enough to tell.

Nothing is sent to find out. A short transfer measures the round trip rather than the width of the
way, so it does not count.
"""

from collections import deque

from intertie.latency.stats import rank
from intertie.model.federation_session import BandwidthReport

LEAST_BYTES = 4 << 20
MOST = 20
"""Transfers that are remembered."""

MS, S = 1_000_000, 1_000_000_000


class Transfers:
    """See the module's text."""

    def __init__(self) -> None:
        self._rates: deque[int] = deque(maxlen=MOST)
        self._at_ns = 0

    def add(self, size: int, took_ns: int, at_ns: int) -> bool:
        """A transfer of `size` bytes ended at `at_ns`; whether it counts."""
        assert took_ns >= 0, "time goes forward"
        if size < LEAST_BYTES:
            return False
        self._rates.append(size * S // max(1, took_ns))
        self._at_ns = at_ns
        return True

    def report(self, now_ns: int) -> BandwidthReport | None:
        """What is known now; None if nothing."""
        if not self._rates:
            return None
        return BandwidthReport(
            bytes_per_s=rank(sorted(self._rates), 50),
            transfers=len(self._rates),
            age_ms=(now_ns - self._at_ns) // MS,
        )
