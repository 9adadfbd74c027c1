"""The lock of a database: one owning process, or those that agreed to share it; given back with the
session that holds it.

Only a courtesy, as the lock of a state directory is: it tells a second process at once, instead of
letting two fence each other in turns. What keeps data right is the epoch of each shard.
"""

import asyncio

import asyncpg

from intertie.errors import Reason, error
from intertie.ports import StoreUnavailableError
from intertie.store.sql.postgres.errors import translated
from intertie.store.sql.postgres.server import PostgresServer

_KEY = 0x1E771E02
_LOCK, _LOCK_SHARED = "SELECT pg_advisory_lock($1)", "SELECT pg_advisory_lock_shared($1)"
_PATIENCE = "1s"
"""A process that was just killed may hold the lock until the server sees its connection closed."""
_HOLDER = """
SELECT coalesce(max(a.application_name), 'another process')
FROM pg_locks l JOIN pg_stat_activity a USING (pid)
WHERE l.locktype = 'advisory' AND l.granted AND l.objid = $1
  AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
"""


class SoleUse:
    """Holds an advisory lock on a connection of its own from the first `ensure` to `close`.

    Args:
        server: where.
        shared: whether others that share it too may be there.
    """

    def __init__(self, server: PostgresServer, *, shared: bool = False) -> None:
        self._server = server
        self._lock = _LOCK_SHARED if shared else _LOCK
        self._entering = asyncio.Lock()
        self._connection: asyncpg.Connection | None = None
        self._had = False

    async def ensure(self) -> None:
        """Hold the lock; take it again if the server closed our session.

        Raises:
            IntertieError: STATE_DIR_IN_USE, if another process was there first.
            StoreUnavailableError: the server is away, or still believes in our last session.
        """
        async with self._entering:
            if not await self._holds():
                with translated(self._server.place):
                    await self._enter()

    async def close(self) -> None:
        """Let others in; idempotent."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.terminate()

    async def _holds(self) -> bool:
        """Whether our session is still there; its end gives the lock back."""
        if self._connection is None:
            return False
        try:
            with translated(self._server.place):
                await self._connection.fetchval("SELECT 1")
        except StoreUnavailableError:
            self._connection.terminate()
            return False
        return True

    async def _enter(self) -> None:
        connection = await self._server.connect()
        try:
            await connection.execute(f"SET lock_timeout = '{_PATIENCE}'")
            await connection.fetchval(self._lock, _KEY)
        except asyncpg.LockNotAvailableError as taken:
            holder = await connection.fetchval(_HOLDER, _KEY)
            connection.terminate()
            if self._had:
                raise StoreUnavailableError(f"{self._server.place} is held by {holder}") from taken
            raise error(
                Reason.STATE_DIR_IN_USE,
                f"The database {self._server.place} is used by {holder}.",
                remedy="Stop that process, or use another database.",
                metadata={"path": self._server.place, "pid": str(holder)},
            ) from taken
        except BaseException:
            connection.terminate()
            raise
        self._connection, self._had = connection, True
