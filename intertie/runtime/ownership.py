"""How a process comes to its shards and its core, and what a refusal of the store means.

    loading = holding.loading()
    each `AcquireShards`: acquire these shards, tell `on_acquired` of each; each `ReadRows`: read
    the rows; then load

The order is what makes a takeover safe: a shard is read only after its epoch was bumped. What its
last owner wrote is there by then, and what it still tries to write is refused.

Who shares the store (`yields_to_leader`) never takes a shard back from whoever took it: when it has
to begin again, it takes its shards only from itself. Pure; `intertie.runtime.commit_loop` and the
simulator carry it out.
"""

from collections.abc import Iterator, Mapping, Sequence

from intertie.ports import FencedError, ShardHead
from intertie.values import Value

MIN_BACKOFF_MS, MAX_BACKOFF_MS = 200, 5_000


class AcquireShards(Value, frozen=True):
    """Bump the epochs of these shards, each only if it is at this epoch; 0 = at any."""

    expected_epochs: Mapping[int, int]


class ReadRows(Value, frozen=True):
    """Read all rows that the core needs."""


class ShardOwnership:
    """See the module's text."""

    def __init__(self, shards: Sequence[int], *, yields_to_leader: bool) -> None:
        self.heads: Mapping[int, ShardHead] = {}
        """The shards as they were when they were taken last."""
        self._shards = tuple(shards)
        self._gives_way = yields_to_leader
        self._took: dict[int, ShardHead] = {}
        self._retry_ms = 0

    def load_steps(self) -> Iterator[AcquireShards | ReadRows]:
        """What to do, one after the other, until the core can be made."""
        yield AcquireShards({shard: self._held(shard) for shard in self._shards})
        self.heads = {shard: self._took[shard] for shard in self._shards}
        yield ReadRows()

    def on_acquired(self, head: ShardHead) -> None:
        """A shard is ours."""
        self._took[head.shard] = head

    def _held(self, shard: int) -> int:
        return self._took[shard].epoch if self._gives_way and shard in self._took else 0

    def is_lost(self, fault: Exception) -> bool:
        """Whether the store said that the shards are somebody else's, and we leave them to them."""
        return self._gives_way and isinstance(fault, FencedError)

    def on_committed(self) -> None:
        """A commit has passed."""
        self._retry_ms = 0

    def next_backoff_ms(self) -> int:
        """How long to wait before the next try to load: none at first, then longer and longer.

        Only a commit ends that: two owners that fence each other can always load.
        """
        pause_ms = self._retry_ms
        self._retry_ms = min(max(pause_ms * 2, MIN_BACKOFF_MS), MAX_BACKOFF_MS)
        return pause_ms
