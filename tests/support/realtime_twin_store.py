"""Implements `serverlib.model.store.Store` on the simulated database, for the contract suite.

The simulator indexes rows by kind and key only, so this adapter adds the shard to the key. Queries
that the simulator does not support (lists and change logs) are computed from the committed rows and
events.
"""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence

from intertie.base.interfaces import StoredEvent, StoreUnavailableError
from intertie.base.values import changed
from serverlib.model.store import Change, Delete, Event, NameClaim, Put, Row, ShardCommit, ShardHead
from tests.simulator.engine.disk import Disk, Rows, wrap_body
from tests.simulator.engine.host import Host
from tests.simulator.replicas.database import Database, SharedStorage
from tests.support.realtime_twin import RealTimeSimulation


class RealTimeDatabase:
    """A simulated database that several `RealTimeStore` clients can share."""

    def __init__(self) -> None:
        self.simulation = RealTimeSimulation()
        self.events: list[StoredEvent] = []
        self.disk = Disk(self._on_commit)
        simulation = self.simulation
        self.database = Database(
            simulation.loop, simulation.network, self.disk, simulation.rng, lambda *_: None
        )
        self._clients = 0

    def open(self) -> "RealTimeStore":
        """Return a new client."""
        self._clients += 1
        return RealTimeStore(self, self.simulation.process(f"client{self._clients}"))

    def _on_commit(self, _: Rows, events: Sequence[object]) -> None:
        self.events += [event for event in events if isinstance(event, StoredEvent)]


class RealTimeStore:
    """A `Store` client of the simulated database."""

    def __init__(self, shared: RealTimeDatabase, host: Host) -> None:
        self._shared = shared
        self._session = SharedStorage(shared.database, host)
        self._is_closed = False

    async def acquire(self, shard: int, expected_epoch: int = 0) -> ShardHead:
        """See `Store.acquire`."""
        head = await self._call(
            lambda on_response: self._session.acquire(shard, expected_epoch, on_response)
        )
        assert isinstance(head, ShardHead), "unexpected response type"
        return head

    async def commit(self, commits: Sequence[ShardCommit]) -> None:
        """See `Store.commit`."""
        self._open()
        converted = [_to_simulated(commit) for commit in commits]
        if converted:
            await self._call(lambda on_response: self._session.commit(converted, on_response))

    async def _call(self, ask: Callable[[Callable[[object], None]], None]) -> object:
        self._open()
        responses: list[object] = []
        ask(responses.append)
        await self._shared.simulation.until(lambda: responses)
        if isinstance(responses[0], Exception):
            raise responses[0]
        return responses[0]

    async def get(self, shard: int, kind: str, key: str) -> bytes | None:
        """See `Store.get`."""
        row = self._open().get(kind, _key(shard, key))
        return row.body if isinstance(row, Row) else None

    async def get_many(self, shard: int, kind: str, keys: Sequence[str]) -> Mapping[str, bytes]:
        """See `Store.get_many`."""
        bodies = {key: await self.get(shard, kind, key) for key in keys}
        return {key: body for key, body in bodies.items() if body is not None}

    async def scan(self, shard: int, kind: str, *, after: str = "") -> AsyncIterator[Row]:
        """See `Store.scan`."""
        for row in self._rows(kind):
            if row.shard == shard and (not after or row.key > after):
                yield row

    async def stored_kinds(self, shard: int, kinds: Sequence[str]) -> Sequence[str]:
        """See `Store.stored_kinds`."""
        return [kind for kind in kinds if any(row.shard == shard for row in self._rows(kind))]

    async def count_rows(self, kinds: tuple[str, str], scope: str) -> int:
        """See `Store.count_rows`."""
        return sum(row.scope == scope for kind in kinds for row in self._rows(kind) if row.ord)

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
        rows = [
            row
            for row in self._rows(kind)
            if row.scope == scope and row.ord > after and (not before or row.ord < before)
        ]
        rows.sort(key=lambda row: (row.ord, row.shard, row.key), reverse=descending)
        return rows[:limit]

    async def events(
        self, shard: int, after: int, *, limit: int, key: str | None = None
    ) -> Sequence[StoredEvent]:
        """See `Store.events`."""
        self._open()
        of_shard = (event for event in self._shared.events if event.shard == shard)
        return [e for e in of_shard if e.seq > after and key in (None, e.key)][:limit]

    async def last_seq(self, shard: int) -> int:
        """See `Store.last_seq`."""
        self._open()
        return max((event.seq for event in self._shared.events if event.shard == shard), default=0)

    async def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], NameClaim]:
        """See `Store.claims`."""
        self._open()
        return self._session.claims(names)

    async def purge_claims(self, space: str, before_utc_ms: int, *, limit: int) -> int:
        """See `Store.purge_claims`."""
        claimed = self._open().claimed
        old = [c for c in claimed.values() if c.space == space and c.utc_ms < before_utc_ms]
        old.sort(key=lambda claim: (claim.utc_ms, claim.name))
        for claim in old[:limit]:
            del claimed[claim.space, claim.name]
        return len(old[:limit])

    async def purge_events(self, shard: int, through: int, *, limit: int) -> int:
        """See `Store.purge_events`."""
        newest = await self.last_seq(shard)
        old = await self.events(shard, 0, limit=limit)
        purged = [event for event in old if event.seq <= through and event.seq < newest]
        self._shared.events = [event for event in self._shared.events if event not in purged]
        return len(purged)

    async def close(self) -> None:
        """See `Store.close`."""
        self._is_closed = True

    def _open(self) -> Disk:
        if self._is_closed:
            raise StoreUnavailableError("the store is closed")
        return self._shared.disk

    def _rows(self, kind: str) -> Sequence[Row]:
        rows = self._open().rows.get(kind, {}).values()
        return sorted((row for row in rows if isinstance(row, Row)), key=lambda row: row.key)


def _key(shard: int, key: str) -> str:
    return f"{shard}/{key}"


def _to_simulated(commit: ShardCommit) -> ShardCommit:
    """Convert a commit to the simulator's form, in which bodies refer to rows and events."""
    shard = commit.shard

    def change(each: Change) -> Change:
        match each:
            case Put(kind=kind, key=key):
                row = Row(shard, kind, key, each.scope, each.ord, each.body)
                return changed(each, key=_key(shard, key), body=wrap_body(row))
            case Delete(kind=kind, key=key):
                return Delete(kind, _key(shard, key))
        return each

    events = [
        Event(
            e.key,
            e.scope,
            wrap_body(StoredEvent(shard, commit.first_seq + n, e.key, e.scope, e.body)),
        )
        for n, e in enumerate(commit.events)
    ]
    return changed(commit, changes=[change(each) for each in commit.changes], events=events)
