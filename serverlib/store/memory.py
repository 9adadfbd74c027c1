"""An in-memory store: the reference implementation of `Store`, also used by the simulator.

It behaves like the SQL stores, except that it is not durable; one contract suite tests them all. No
method suspends, so code without an event loop can run one with `send(None)`.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field

from intertie.base.interfaces import FencedError, StoredEvent, StoreUnavailableError
from serverlib.model.store import Delete, Event, NameClaim, Put, Row, ShardCommit, ShardHead
from serverlib.store.commit import check_claims, check_fences, claims_of


@dataclass(slots=True)
class _Shard:
    epoch: int = 0
    events: list[StoredEvent] = field(default_factory=list)
    by_key: dict[str, list[StoredEvent]] = field(default_factory=dict)
    purged: int = 0

    @property
    def last_seq(self) -> int:
        return self.purged + len(self.events)

    def append(self, shard: int, event: Event) -> None:
        stored = StoredEvent(shard, self.last_seq + 1, event.key, event.scope, event.body)
        self.events.append(stored)
        self.by_key.setdefault(event.key, []).append(stored)

    def purge(self, count: int) -> None:
        for event in self.events[:count]:
            of_key = self.by_key[event.key]
            del of_key[0]
            if not of_key:
                del self.by_key[event.key]
        del self.events[:count]
        self.purged += count


@dataclass(slots=True)
class _Contents:
    shards: dict[int, _Shard] = field(default_factory=dict)
    rows: dict[tuple[int, str], dict[str, Row]] = field(default_factory=dict)
    lists: dict[tuple[str, str], dict[tuple[int, str], Row]] = field(default_factory=dict)
    claims: dict[str, dict[str, NameClaim]] = field(default_factory=dict)


class MemoryStore:
    """Implements `serverlib.model.store.Store` with dictionaries."""

    def __init__(self) -> None:
        self._contents = _Contents()
        self._closed = False

    def reopened(self) -> MemoryStore:
        """Return a new store with the same contents, as after a restart."""
        store = MemoryStore()
        store._contents = self._contents
        return store

    async def acquire(self, shard: int, expected_epoch: int = 0) -> ShardHead:
        """See `Store.acquire`."""
        contents = self._open()
        state = contents.shards.setdefault(shard, _Shard())
        if expected_epoch not in (0, state.epoch):
            raise FencedError(f"shard {shard} is at epoch {state.epoch}, not {expected_epoch}")
        state.epoch += 1
        return ShardHead(shard, state.epoch, state.last_seq)

    async def commit(self, commits: Sequence[ShardCommit]) -> None:
        """See `Store.commit`."""
        contents = self._open()
        self._validate(contents, commits)
        for commit in commits:
            for change in commit.changes:
                match change:
                    case Put():
                        self._put(contents, commit.shard, change)
                    case Delete():
                        self._remove(contents, commit.shard, change.kind, change.key)
                    case NameClaim():
                        contents.claims.setdefault(change.space, {})[change.name] = change
            for event in commit.events:
                contents.shards[commit.shard].append(commit.shard, event)

    async def get(self, shard: int, kind: str, key: str) -> bytes | None:
        """See `Store.get`."""
        row = self._open().rows.get((shard, kind), {}).get(key)
        return None if row is None else row.body

    async def get_many(self, shard: int, kind: str, keys: Sequence[str]) -> Mapping[str, bytes]:
        """See `Store.get_many`."""
        bodies = {key: await self.get(shard, kind, key) for key in keys}
        return {key: body for key, body in bodies.items() if body is not None}

    async def scan(self, shard: int, kind: str, *, after: str = "") -> AsyncIterator[Row]:
        """See `Store.scan`."""
        for _, row in sorted(self._open().rows.get((shard, kind), {}).items()):
            if not after or row.key > after:
                yield row

    async def stored_kinds(self, shard: int, kinds: Sequence[str]) -> Sequence[str]:
        """See `Store.stored_kinds`."""
        rows = self._open().rows
        return [kind for kind in kinds if rows.get((shard, kind))]

    async def count_rows(self, kinds: tuple[str, str], scope: str) -> int:
        """See `Store.count_rows`."""
        return sum(len(self._open().lists.get((kind, scope), ())) for kind in kinds)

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
        found = [
            row
            for row in self._open().lists.get((kind, scope), {}).values()
            if row.ord > after and (not before or row.ord < before)
        ]
        found.sort(key=lambda row: (row.ord, row.shard, row.key), reverse=descending)
        return found[:limit]

    async def events(
        self, shard: int, after: int, *, limit: int, key: str | None = None
    ) -> Sequence[StoredEvent]:
        """See `Store.events`."""
        state = self._open().shards.get(shard, _Shard())
        if key is None:
            start = max(0, after - state.purged)
            return state.events[start : start + limit]
        return [event for event in state.by_key.get(key, ()) if event.seq > after][:limit]

    async def last_seq(self, shard: int) -> int:
        """See `Store.last_seq`."""
        return self._open().shards.get(shard, _Shard()).last_seq

    async def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], NameClaim]:
        """See `Store.claims`."""
        claims = self._open().claims
        found = ((name, claims.get(name[0], {}).get(name[1])) for name in names)
        return {name: claim for name, claim in found if claim is not None}

    async def purge_claims(self, space: str, before_utc_ms: int, *, limit: int) -> int:
        """See `Store.purge_claims`."""
        claims = self._open().claims.get(space, {})
        old = [claim for claim in claims.values() if claim.utc_ms < before_utc_ms]
        old.sort(key=lambda claim: (claim.utc_ms, claim.name))
        for claim in old[:limit]:
            del claims[claim.name]
        return len(old[:limit])

    async def purge_events(self, shard: int, through: int, *, limit: int) -> int:
        """See `Store.purge_events`."""
        state = self._open().shards.get(shard, _Shard())
        count = min(through - state.purged, len(state.events) - 1, limit)
        if count <= 0:
            return 0
        state.purge(count)
        return count

    async def close(self) -> None:
        """See `Store.close`."""
        self._closed = True

    def _open(self) -> _Contents:
        if self._closed:
            raise StoreUnavailableError("the store is closed")
        return self._contents

    @staticmethod
    def _validate(contents: _Contents, commits: Sequence[ShardCommit]) -> None:
        shards = ((commit.shard, contents.shards.get(commit.shard)) for commit in commits)
        check_fences(commits, {n: (s.epoch, s.last_seq) for n, s in shards if s and s.epoch})
        claims = claims_of(commits)
        stored = (contents.claims.get(claim.space, {}).get(claim.name) for claim in claims)
        check_claims(claims, {(claim.space, claim.name): claim for claim in stored if claim})

    @staticmethod
    def _put(contents: _Contents, shard: int, put: Put) -> None:
        MemoryStore._remove(contents, shard, put.kind, put.key)
        row = Row(shard, put.kind, put.key, put.scope, put.ord, put.body)
        contents.rows.setdefault((shard, put.kind), {})[put.key] = row
        if put.ord:
            contents.lists.setdefault((put.kind, put.scope), {})[shard, put.key] = row

    @staticmethod
    def _remove(contents: _Contents, shard: int, kind: str, key: str) -> None:
        row = contents.rows.get((shard, kind), {}).pop(key, None)
        if row is not None and row.ord:
            del contents.lists[kind, row.scope][shard, key]
