"""Sliding window over the probes to one beacon.

Percentiles cover only answered probes. Unanswered probes are counted separately as `lost`.
"""

from collections import deque

from intertie.base.interfaces import NS_PER_MS
from intertie.rules.latency.stats import MAX_RTT_US, Stats, percentile


class Window:
    """Keeps the most recent probes, limited by count and age.

    Args:
        max_probes: Maximum number of probes.
        keep_ms: Maximum age of a probe.
    """

    def __init__(self, max_probes: int, keep_ms: int) -> None:
        assert max_probes > 0, "the window must hold at least one probe"
        self._probes: deque[tuple[int, int | None]] = deque(maxlen=max_probes)
        self._keep_ns = keep_ms * NS_PER_MS

    def add(self, at_ns: int, rtt_us: int | None) -> None:
        """Record a probe that finished at `at_ns`. `rtt_us` is None if it was lost."""
        assert not self._probes or at_ns >= self._probes[-1][0], (
            "probes must be added in time order"
        )
        assert rtt_us is None or 0 <= rtt_us <= MAX_RTT_US, "round-trip time out of range"
        self._probes.append((at_ns, rtt_us))

    def stats(self, now_ns: int) -> Stats | None:
        """Return the current statistics, or None if no recent probe was answered."""
        while self._probes and now_ns - self._probes[0][0] > self._keep_ns:
            self._probes.popleft()
        answered = [(at_ns, rtt) for at_ns, rtt in self._probes if rtt is not None]
        if not answered:
            return None
        ordered = sorted(rtt for _, rtt in answered)
        return Stats(
            p50_us=percentile(ordered, 50),
            p95_us=percentile(ordered, 95),
            samples=len(ordered),
            lost=len(self._probes) - len(ordered),
            age_ms=(now_ns - answered[-1][0]) // NS_PER_MS,
            min_us=ordered[0],
        )
