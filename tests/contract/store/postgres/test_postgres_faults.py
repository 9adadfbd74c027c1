"""The PostgreSQL store under restarts, partitions, failovers and connection limits."""

import asyncio
import tempfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from devcluster.postgres import LocalPostgres
from intertie.base.interfaces import StoreUnavailableError
from intertie.errors import IntertieError, Reason
from serverlib.model.store import Change, Event, NameClaim, Put, ShardCommit, Store
from serverlib.store.open import open_store
from serverlib.store.sql.migrations import MIGRATIONS
from serverlib.store.sql.postgres.errors import UnknownOutcomeError
from serverlib.store.sql.postgres.server import PostgresServer as Database
from serverlib.store.sql.postgres.store import PostgresStore
from tests.support.fault_proxy import FaultProxy
from tests.support.postgres import IS_POOLED, make_standby, running_postgres
from tests.support.waiting import WAIT_TIMEOUT_S, consistently, eventually

SLOW_COMMIT = """
CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN PERFORM pg_sleep(0.5); RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER lingers AFTER INSERT ON events DEFERRABLE INITIALLY DEFERRED
FOR EACH ROW EXECUTE FUNCTION linger()
"""
COMMITTING = "SELECT pid FROM pg_stat_activity WHERE state = 'active' AND query = 'COMMIT'"
IDLE_SESSIONS = """
SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
WHERE application_name LIKE 'intertie%' AND pid <> pg_backend_pid()
"""


def _change(seq: int, epoch: int = 1, key: str = "t") -> ShardCommit:
    claim = NameClaim("request", f"{epoch}-{seq}", "d", key, 0)
    return ShardCommit(0, epoch, seq, [Put("task", key, b"%d" % seq), claim], [Event(key, "", b"")])


@pytest.fixture
async def store(postgres_url: str) -> AsyncIterator[Store]:
    opened = open_store(postgres_url)
    await opened.acquire(0)
    yield opened
    await opened.close()


@pytest.fixture
async def proxy(postgres: LocalPostgres) -> AsyncIterator[FaultProxy]:
    proxy = FaultProxy(f"127.0.0.1:{postgres.port}")
    await proxy.open()
    yield proxy
    await proxy.disconnect()


def _through(proxy: FaultProxy) -> PostgresStore:
    database = Database(f"postgresql://intertie@{proxy.endpoint}/postgres")
    return PostgresStore(database, None)


async def test_dead_idle_connections_are_replaced_without_errors(
    store: Store, postgres: LocalPostgres
) -> None:
    await store.commit([_change(1)])
    assert int(await asyncio.to_thread(postgres.sql, IDLE_SESSIONS)) >= 1
    await store.commit([_change(2)])
    assert int(await asyncio.to_thread(postgres.sql, IDLE_SESSIONS)) >= 1
    assert await store.get(0, "task", "t") == b"2"


async def test_acknowledged_commits_survive_a_server_crash(
    store: Store, postgres: LocalPostgres
) -> None:
    await store.commit([_change(1)])
    postgres.kill()
    for call in (store.commit([_change(2)]), store.acquire(0), store.get(0, "task", "t")):
        with pytest.raises(StoreUnavailableError):
            await call
    postgres.start()
    assert await store.get(0, "task", "t") == b"1"
    assert (await store.acquire(0)).last_seq == 1
    await store.commit([_change(2, epoch=2)])


async def test_commit_interrupted_by_the_server_has_an_unknown_outcome(
    store: Store, postgres: LocalPostgres
) -> None:
    postgres.sql(SLOW_COMMIT)
    commit = asyncio.create_task(store.commit([_change(1)]))
    pid = await eventually(lambda: postgres.sql(COMMITTING), what="COMMIT running")
    postgres.sql(f"SELECT pg_terminate_backend({pid})")
    with pytest.raises(UnknownOutcomeError):
        await commit
    assert (await store.acquire(0)).last_seq == 0
    assert await store.get(0, "task", "t") is None


