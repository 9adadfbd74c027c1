"""Why the epoch must be checked under a row lock, in the transaction that writes.

Without the lock, the check can pass just before a new leader acquires and loads the shard. The old
leader's write is then acknowledged, but the new leader never sees it.
"""

import asyncio
from typing import Any

import pytest

from intertie.base.interfaces import FencedError
from serverlib.model.store import Event, Put, ShardCommit, Store
from serverlib.store.open import open_store
from serverlib.store.sql.postgres.server import PostgresServer as Database
from serverlib.store.sql.postgres.store import PostgresStore
from tests.support.waiting import consistently

PUT = "INSERT INTO rows VALUES (0, 'task', 't', '', '', 'acked')"
MOVE = "UPDATE shards SET last_seq = last_seq + 1 WHERE shard = 0"


async def loaded(store: Store) -> tuple[int, list[str]]:
    """Acquire the shard and read its tasks, as a new leader does."""
    head = await store.acquire(0)
    return head.epoch, [row.key async for row in store.scan(0, "task")]


async def epoch_of(connection: Any) -> int:
    return int(await connection.fetchval("SELECT epoch FROM shards WHERE shard = 0"))


async def test_epoch_check_without_a_lock_loses_an_acknowledged_task(
    postgres_url: str,
) -> None:
    await open_store(postgres_url).close()
    next_owner = PostgresStore(Database(postgres_url), None)
    mine = (await next_owner.acquire(0)).epoch
    old_owner = await Database(postgres_url).connect()
    try:
        assert await epoch_of(old_owner) == mine, "the plain check passes"
        epoch, found = await loaded(next_owner)
        await old_owner.execute(PUT)
        await old_owner.execute(MOVE)  # the client would now get an acknowledgement
        assert (epoch, found) == (mine + 1, []), "the new leader does not see the task"
    finally:
        old_owner.terminate()
        await next_owner.close()


async def test_epoch_check_under_the_row_lock_loses_nothing(postgres_url: str) -> None:
    await open_store(postgres_url).close()
    old_owner = PostgresStore(Database(postgres_url), None)
    next_owner = PostgresStore(Database(postgres_url), None)
    database = Database(postgres_url)
    mine = (await old_owner.acquire(0)).epoch
    session = await database.connect()
    try:
        # Run the statements of a commit, and pause between the check and the write.
        await session.execute("BEGIN")
        ((_, epoch, _),) = await session.fetch(database.statements.lock_for_append, [0])
        assert epoch == mine
        taking = asyncio.create_task(loaded(next_owner))
        await consistently(lambda: not taking.done(), 0.2, what="the next owner waits")
        await session.execute(PUT)
        await session.execute(MOVE)
        await session.execute("COMMIT")
        assert await taking == (mine + 1, ["t"]), "acknowledged before the shard changed hands"
        late = ShardCommit(0, mine, 2, [Put("task", "u", b"")], [Event("u", "", b"")])
        with pytest.raises(FencedError):
            await old_owner.commit([late])
    finally:
        session.terminate()
        await old_owner.close()
        await next_owner.close()
