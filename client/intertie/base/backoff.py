"""The retry policy of sessions, streams and transfers: exponential backoff with jitter.

Tenacity retries single calls. These loops also start over whenever they make progress.
"""

import asyncio
import random

from intertie.base.interfaces import NS_PER_S, Clock

_MAX_DOUBLINGS = 32


class Backoff:
    """The delays of one retry loop. `retries` counts them since the last progress.

    Each delay is 50% to 100% of its limit, so that clients do not all return at once.

    Args:
        first_s: The limit of the first delay. It doubles with each retry.
        max_s: The highest limit.
        rng: The source of jitter. Defaults to that of the system.
    """

    def __init__(
        self, first_s: float = 0.2, max_s: float = 5.0, rng: random.Random | None = None
    ) -> None:
        self._first_s = first_s
        self._max_s = max_s
        self._rng = rng or random.SystemRandom()
        self._failing_since_ns: int | None = None
        self._position = 0
        self.retries = 0

    def reset(self) -> None:
        """Record progress. The next failure counts as the first."""
        self._failing_since_ns = None
        self.retries = 0

    def stalled_s(self, clock: Clock, position: int = 0) -> float:
        """Record a failure, and return the time since the first one after the last progress.

        A `position`, such as a byte offset, counts as progress if it is the highest so far.
        """
        if position > self._position:
            self._position = position
            self.reset()
        now_ns = clock.now().boot_ns
        if self._failing_since_ns is None:
            self._failing_since_ns = now_ns
        return (now_ns - self._failing_since_ns) / NS_PER_S

    def next_delay_s(self) -> float:
        """Count a retry, and return how long to wait before it."""
        limit_s = min(self._first_s * 2 ** min(self.retries, _MAX_DOUBLINGS), self._max_s)
        self.retries += 1
        return self._rng.uniform(limit_s / 2, limit_s)

    async def wait(self) -> None:
        """Sleep for the next delay."""
        await asyncio.sleep(self.next_delay_s())