async def test_store_recovers_after_a_partition(store: Store, proxy: FaultProxy) -> None:
    far = _through(proxy)
    assert (await far.acquire(0)).epoch == 2
    await proxy.disconnect()
    with pytest.raises(StoreUnavailableError):
        await far.commit([_change(1, epoch=2)])
    await proxy.open()
    assert (await far.acquire(0)).epoch == 3
    await far.commit([_change(1, epoch=3)])
    await far.close()


async def test_connection_limit_is_reported_as_unavailable(
    store: Store, postgres: LocalPostgres
) -> None:
    postgres.sql("DROP ROLE IF EXISTS app; CREATE ROLE app LOGIN CONNECTION LIMIT 0")
    database = Database(postgres.url().replace("intertie@", "app@"))
    refused = PostgresStore(database, None)
    with pytest.raises(StoreUnavailableError, match="too many connections"):
        await refused.last_seq(0)
    postgres.sql("ALTER ROLE app CONNECTION LIMIT 5")
    postgres.sql("GRANT SELECT ON shards TO app; GRANT USAGE ON SCHEMA public TO app")
    assert await refused.last_seq(0) == 0
    await refused.close()
    postgres.sql("DROP OWNED BY app; DROP ROLE app")


async def test_failover_keeps_acknowledged_commits_without_reconfiguration() -> None:
    with (
        running_postgres() as primary,
        tempfile.TemporaryDirectory(prefix="intertie-postgres-") as name,
    ):
        standby = make_standby(primary, Path(name))
        try:
            hosts = f"127.0.0.1:{standby.port},127.0.0.1:{primary.port}"
            store = open_store(f"postgresql://intertie@{hosts}/postgres")
            await store.acquire(0)
            await store.commit([_change(1)])
            primary.kill()
            with pytest.raises(StoreUnavailableError):
                await store.commit([_change(2)])
            standby.sql("SELECT pg_promote()")
            assert (await store.acquire(0)).last_seq == 1
            assert await store.get(0, "task", "t") == b"1"
            await store.commit([_change(2, epoch=2)])
            await store.close()
        finally:
            standby.stop()


async def test_idle_transaction_timeout_frees_the_shard_of_a_frozen_leader(
    store: Store, postgres_url: str
) -> None:
    database = Database(postgres_url)
    frozen = await database.connect()
    setting = "SHOW idle_in_transaction_session_timeout"
    assert await frozen.fetchval(setting) == "5s"
    await frozen.execute("SET idle_in_transaction_session_timeout = '300ms'")
    await frozen.execute("BEGIN")
    await frozen.fetch(database.statements.lock_shared, [0])
    assert (await asyncio.wait_for(store.acquire(0), WAIT_TIMEOUT_S)).epoch == 2
    frozen.terminate()


async def test_second_process_is_refused_with_the_lock_holder(
    store: Store, postgres_url: str
) -> None:
    second = open_store(postgres_url)
    with pytest.raises(IntertieError, match=r"intertie [0-9]+ at") as caught:
        await second.acquire(0)
    assert caught.value.reason is Reason.STATE_DIR_IN_USE
    await store.close()
    assert (await second.acquire(0)).epoch == 2
    await second.close()


async def test_database_lock_is_reacquired_after_a_restart(
    store: Store, postgres: LocalPostgres, postgres_url: str
) -> None:
    postgres.stop()
    postgres.start()
    assert (await store.acquire(0)).epoch == 2
    second = open_store(postgres_url)
    with pytest.raises(IntertieError):
        await second.acquire(0)
    await second.close()


async def test_synchronous_commit_is_never_weaker_than_on(
    postgres: LocalPostgres, postgres_url: str
) -> None:
    for weak, expected in (("off", "on"), ("local", "on"), ("remote_apply", "remote_apply")):
        postgres.sql(f"ALTER DATABASE postgres SET synchronous_commit = {weak}")
        postgres.stop()  # A pooler would reuse a session with the earlier default.
        postgres.start()
        session = await Database(postgres_url).connect()
        assert await session.fetchval("SHOW synchronous_commit") == expected
        await session.execute("ALTER DATABASE postgres RESET synchronous_commit")
        await session.close()


