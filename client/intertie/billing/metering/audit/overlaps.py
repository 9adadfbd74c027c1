"""Detects overlapping allocation intervals.

A rank cannot hold the same resources twice, so its intervals must be disjoint. Most intervals
arrive in order and just extend the last span. Only late ones need a search.
"""

from bisect import bisect_right


class HeldIntervals:
    """Disjoint half-open intervals by key. Adjacent intervals are merged to save memory."""

    def __init__(self) -> None:
        self._last: dict[object, tuple[int, int]] = {}
        self._earlier: dict[object, list[tuple[int, int]]] = {}

    def add(self, key: object, start: int, end: int) -> tuple[int, int] | None:
        """Add an interval. If it overlaps an existing one, return that one and add nothing."""
        assert start < end, f"[{start}, {end}) is empty"
        last = self._last.get(key)
        if last is None:
            self._last[key] = (start, end)
        elif start == last[1]:
            self._last[key] = (last[0], end)
        elif start > last[1]:
            self._earlier.setdefault(key, []).append(last)
            self._last[key] = (start, end)
        else:
            return self._add_late(key, start, end, last)
        return None

    def _add_late(
        self, key: object, start: int, end: int, last: tuple[int, int]
    ) -> tuple[int, int] | None:
        if end > last[0]:
            return last
        earlier = self._earlier.setdefault(key, [])
        assert not earlier or earlier[-1][1] <= last[0], "earlier spans must precede the last span"
        at = bisect_right(earlier, (start, end))
        for other in earlier[max(at - 1, 0) : at + 1]:
            if start < other[1] and other[0] < end:
                return other
        earlier.insert(at, (start, end))
        return None
