"""A store wrapper that hash-chains each shard's change log (see `intertie.rules.audit.chain`).

Each link is stored in the same commit as its entry, so every durable entry is chained. The last
link of each shard is cached, and read from the store on a cache miss. Readers get the original
entry body, with the link in a separate field.
"""

from collections.abc import AsyncIterator, Mapping, Sequence

from intertie.base.interfaces import StoredEvent
from intertie.rules.audit.chain import GENESIS, join_link, link, split_link
from serverlib.model.store import Event, NameClaim, Row, ShardCommit, ShardHead, Store


class ChainedStore:
    """Adds chain links to entries on write, and separates them from the body on read."""

    def __init__(self, inner: Store) -> None:
        self.inner = inner
        self._last: dict[int, tuple[int, bytes]] = {}

    async def commit(self, commits: Sequence[ShardCommit]) -> None:
        """See `Store.commit`."""
        last: dict[int, tuple[int, bytes]] = {}
        chained = []
        for commit in commits:
            if commit.events:
                before = last.get(commit.shard) or await self._previous_link(commit)
                commit, last[commit.shard] = _add_links(commit, before[1])
            chained.append(commit)
        await self.inner.commit(chained)
        # Update the cache only on success. After a failure, the link is read from the store.
        self._last.update(last)

    async def _previous_link(self, commit: ShardCommit) -> tuple[int, bytes]:
        """Return the sequence number and link of the entry that precedes the commit."""
        seq = commit.first_seq - 1
        cached = self._last.get(commit.shard)
        if cached is not None and cached[0] == seq:
            return cached
        entries = await self.inner.events(commit.shard, seq - 1, limit=1) if seq > 0 else ()
        # If there is no such entry, this is the first commit, or the store will reject it.
        return seq, (split_link(entries[0].body)[0] if entries else b"") or GENESIS

    async def events(
        self, shard: int, after: int, *, limit: int, key: str | None = None
    ) -> Sequence[StoredEvent]:
        """See `Store.events`."""
        entries = await self.inner.events(shard, after, limit=limit, key=key)
        return [_split_link(event) for event in entries]

    async def acquire(self, shard: int, expected_epoch: int = 0) -> ShardHead:
        """See `Store.acquire`."""
        return await self.inner.acquire(shard, expected_epoch)

    async def get(self, shard: int, kind: str, key: str) -> bytes | None:
        """See `Store.get`."""
        return await self.inner.get(shard, kind, key)

    async def get_many(self, shard: int, kind: str, keys: Sequence[str]) -> Mapping[str, bytes]:
        """See `Store.get_many`."""
        return await self.inner.get_many(shard, kind, keys)

    def scan(self, shard: int, kind: str, *, after: str = "") -> AsyncIterator[Row]:
        """See `Store.scan`."""
        return self.inner.scan(shard, kind, after=after)

    async def stored_kinds(self, shard: int, kinds: Sequence[str]) -> Sequence[str]:
        """See `Store.stored_kinds`."""
        return await self.inner.stored_kinds(shard, kinds)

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

    async def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], NameClaim]:
        """See `Store.claims`."""
        return await self.inner.claims(names)

    async def purge_claims(self, space: str, before_utc_ms: int, *, limit: int) -> int:
        """See `Store.purge_claims`."""
        return await self.inner.purge_claims(space, before_utc_ms, limit=limit)

    async def purge_events(self, shard: int, through: int, *, limit: int) -> int:
        """See `Store.purge_events`."""
        return await self.inner.purge_events(shard, through, limit=limit)

    async def close(self) -> None:
        """See `Store.close`; closes the inner store."""
        await self.inner.close()


def _add_links(commit: ShardCommit, before: bytes) -> tuple[ShardCommit, tuple[int, bytes]]:
    """Return the commit with links added, and the sequence number and link of its last entry."""
    shard = commit.shard
    seq = commit.first_seq - 1
    events = []
    for seq, event in enumerate(commit.events, commit.first_seq):
        before = link(before, shard, seq, event.key, event.scope, event.body)
        events.append(Event(event.key, event.scope, join_link(before, event.body)))
    linked = ShardCommit(shard, commit.epoch, commit.first_seq, commit.changes, events)
    return linked, (seq, before)


def _split_link(event: StoredEvent) -> StoredEvent:
    link_, body = split_link(event.body)
    return StoredEvent(event.shard, event.seq, event.key, event.scope, body, link_)
