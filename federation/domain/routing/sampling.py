"""Weighted sampling without replacement, reproducible from a seed.

The generator is SplitMix64 (Steele, Lea, Flood 2014). It is easy to implement in any language, so a
decision can be verified from its weights and seed.
"""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate

SEED_BITS = 63
_MASK = (1 << 64) - 1
_GOLDEN = 0x9E3779B97F4A7C15


def uniform(seed: int, number: int) -> float:
    """Return the value at position `number` in a seed's sequence, uniform in [0, 1)."""
    assert seed >= 0 <= number, "seed and position cannot be negative"
    z = (seed + (number + 1) * _GOLDEN) & _MASK
    z = ((z ^ (z >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    z = ((z ^ (z >> 27)) * 0x94D049BB133111EB) & _MASK
    return ((z ^ (z >> 31)) >> 11) * 2.0**-53


def sample(weights: Sequence[float], seed: int, count: int) -> list[int]:
    """Return up to `count` different indices. An index with weight 0 is never returned."""
    return sample_cumulative(list(accumulate(weights)), seed, count)


def sample_cumulative(ends: Sequence[float], seed: int, count: int) -> list[int]:
    """Like `sample`, where `ends[i]` is the sum of the weights up to and including i.

    Each step picks a point in the remaining total and skips the intervals already chosen. This is
    exact and takes logarithmic time.
    """
    count = min(count, len(ends))
    assert count >= 0, "the count cannot be negative"
    remaining = ends[-1] if count else 0.0
    chosen: list[int] = []
    gaps: list[tuple[float, float]] = []
    while len(chosen) < count and remaining > 0.0:
        point = uniform(seed, len(chosen)) * remaining
        for start, width in gaps:
            if point >= start:
                point += width
        index = bisect_right(ends, point)
        if index == len(ends) or index in chosen:
            index = _first_unchosen(ends, chosen)  # Rounding error at the edge of an interval.
            if index < 0:
                break
        chosen.append(index)
        if len(chosen) < count:
            start = ends[index - 1] if index else 0.0
            assert ends[index] > start, "an index with weight 0 was chosen"
            remaining -= ends[index] - start
            gaps.append((start, ends[index] - start))
            gaps.sort()
    return chosen


def _first_unchosen(ends: Sequence[float], chosen: Sequence[int]) -> int:
    """Return the first unchosen index with a positive weight, or -1."""
    before = 0.0
    for index, end in enumerate(ends):
        if end > before and index not in chosen:
            return index
        before = float(end)
    return -1
