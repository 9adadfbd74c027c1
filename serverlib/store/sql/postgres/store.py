"""The PostgreSQL store.

Several processes may share one database. Each commit locks the rows of its shards and checks their
epochs, so only the current owner of a shard can write to it.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import asyncpg

from serverlib.model.store import NameClaim, ShardCommit, ShardHead
from serverlib.store.commit import check_claims, claims_of, fenced_error
from serverlib.store.sql.archiving import Archiving
from serverlib.store.sql.base import SqlStore
from serverlib.store.sql.postgres.commit import apply
from serverlib.store.sql.postgres.connections import Connections, transaction
from serverlib.store.sql.postgres.errors import ClaimTakenError
from serverlib.store.sql.postgres.lock import DatabaseLock
from serverlib.store.sql.postgres.server import PostgresServer
from serverlib.store.sql.postgres.statements import ArrayStatements

_ARCHIVING = """
SELECT current_setting('archive_mode') <> 'off',
       coalesce(last_failed_time > coalesce(last_archived_time, '-infinity'), false),
       coalesce(extract(epoch FROM last_archived_time) * 1000, 0)::bigint
FROM pg_stat_archiver"""


class PostgresStore(SqlStore[ArrayStatements]):
    """Implements `serverlib.model.store.Store` on PostgreSQL.

    A `commit` that is cancelled or raises StoreUnavailableError may still be applied. The next
    `acquire` of its shards waits until the server has finished or aborted it.

    Args:
        server: The database, already migrated.
        lock: Held from the first `acquire` until `close`. None disables locking.
    """

    def __init__(self, server: PostgresServer, lock: DatabaseLock | None) -> None:
        self._location = server.location
        self._statements = server.statements
        self._connections = Connections(server)
        self._lock = lock

    async def acquire(self, shard: int, expected_epoch: int = 0) -> ShardHead:
        """See `Store.acquire`."""
        fetch, statements = self._connections.fetch, self._statements
        if self._lock is not None and not self._connections.is_closed:
            await self._lock.ensure()
        if not expected_epoch:
            return ShardHead(shard, *(await fetch(statements.acquire, shard))[0])
        taken = await fetch(statements.reacquire, shard, expected_epoch)
        if not taken:
            existing = await fetch(statements.read_head, shard)
            raise fenced_error(
                ShardCommit(shard, expected_epoch, 0), *(existing[0] if existing else (0, 0))
            )
        return ShardHead(shard, *taken[0])

    async def commit(self, commits: Sequence[ShardCommit]) -> None:
        """See `Store.commit`."""
        while True:
            try:
                await self._connections.run(lambda connection: self._commit(connection, commits))
            except ClaimTakenError:
                claims = claims_of(commits)
                check_claims(claims, await self.claims([(c.space, c.name) for c in claims]))
                # The conflicting claim was purged in the meantime, so retry.
            else:
                return

    async def _commit(self, connection: asyncpg.Connection, commits: Sequence[ShardCommit]) -> None:
        async with transaction(connection, self._location):
            await apply(connection, self._statements, commits)

    async def _fetch(self, sql: str, *arguments: int | str) -> list[Any]:
        return await self._connections.fetch(sql, *arguments)

    async def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], NameClaim]:
        """See `Store.claims`."""
        spaces, requested = [space for space, _ in names], [name for _, name in names]
        found = await self._connections.fetch(self._statements.claims_of, spaces, requested)
        claims = [NameClaim(*row) for row in found]
        return {(claim.space, claim.name): claim for claim in claims}

    async def archiving(self) -> Archiving:
        """See `Archived.archiving`."""
        return Archiving(*(await self._connections.fetch(_ARCHIVING))[0])

    async def _delete(self, sql: str, *arguments: int | str) -> int:
        async def delete(connection: asyncpg.Connection) -> int:
            done = await connection.execute(sql, *arguments)
            return int(done.rpartition(" ")[2])

        return await self._connections.run(delete)

    async def close(self) -> None:
        """See `Store.close`. Waits for running statements."""
        await self._connections.close()
        if self._lock is not None:
            await self._lock.close()
