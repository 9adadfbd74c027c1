"""The connections of one process: opened when needed, never more than a few, lost ones replaced.

Whatever goes wrong on a connection ends it, so that nothing half-done or cached outlives a fault.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any, TypeVar

import asyncpg
from asyncpg.exceptions import InterfaceError

from intertie.ports import ConflictError, FencedError, StoreUnavailableError
from intertie.store.sql.postgres.errors import (
    ClaimTakenError,
    LostError,
    UnknownOutcomeError,
    translated,
)
from intertie.store.sql.postgres.server import COMMAND_S, CONNECT_S, PostgresServer

MOST = 8
"""Connections of one process. PostgreSQL flushes the log once for all that commit together, so
commits of several writers share a flush (group commit) without waiting for each other here."""
IDLE_S = 300.0

T = TypeVar("T")
Job = Callable[[asyncpg.Connection], Awaitable[T]]


class Connections:
    """A pool that refuses work once it is closed; belongs to the event loop that first uses it."""

    def __init__(self, server: PostgresServer, most: int = MOST) -> None:
        self._server = server
        self._most = most
        self._opening = asyncio.Lock()
        self._pool: asyncpg.Pool | None = None
        self._closed = False

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._closed

    async def run(self, job: Job[T]) -> T:
        """Run `job`; once more if its connection was lost before it could take effect.

        Raises:
            UnknownOutcomeError: COMMIT was sent and not answered.
            StoreUnavailableError: nothing was changed, or nothing was to be.
        """
        try:
            return await self._run(job)
        except LostError:
            return await self._run(job)

    async def fetch(self, sql: str, *arguments: object) -> list[Any]:
        """All rows of one query, on a snapshot that has every commit that has returned."""

        async def job(connection: asyncpg.Connection) -> list[Any]:
            return list(await connection.fetch(sql, *arguments))

        return await self.run(job)

    async def close(self) -> None:
        """Close; what was begun gets as long as a connection does to end. Idempotent."""
        self._closed = True
        async with self._opening:
            pool, self._pool = self._pool, None
        if pool is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(CONNECT_S):
                    await pool.close()
            pool.terminate()

    async def _run(self, job: Job[T]) -> T:
        with translated(self._server.place):
            pool = await self._opened()
            connection = await pool.acquire(timeout=COMMAND_S)
            try:
                return await job(connection)
            except (FencedError, ConflictError, ClaimTakenError):
                raise
            except BaseException:
                # A connection that the server closed has left the pool by itself. What is raised
                # must stay what the job raised: it says whether another try is allowed.
                with suppress(InterfaceError):
                    connection.terminate()
                if not self._closed:
                    await pool.expire_connections()
                raise
            finally:
                await pool.release(connection)

    async def _opened(self) -> asyncpg.Pool:
        async with self._opening:
            if self._closed:
                raise StoreUnavailableError("the store is closed")
            if self._pool is None:
                self._pool = await asyncpg.create_pool(
                    min_size=0,
                    max_size=self._most,
                    max_inactive_connection_lifetime=IDLE_S,
                    connect=self._connect,
                    reset=_keep,
                )
            return self._pool

    async def _connect(self, *_: object, **__: object) -> asyncpg.Connection:
        return await self._server.connect()


@asynccontextmanager
async def transaction(connection: asyncpg.Connection, place: str) -> AsyncIterator[None]:
    """BEGIN, then COMMIT or, after any error, ROLLBACK."""
    await connection.execute("BEGIN")
    try:
        yield
    except (FencedError, ConflictError, ClaimTakenError):
        await connection.execute("ROLLBACK")
        raise
    try:
        with translated(place):
            await connection.execute("COMMIT")
    except StoreUnavailableError as fault:
        raise UnknownOutcomeError(str(fault)) from fault


async def _keep(_: asyncpg.Connection) -> None:
    """Our sessions change no setting, so there is nothing to reset: a round trip saved."""
