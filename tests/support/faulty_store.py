"""A store wrapper with a queue of injected faults. Each fault affects one commit.

    store = FaultyStore(MemoryStore())
    store.inject(Fault.FAIL_AFTER)        # The next commit is applied, but raises an error.
    gate = store.delay()                  # The commit after that blocks until gate.release().

Reads pass through unless `unreachable` is set.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Mapping, Sequence
from enum import Enum, auto

from intertie.base.interfaces import StoredEvent, StoreUnavailableError
from serverlib.model.store import NameClaim, Row, ShardCommit, ShardHead, Store


class Fault(Enum):
    """A fault that affects one commit."""

    NONE = auto()
    """The commit succeeds. Use this to delay later faults."""
    FAIL_BEFORE = auto()
    """Raise `StoreUnavailableError` without applying the commit."""
    FAIL_AFTER = auto()
    """Apply the commit, then raise `StoreUnavailableError`."""
    FENCE = auto()
    """Acquire the shards first, so that the inner store raises `FencedError`."""


class Gate:
    """Blocks one commit before it reaches the inner store."""

    def __init__(self) -> None:
        self._reached = asyncio.Event()
        self._released = asyncio.Event()

    async def reached(self) -> None:
        """Wait until the commit is blocked."""
        await self._reached.wait()

    def release(self) -> None:
        """Unblock the commit."""
        self._released.set()

    async def wait(self) -> None:
        """Block until released. Called by the store."""
        self._reached.set()
        await self._released.wait()


class FaultyStore:
    """Wraps a `Store`. `commits` counts all commit calls, including failed ones."""

    def __init__(self, inner: Store) -> None:
        self.inner = inner
        self.unreachable = False
        self.commits = 0
        self._faults: deque[Fault | Gate] = deque()

    def inject(self, *faults: Fault) -> None:
        """Queue faults for the next commits, one each, in order."""
        self._faults.extend(faults)

    def delay(self) -> Gate:
        """Queue a gate, which blocks one commit until the test releases it."""
        gate = Gate()
        self._faults.append(gate)
        return gate

    @property
    def pending(self) -> int:
        """Number of faults that are still queued."""
        return len(self._faults)

    async def commit(self, commits: Sequence[ShardCommit]) -> None:
        """Commit with the next queued fault."""
        self.commits += 1
        fault = self._faults.popleft() if self._faults else Fault.NONE
        if isinstance(fault, Gate):
            await fault.wait()
        if fault is Fault.FAIL_BEFORE:
            raise StoreUnavailableError("injected: failed before the commit")
        if fault is Fault.FENCE:
            for shard in sorted({commit.shard for commit in commits}):
                await self.inner.acquire(shard)
        await self._reachable_store().commit(commits)
        if fault is Fault.FAIL_AFTER:
            raise StoreUnavailableError("injected: failed after the commit")

    async def acquire(self, shard: int, expected_epoch: int = 0) -> ShardHead:
        """See `Store.acquire`."""
        return await self._reachable_store().acquire(shard, expected_epoch)

    async def get(self, shard: int, kind: str, key: str) -> bytes | None:
        """See `Store.get`."""
        return await self._reachable_store().get(shard, kind, key)

    async def get_many(self, shard: int, kind: str, keys: Sequence[str]) -> Mapping[str, bytes]:
        """See `Store.get_many`."""
        return await self._reachable_store().get_many(shard, kind, keys)

    async def scan(self, shard: int, kind: str, *, after: str = "") -> AsyncIterator[Row]:
        """See `Store.scan`."""
        async for row in self._reachable_store().scan(shard, kind, after=after):
            yield row

    async def stored_kinds(self, shard: int, kinds: Sequence[str]) -> Sequence[str]:
        """See `Store.stored_kinds`."""
        return await self._reachable_store().stored_kinds(shard, kinds)

    async def count_rows(self, kinds: tuple[str, str], scope: str) -> int:
        """See `Store.count_rows`."""
        return await self._reachable_store().count_rows(kinds, scope)

    async def list_rows(
        self,
        kind: str,
        scope: str,
        *,
        after: str = "",
        before: str = "",
        limit: int,
        descending: bool = False,
    ) -> Sequence[Row]:
        """See `Store.list_rows`."""
        return await self._reachable_store().list_rows(
            kind, scope, after=after, before=before, limit=limit, descending=descending
        )

    async def events(
        self, shard: int, after: int, *, limit: int, key: str | None = None
    ) -> Sequence[StoredEvent]:
        """See `Store.events`."""
        return await self._reachable_store().events(shard, after, limit=limit, key=key)

    async def last_seq(self, shard: int) -> int:
        """See `Store.last_seq`."""
        return await self._reachable_store().last_seq(shard)

    async def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], NameClaim]:
        """See `Store.claims`."""
        return await self._reachable_store().claims(names)

    async def purge_claims(self, space: str, before_utc_ms: int, *, limit: int) -> int:
        """See `Store.purge_claims`."""
        return await self._reachable_store().purge_claims(space, before_utc_ms, limit=limit)

    async def purge_events(self, shard: int, through: int, *, limit: int) -> int:
        """See `Store.purge_events`."""
        return await self._reachable_store().purge_events(shard, through, limit=limit)

    async def close(self) -> None:
        """Close the inner store."""
        await self.inner.close()

    def _reachable_store(self) -> Store:
        if self.unreachable:
            raise StoreUnavailableError("injected: unreachable")
        return self.inner
