"""Deterministic event loop in virtual time.

Callbacks that are due at the same time run in the order in which they were scheduled.
"""

from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

MS = 1_000_000
"""Nanoseconds per millisecond."""

Callback = Callable[..., Any]


class Loop:
    """Runs callbacks in time order. `now_ns` is the true time, which the cores cannot read."""

    def __init__(self) -> None:
        self.now_ns = 0
        self.is_stopped = False
        self._queue: list[tuple[int, int, Callback, tuple[object, ...]]] = []
        self._ready: deque[tuple[Callback, tuple[object, ...]]] = deque()
        self._count = 0

    @property
    def now_ms(self) -> int:
        """True time since the start of the simulation."""
        return self.now_ns // MS

    def at(self, at_ns: int, callback: Callback, *arguments: object) -> None:
        """Schedule a callback at an absolute time. If that time has passed, run it soon."""
        if at_ns <= self.now_ns:
            self._ready.append((callback, arguments))
        else:
            self._count += 1
            heappush(self._queue, (at_ns, self._count, callback, arguments))

    def after(self, ms: float, callback: Callback, *arguments: object) -> None:
        """Schedule a callback after a delay."""
        assert ms >= 0, "the delay must not be negative"
        self.at(self.now_ns + int(ms * MS), callback, *arguments)

    def soon(self, callback: Callback, *arguments: object) -> None:
        """Schedule a callback at the current time, after those already scheduled."""
        self._ready.append((callback, arguments))

    def run_until(self, until_ns: int) -> None:
        """Advance the time to `until_ns`, or until `is_stopped` is set."""
        queue, ready = self._queue, self._ready
        while not self.is_stopped:
            if ready:
                callback, arguments = ready.popleft()
            elif queue and queue[0][0] <= until_ns:
                now_ns, _, callback, arguments = heappop(queue)
                self.now_ns = now_ns
                # Run callbacks that were scheduled earlier before those scheduled during this step.
                while queue and queue[0][0] == now_ns:
                    ready.append(heappop(queue)[2:])
            else:
                self.now_ns = max(self.now_ns, until_ns)
                return
            callback(*arguments)
