"""Decide when a warm worker gets another batch before it has answered the earlier ones.

Without pipelining, a worker is idle for one round trip after each batch. Only calls that have
been fast are pipelined. If one turns out to be slow, the batches behind it are revoked, so that
other workers can run them.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from intertie.functions.calls import PIPELINE_DEPTH, QueuedCall


@dataclass(frozen=True, slots=True)
class SentBatch:
    """A batch on its way. `calls_ahead` were still unanswered when it was sent."""

    calls: int
    calls_ahead: int
    size_bytes: int
    sent_at: float


class BatchPipeline:
    """The unanswered batches of one worker. Times are seconds on a monotonic clock.

    Attributes:
        target_s: How long the answer to a batch should take.
        is_revoking: Whether a REVOKE is unanswered. No batch may be sent meanwhile.
    """

    def __init__(self) -> None:
        self.target_s = 0.0
        self.is_revoking = False
        self._batches = deque[SentBatch]()
        self._calls = 0

    @property
    def size_bytes(self) -> int:
        """The size of the arguments in all batches."""
        return sum(batch.size_bytes for batch in self._batches)

    def is_open(self, now: float) -> bool:
        """Return whether another batch may be sent."""
        is_full = len(self._batches) >= PIPELINE_DEPTH
        return not (is_full or self.is_revoking or self._is_late(now))

    def add(self, calls: Sequence[QueuedCall], now: float) -> None:
        """Record that a batch was sent."""
        size_bytes = sum(len(call.data) for call in calls)
        self._batches.append(SentBatch(len(calls), self._calls, size_bytes, now))
        self._calls += len(calls)

    def pop_answered(self, unanswered: int) -> SentBatch | None:
        """Remove and return the oldest batch, unless one of the `unanswered` calls is in it."""
        if not self._batches or unanswered > self._calls - self._batches[0].calls:
            return None
        self._calls -= self._batches[0].calls
        return self._batches.popleft()

    def start_revoking(self, now: float) -> bool:
        """Return whether to send REVOKE, because batches wait behind a slow one."""
        if self.is_revoking or len(self._batches) <= 1 or not self._is_late(now):
            return False
        self.is_revoking = True
        return True

    def finish_revoking(self, batches: int, unanswered: int) -> int:
        """Remove the newest batches, and return the number of their calls.

        Raises:
            ValueError: The worker, which is not trusted, cannot have dropped these batches.
        """
        if not self.is_revoking or batches > len(self._batches):
            raise ValueError("it dropped batches that were not revoked")
        calls = sum(self._batches.pop().calls for _ in range(batches))
        if calls > unanswered:
            raise ValueError("it dropped a batch that had started")
        self._calls -= calls
        self.is_revoking = False
        return calls

    def _is_late(self, now: float) -> bool:
        # Batches are sized to meet the target, so many exceed it slightly.
        return bool(self._batches) and now - self._batches[0].sent_at > 2 * self.target_s
