"""How a process comes to its shards and its core, and what a refusal of the store means.

    loading = holding.loading()
    each `Take`: acquire these shards, tell `took` of each; each `Read`: read the rows; then load

The order is what makes a takeover safe: a shard is read only after its epoch was bumped. What its
last owner wrote is there by then, and what it still tries to write is refused.

Who shares the store (`gives_way`) never takes a shard back from whoever took it: when it has to
begin again, it takes its shards only from itself. Pure; `intertie.store.pump` and the simulator
carry it out.
"""

from collections.abc import Iterator, Mapping, Sequence

from intertie.ports import FencedError, ShardHead
from intertie.values import Value

RETRY_FIRST_MS, RETRY_MOST_MS = 200, 5_000


class Take(Value, frozen=True):
    """Bump the epochs of these shards, each only if it is at this epoch; 0 = at any."""

    held: Mapping[int, int]


class Read(Value, frozen=True):
    """Read all rows that the core needs."""


class Holding:
    """See the module's text."""

    def __init__(self, shards: Sequence[int], *, gives_way: bool) -> None:
        self.heads: Mapping[int, ShardHead] = {}
        """The shards as they were when they were taken last."""
        self._shards = tuple(shards)
        self._gives_way = gives_way
        self._took: dict[int, ShardHead] = {}
        self._retry_ms = 0

    def loading(self) -> Iterator[Take | Read]:
        """What to do, one after the other, until the core can be made."""
        yield Take({shard: self._held(shard) for shard in self._shards})
        self.heads = {shard: self._took[shard] for shard in self._shards}
        yield Read()

    def took(self, head: ShardHead) -> None:
        """A shard is ours."""
        self._took[head.shard] = head

    def _held(self, shard: int) -> int:
        return self._took[shard].epoch if self._gives_way and shard in self._took else 0

    def is_over(self, fault: Exception) -> bool:
        """Whether the store said that the shards are somebody else's, and we leave them to them."""
        return self._gives_way and isinstance(fault, FencedError)

    def committed(self) -> None:
        """A commit has passed."""
        self._retry_ms = 0

    def pause_ms(self) -> int:
        """How long to wait before the next try to load: none at first, then longer and longer.

        Only a commit ends that: two owners that fence each other can always load.
        """
        pause_ms = self._retry_ms
        self._retry_ms = min(max(pause_ms * 2, RETRY_FIRST_MS), RETRY_MOST_MS)
        return pause_ms