async def test_newer_schema_is_refused(postgres: LocalPostgres, store: Store) -> None:
    postgres.sql("UPDATE meta SET value = '99' WHERE name = 'schema_version'")
    with pytest.raises(IntertieError) as caught:
        open_store(postgres.url())
    assert caught.value.reason is Reason.STATE_DIR_NEWER
    assert caught.value.metadata["newest_known"] == str(MIGRATIONS.newest)


def test_concurrent_migrations_succeed(postgres_url: str) -> None:
    databases = [Database(postgres_url) for _ in range(4)]

    async def migrate_all() -> None:
        await asyncio.gather(*(asyncio.to_thread(database.migrate) for database in databases))

    asyncio.run(migrate_all())


@pytest.mark.parametrize(
    "corrupt",
    [
        lambda url: url.replace("/postgres", "/nowhere"),
        lambda url: url + "?sslmode=whatever",
        lambda url: url.replace("intertie@", "nobody_known:secret@"),
    ],
)
def test_rejected_url_is_a_configuration_error(
    postgres: LocalPostgres, corrupt: Callable[[str], str]
) -> None:
    url = corrupt(postgres.url())
    if IS_POOLED and "sslmode" not in url:
        # PgBouncer has one SQLSTATE for a refusal and for an outage, so only its text differs.
        with pytest.raises(StoreUnavailableError, match=r"does not exist|authentication failed"):
            open_store(url)
        return
    with pytest.raises(IntertieError) as caught:
        open_store(url)
    assert caught.value.reason is Reason.CONFIG_INVALID
    assert "secret" not in str(caught.value)


def test_unreachable_server_is_reported_as_unavailable() -> None:
    with pytest.raises(StoreUnavailableError):
        open_store("postgresql://intertie@127.0.0.1:9/postgres")


async def test_invalid_input_is_not_reported_as_unavailable(store: Store) -> None:
    for wrong in (Put("k", "\ud800", b""), Put("k", "nul \x00", b"")):
        with pytest.raises((ValueError, Exception), match=r"surrogates|0x00") as caught:
            await store.commit([ShardCommit(0, 1, 0, [wrong])])
        assert not isinstance(caught.value, StoreUnavailableError)
    await store.commit([ShardCommit(0, 1, 0, [Put("k", "fine", b"")])])


async def test_commits_with_opposite_shard_order_do_not_deadlock(
    store: Store,
) -> None:
    await store.acquire(1)

    async def commit(n: int) -> None:
        shards = (0, 1) if n % 2 else (1, 0)
        claims = [NameClaim("r", f"{n}", "", "", 0)]
        puts: list[Change] = [Put("k", key, b"") for key in ("ab" if n % 2 else "ba")]
        await store.commit(
            [ShardCommit(shard, 1, 0, [*puts, *claims][: 2 + shard]) for shard in shards]
        )

    await asyncio.gather(*(commit(n) for n in range(60)))
    assert len(await store.claims([("r", f"{n}") for n in range(60)])) == 60


async def test_shard_lock_blocks_acquire_but_not_reads(store: Store, postgres_url: str) -> None:
    database = Database(postgres_url)
    holding = await database.connect()
    await holding.execute("BEGIN")
    await holding.fetch(database.statements.lock_for_append, [0])
    assert await store.last_seq(0) == 0
    bump = asyncio.create_task(store.acquire(0))
    await consistently(lambda: not bump.done(), 0.2, what="acquire is blocked")
    await holding.execute("ROLLBACK")
    assert (await bump).epoch == 2
    await holding.close()


async def test_database_of_intertie_0_4_is_refused(postgres: LocalPostgres, store: Store) -> None:
    postgres.sql("UPDATE meta SET value = '3' WHERE name = 'schema_version'")

    with pytest.raises(IntertieError) as caught:
        open_store(postgres.url())

    assert caught.value.reason is Reason.STATE_DIR_OLDER
    assert f"{postgres.port}/postgres" in caught.value.message
