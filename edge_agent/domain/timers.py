"""A queue of per-run timers. Timers cannot be cancelled, so handlers must ignore stale ones."""

import heapq
from enum import StrEnum

from edge_agent.domain.events import RunKey


class TimerKind(StrEnum):
    """The action that a timer triggers."""

    SAMPLE = "sample"
    CHECKPOINT = "checkpoint"
    LAUNCH = "launch"
    STOP = "stop"


class TimerQueue:
    """Timers ordered by their due time on the boot clock."""

    def __init__(self) -> None:
        self._heap: list[tuple[int, TimerKind, RunKey]] = []

    @property
    def next_ns(self) -> int | None:
        """The earliest due time, or None if the queue is empty."""
        return self._heap[0][0] if self._heap else None

    def add(self, at_ns: int, kind: TimerKind, key: RunKey) -> None:
        """Add a timer."""
        assert at_ns > 0, f"the {kind} timer of {key} is due before the boot"
        heapq.heappush(self._heap, (at_ns, kind, key))

    def pop_due(self, now_ns: int) -> list[tuple[TimerKind, RunKey]]:
        """Remove and return the timers that are due, without duplicates."""
        due: dict[tuple[TimerKind, RunKey], None] = {}
        while self._heap and self._heap[0][0] <= now_ns:
            _, kind, key = heapq.heappop(self._heap)
            due[kind, key] = None
        return list(due)
