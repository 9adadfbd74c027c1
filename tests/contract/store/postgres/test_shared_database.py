"""Guarantees that replicas need from a shared database, on PostgreSQL and on its model.

The simulator injects faults into the model, so the model must behave like PostgreSQL.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import Protocol

import pytest

from devcluster.postgres import LocalPostgres
from intertie.base.interfaces import FencedError, StoreUnavailableError
from serverlib.model.store import Event, Put, ShardCommit, Store
from serverlib.store.open import open_store
from serverlib.store.sql.postgres.server import PostgresServer as Database
from serverlib.store.sql.postgres.store import PostgresStore
from tests.support.fault_proxy import FaultProxy
from tests.support.realtime_twin_store import RealTimeDatabase
from tests.support.waiting import consistently, eventually

SLOW_COMMIT = """
CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN PERFORM pg_sleep(0.5); RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER lingers AFTER INSERT ON events DEFERRABLE INITIALLY DEFERRED
FOR EACH ROW EXECUTE FUNCTION linger()
"""
COMMITTING = "SELECT pid FROM pg_stat_activity WHERE state = 'active' AND query = 'COMMIT'"


class Shared(Protocol):
    """A database and its clients."""

    async def client(self) -> Store:
        """Return the store of another process."""
        ...

    def slow_down_commits(self) -> None:
        """Make every later COMMIT take half a second."""
        ...

    async def committing(self) -> None:
        """Wait until a COMMIT is running."""
        ...

    async def lose_response(self) -> None:
        """Break the first client's connection while it waits for a response."""
        ...

    def crash(self) -> None:
        """Crash and restart the server."""
        ...

    async def close(self) -> None:
        """Release all resources."""
        ...


class _Postgres:
    def __init__(self, server: LocalPostgres, url: str) -> None:
        self._server = server
        self._url = url
        self._proxy = FaultProxy(f"127.0.0.1:{server.port}")
        self._has_clients = False

    async def client(self) -> Store:
        if self._has_clients:
            return PostgresStore(Database(self._url), None)
        self._has_clients = True
        await open_store(self._url).close()
        await self._proxy.open()
        return PostgresStore(
            Database(f"postgresql://intertie@{self._proxy.endpoint}/postgres"), None
        )

    def slow_down_commits(self) -> None:
        self._server.sql(SLOW_COMMIT)

    async def committing(self) -> None:
        await eventually(lambda: self._server.sql(COMMITTING), what="COMMIT running")

    async def lose_response(self) -> None:
        await self._proxy.disconnect()

    def crash(self) -> None:
        self._server.kill()
        self._server.start()

    async def close(self) -> None:
        await self._proxy.disconnect()


class _Simulated:
    def __init__(self) -> None:
        self._shared = RealTimeDatabase()

    async def client(self) -> Store:
        return self._shared.open()

    def slow_down_commits(self) -> None:
        self._shared.database.state.commit_ms = 500.0

    async def committing(self) -> None:
        await self._shared.simulation.until(lambda: self._shared.database.is_committing)

    async def lose_response(self) -> None:
        database = self._shared.database
        database.state.unknown_rate = 1.0
        await self._shared.simulation.until(lambda: not database.is_committing)
        database.state.unknown_rate = 0.0

    def crash(self) -> None:
        self._shared.database.crash_primary()
        self._shared.database.promote_standby()

    async def close(self) -> None:
        """Do nothing; the model has no resources."""


@pytest.fixture(params=["postgres", "simulated"])
async def shared(request: pytest.FixtureRequest) -> AsyncIterator[Shared]:
    made: Shared = _Simulated()
    if request.param == "postgres":
        url: str = request.getfixturevalue("postgres_url")
        made = _Postgres(request.getfixturevalue("postgres"), url)
    yield made
    await made.close()


@pytest.fixture
async def owner(shared: Shared) -> AsyncIterator[Store]:
    """The first client, which owns shard 0."""
    store = await shared.client()
    await store.acquire(0)
    yield store
    await store.close()


@pytest.fixture
async def other(shared: Shared, owner: Store) -> AsyncIterator[Store]:
    store = await shared.client()
    yield store
    await store.close()


def change(seq: int, epoch: int = 1) -> ShardCommit:
    return ShardCommit(0, epoch, seq, [Put("task", f"t{seq}", b"")], [Event("t", "", b"")])


async def tasks(store: Store) -> int:
    return len([row async for row in store.scan(0, "task")])


async def test_acquire_waits_for_a_running_commit_and_sees_it(
    shared: Shared, owner: Store, other: Store
) -> None:
    shared.slow_down_commits()
    commit = asyncio.create_task(owner.commit([change(1)]))
    await shared.committing()
    taking = asyncio.create_task(other.acquire(0))
    await consistently(lambda: not taking.done(), 0.1, what="acquire is blocked")
    head = await taking
    await commit
    assert (head.epoch, head.last_seq, await tasks(other)) == (2, 1, 1)
    with pytest.raises(FencedError):
        await owner.commit([change(2)])


async def test_acquire_resolves_a_commit_with_unknown_outcome(
    shared: Shared, owner: Store, other: Store
) -> None:
    shared.slow_down_commits()
    commit = asyncio.create_task(owner.commit([change(1)]))
    await shared.committing()
    await shared.lose_response()
    with pytest.raises(StoreUnavailableError):
        await commit
    shared_again = await other.acquire(0)
    assert shared_again.last_seq == await tasks(other), "the commit must be atomic"


async def test_acknowledged_commits_survive_a_crash(
    shared: Shared, owner: Store, other: Store
) -> None:
    await owner.commit([change(1)])
    shared.crash()
    assert (await other.acquire(0)).last_seq == 1
    await other.commit([change(2, epoch=2)])
    assert await tasks(other) == 2
    with pytest.raises(FencedError):
        await owner.commit([change(3)])
