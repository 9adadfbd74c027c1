"""Chains the log of each shard while it is written: a store around another (`audit.chain`).

A link is made in the commit of its entry and kept with it, so nothing can be durable and unchained.
Only the last link of a shard is remembered; where it is not known it is read back. Readers get
entries as they were given, with their link beside them. Must not know what entries say.
"""

from collections.abc import AsyncIterator, Mapping, Sequence

from intertie.audit.chain import GENESIS, link, opened, sealed
from intertie.ports import (
    Claim,
    Event,
    Row,
    ShardCommit,
    ShardHead,
    Store,
    StoredEvent,
)


class ChainedStore:
    """`intertie.ports.Store` around another."""

    def __init__(self, inner: Store) -> None:
        self.inner = inner
        self._last: dict[int, tuple[int, bytes]] = {}

    async def commit(self, commits: Sequence[ShardCommit]) -> None:
        """See `Store.commit`."""
        last: dict[int, tuple[int, bytes]] = {}
        chained = []
        for commit in commits:
            if commit.events:
                before = last.get(commit.shard) or await self._before(commit)
                commit, last[commit.shard] = _chained(commit, before[1])
            chained.append(commit)
        await self.inner.commit(chained)
        # Only now: of a commit that failed or is unknown, the store itself says what became of it.
        self._last.update(last)

    async def _before(self, commit: ShardCommit) -> tuple[int, bytes]:
        """The number and the link that the commit builds on."""
        seq = commit.first_seq - 1
        known = self._last.get(commit.shard)
        if known is not None and known[0] == seq:
            return known
        found = await self.inner.events(commit.shard, seq - 1, limit=1) if seq > 0 else ()
        # Without it the commit is the first, or is refused for its number.
        return seq, (opened(found[0].body)[0] if found else b"") or GENESIS

    async def events(
        self, shard: int, after: int, *, limit: int, key: str | None = None
    ) -> Sequence[StoredEvent]:
        """See `Store.events`."""
        found = await self.inner.events(shard, after, limit=limit, key=key)
        return [_plain(event) for event in found]

    async def acquire(self, shard: int, held: int = 0) -> ShardHead:
        """See `Store.acquire`."""
        return await self.inner.acquire(shard, held)

    async def get(self, shard: int, kind: str, key: str) -> bytes | None:
        """See `Store.get`."""
        return await self.inner.get(shard, kind, key)

    def scan(self, shard: int, kind: str) -> AsyncIterator[Row]:
        """See `Store.scan`."""
        return self.inner.scan(shard, kind)

    async def count_rows(self, kinds: tuple[str, str], scope: str) -> int:
        """See `Store.count_rows`."""
        return await self.inner.count_rows(kinds, scope)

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
        return await self.inner.list_rows(
            kind, scope, after=after, before=before, limit=limit, descending=descending
        )

    async def last_seq(self, shard: int) -> int:
        """See `Store.last_seq`."""
        return await self.inner.last_seq(shard)

    async def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], Claim]:
        """See `Store.claims`."""
        return await self.inner.claims(names)

    async def forget_claims(self, space: str, before_utc_ms: int, *, limit: int) -> int:
        """See `Store.forget_claims`."""
        return await self.inner.forget_claims(space, before_utc_ms, limit=limit)

    async def forget_events(self, shard: int, through: int, *, limit: int) -> int:
        """See `Store.forget_events`."""
        return await self.inner.forget_events(shard, through, limit=limit)

    async def close(self) -> None:
        """See `Store.close`; closes the inner store."""
        await self.inner.close()


def _chained(commit: ShardCommit, before: bytes) -> tuple[ShardCommit, tuple[int, bytes]]:
    """The commit with its entries sealed; the number and the link of the last."""
    shard, seq, events = commit.shard, commit.first_seq - 1, []
    for seq, event in enumerate(commit.events, commit.first_seq):
        before = link(before, shard, seq, event.key, event.scope, event.body)
        events.append(Event(event.key, event.scope, sealed(before, event.body)))
    made = ShardCommit(shard, commit.epoch, commit.first_seq, commit.changes, events)
    return made, (seq, before)


def _plain(event: StoredEvent) -> StoredEvent:
    link_, body = opened(event.body)
    return StoredEvent(event.shard, event.seq, event.key, event.scope, body, link_)
