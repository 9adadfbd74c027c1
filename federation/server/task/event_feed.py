"""The feed of committed task events that watchers read.

Watchers read by (shard, seq), so they see each event exactly once. Recent events come from memory
and older ones from the store.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from itertools import islice

from intertie.model.task import TaskEvent
from serverlib.model.store import ShardHead, Store
from serverlib.runtime.runtime import LogEntry

MAX_CACHED = 512
"""Number of events per shard that are cached in memory."""
MAX_AGE_MS = 60_000
"""A new event evicts those of its shard that are older. Watchers have read them by then."""


class EventFeed:
    """Serves committed events by shard, and wakes watchers when new ones arrive.

    Args:
        store: Holds all events.
        heads: Returns the shard heads at the last acquisition. They change on a reload.
        decode: Decodes a stored event.
    """

    def __init__(
        self,
        store: Store,
        heads: Callable[[], Mapping[int, ShardHead]],
        decode: Callable[[bytes], TaskEvent],
    ) -> None:
        self._store = store
        self._acquired = heads
        self._decode = decode
        self._heads: dict[int, int] = {}
        self._recent: dict[int, deque[LogEntry]] = {}
        self._waiters: set[asyncio.Future[None]] = set()

    @property
    def shards(self) -> Sequence[int]:
        """The shards that this replica owns."""
        return sorted(self._acquired())

    def head(self, shard: int) -> int:
        """Return the sequence number of the latest committed event in a shard."""
        acquired = self._acquired().get(shard)
        return max(self._heads.get(shard, 0), acquired.last_seq if acquired else 0)

    def on_commit(self, logged: Sequence[LogEntry]) -> None:
        """Cache newly committed events and wake the watchers."""
        if not logged:
            return
        for entry in logged:
            recent = self._recent.get(entry.shard)
            if recent is None:
                recent = self._recent[entry.shard] = deque(maxlen=MAX_CACHED)
            if recent and recent[-1].seq + 1 != entry.seq:
                recent.clear()  # The gap is a commit whose outcome was unknown.
            recent.append(entry)
            while _at_ms(recent[0]) < _at_ms(entry) - MAX_AGE_MS:
                recent.popleft()
            self._heads[entry.shard] = entry.seq
        self.wake()

    def wake(self) -> None:
        """Wake the watchers, after a commit or a reload."""
        waiters, self._waiters = self._waiters, set()
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    async def after(self, shard: int, seq: int, limit: int) -> Sequence[LogEntry]:
        """Return up to `limit` events of a shard after `seq`, in order."""
        recent = self._recent.get(shard)
        if seq >= self.head(shard):
            return []
        # Events of a commit with an unknown outcome are only in the store.
        if recent and recent[0].seq <= seq + 1 <= recent[-1].seq:
            start = seq + 1 - recent[0].seq
            return list(islice(recent, start, start + limit))
        stored = await self._store.events(shard, seq, limit=limit)
        return [LogEntry(e.shard, e.seq, e.key, e.scope, self._decode(e.body)) for e in stored]

    async def wait(self, timeout_s: float) -> None:
        """Wait for the next commit, or until the timeout."""
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.add(waiter)
        try:
            await asyncio.wait([waiter], timeout=timeout_s)
        finally:
            self._waiters.discard(waiter)


def _at_ms(entry: LogEntry) -> int:
    assert isinstance(entry.value, TaskEvent), "the federation logs only task events"
    return entry.value.at_ms
