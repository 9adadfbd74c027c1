"""Deterministic event loop in virtual time.

Callbacks that are due at the same time run in the order in which they were scheduled.
"""

from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

MS = 1_000_000
"""Nanoseconds per millisecond."""

Act = Callable[..., Any]


class Loop:
    """Runs callbacks in time order. `now_ns` is the true time, which the cores cannot read."""

    def __init__(self) -> None:
        self.now_ns = 0
        self.is_over = False
        self._queue: list[tuple[int, int, Act, tuple[object, ...]]] = []
        self._at_once: deque[tuple[Act, tuple[object, ...]]] = deque()
        self._count = 0

    @property
    def now_ms(self) -> int:
        """True time since the start of the simulation."""
        return self.now_ns // MS

    def at(self, at_ns: int, act: Act, *arguments: object) -> None:
        """Schedule a callback at an absolute time. If that time has passed, run it soon."""
        if at_ns <= self.now_ns:
            self._at_once.append((act, arguments))
        else:
            self._count += 1
            heappush(self._queue, (at_ns, self._count, act, arguments))

    def after(self, ms: float, act: Act, *arguments: object) -> None:
        """Schedule a callback after a delay."""
        assert ms >= 0, "the delay must not be negative"
        self.at(self.now_ns + int(ms * MS), act, *arguments)

    def soon(self, act: Act, *arguments: object) -> None:
        """Schedule a callback at the current time, after those already scheduled."""
        self._at_once.append((act, arguments))

    def run_until(self, until_ns: int) -> None:
        """Advance the time to `until_ns`, or until `is_stopped` is set."""
        queue, at_once = self._queue, self._at_once
        while not self.is_over:
            if at_once:
                act, arguments = at_once.popleft()
            elif queue and queue[0][0] <= until_ns:
                now_ns, _, act, arguments = heappop(queue)
                self.now_ns = now_ns
                # Run callbacks that were scheduled earlier before those scheduled during this step.
                while queue and queue[0][0] == now_ns:
                    at_once.append(heappop(queue)[2:])
            else:
                self.now_ns = max(self.now_ns, until_ns)
                return
            act(*arguments)
