"""Shard ownership: the steps to acquire shards and load a core, and the backoff between attempts.

A shard is read only after its epoch was incremented. This makes a takeover safe: the new leader
sees every commit of the previous leader, and the store rejects any later ones.

This module does no I/O. `serverlib.runtime.commit_loop` and the simulator execute the steps.
"""

from collections.abc import Iterator, Mapping, Sequence

from intertie.base.interfaces import FencedError
from intertie.base.values import Value
from serverlib.model.store import ShardHead

MIN_BACKOFF_MS, MAX_BACKOFF_MS = 200, 5_000


class AcquireShards(Value, frozen=True):
    """Step: increment each shard's epoch if it has the expected value (0 matches any epoch)."""

    expected_epochs: Mapping[int, int]


class ReadRows(Value, frozen=True):
    """Step: read all rows that the core needs."""


class ShardOwnership:
    """Tracks the shards that this process owns.

    With `yields_to_leader`, a reload acquires a shard only if its epoch is unchanged. A replica
    therefore never takes a shard back from its successor.
    """

    def __init__(self, shards: Sequence[int], *, yields_to_leader: bool) -> None:
        self.heads: Mapping[int, ShardHead] = {}
        """The head of each shard at the time it was last acquired."""
        self._shards = tuple(shards)
        self._yields_to_leader = yields_to_leader
        self._acquired: dict[int, ShardHead] = {}
        self._retry_ms = 0

    def load_steps(self) -> Iterator[AcquireShards | ReadRows]:
        """Yield the steps that precede loading a core. Call `on_acquired` for each shard."""
        yield AcquireShards({shard: self._expected_epoch(shard) for shard in self._shards})
        self.heads = {shard: self._acquired[shard] for shard in self._shards}
        yield ReadRows()

    def on_acquired(self, head: ShardHead) -> None:
        """Record that a shard was acquired."""
        self._acquired[head.shard] = head

    def _expected_epoch(self, shard: int) -> int:
        return (
            self._acquired[shard].epoch if self._yields_to_leader and shard in self._acquired else 0
        )

    def is_lost(self, exc: Exception) -> bool:
        """Return whether the error means that this process must yield to a new leader."""
        return self._yields_to_leader and isinstance(exc, FencedError)

    def on_committed(self) -> None:
        """Reset the backoff after a successful commit."""
        self._retry_ms = 0

    def next_backoff_ms(self) -> int:
        """Return the delay before the next load: zero at first, then growing exponentially.

        Only a commit resets the delay, because two processes that fence each other can always load.
        """
        pause_ms = self._retry_ms
        self._retry_ms = min(max(pause_ms * 2, MIN_BACKOFF_MS), MAX_BACKOFF_MS)
        return pause_ms
