"""Round-trip statistics. Percentiles use the nearest-rank method, without interpolation."""

from collections.abc import Sequence
from dataclasses import dataclass

MAX_RTT_US = 60_000_000
"""Largest plausible round-trip time: one minute."""


@dataclass(frozen=True, slots=True)
class Stats:
    """Statistics of the recent probes to one beacon.

    Attributes:
        p50_us: Median round-trip time.
        p95_us: 95th percentile of the round-trip time.
        samples: Number of answered probes.
        lost: Number of unanswered probes.
        age_ms: Time since the last answered probe.
        min_us: Shortest round-trip time, or 0 if it is not known.
    """

    p50_us: int
    p95_us: int
    samples: int
    lost: int = 0
    age_ms: int = 0
    min_us: int = 0


def percentile(ordered: Sequence[int], percent: int) -> int:
    """Return the nearest-rank percentile of a sorted sequence."""
    assert ordered, "the sequence must not be empty"
    assert 0 < percent <= 100, "percent must be in (0, 100]"
    return ordered[-(-len(ordered) * percent // 100) - 1]
