"""The store's retry and error handling on top of `asyncpg.Pool`.

A connection is closed after any unexpected error, so that no half-finished transaction is reused.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import asyncpg
from asyncpg.exceptions import InterfaceError

from intertie.base.interfaces import FencedError, StoreUnavailableError
from serverlib.model.store import ConflictError
from serverlib.store.sql.postgres.errors import (
    ClaimTakenError,
    RetryableError,
    UnknownOutcomeError,
    translate_errors,
)
from serverlib.store.sql.postgres.server import COMMAND_S, CONNECT_S, PostgresServer

MAX_CONNECTIONS = 8
"""Maximum connections per process. PostgreSQL flushes concurrent commits together (group commit).
"""
IDLE_S = 300.0

type Job[T] = Callable[[asyncpg.Connection], Awaitable[T]]


class Connections:
    """A connection pool that is created on first use, in the event loop of that caller."""

    def __init__(self, server: PostgresServer, max_size: int = MAX_CONNECTIONS) -> None:
        self._server = server
        self._max_size = max_size
        self._opening = asyncio.Lock()
        self._pool: asyncpg.Pool | None = None
        self._closed = False

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._closed

    async def run[T](self, job: Job[T]) -> T:
        """Run `job`. Retry once if the connection was lost before the job could take effect.

        Raises:
            UnknownOutcomeError: COMMIT was sent, but no response arrived.
            StoreUnavailableError: The job changed nothing.
        """
        try:
            return await self._run(job)
        except RetryableError:
            return await self._run(job)

    async def fetch(self, sql: str, *arguments: object) -> list[Any]:
        """Return all rows of a query. The query sees every completed commit."""

        async def job(connection: asyncpg.Connection) -> list[Any]:
            return list(await connection.fetch(sql, *arguments))

        return await self.run(job)

    async def close(self) -> None:
        """Close the pool, waiting up to `CONNECT_S` for running jobs. Idempotent."""
        self._closed = True
        async with self._opening:
            pool, self._pool = self._pool, None
        if pool is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(CONNECT_S):
                    await pool.close()
            pool.terminate()

    async def _run[T](self, job: Job[T]) -> T:
        with translate_errors(self._server.location):
            pool = await self._get_pool()
            connection = await pool.acquire(timeout=COMMAND_S)
            try:
                return await job(connection)
            except FencedError, ConflictError, ClaimTakenError:
                raise
            except BaseException:
                # `terminate` fails if the server already closed the connection. Keep the job's
                # exception, because it determines whether a retry is safe.
                with suppress(InterfaceError):
                    connection.terminate()
                if not self._closed:
                    await pool.expire_connections()
                raise
            finally:
                await pool.release(connection)

    async def _get_pool(self) -> asyncpg.Pool:
        async with self._opening:
            if self._closed:
                raise StoreUnavailableError("the store is closed")
            if self._pool is None:
                self._pool = await asyncpg.create_pool(
                    min_size=0,
                    max_size=self._max_size,
                    max_inactive_connection_lifetime=IDLE_S,
                    connect=self._connect,
                    reset=_skip_reset,
                )
            return self._pool

    async def _connect(self, *_: object, **__: object) -> asyncpg.Connection:
        return await self._server.connect()


@asynccontextmanager
async def transaction(connection: asyncpg.Connection, location: str) -> AsyncIterator[None]:
    """Run a transaction. After an unexpected error, the pool closes the connection instead."""
    await connection.execute("BEGIN")
    try:
        yield
    except FencedError, ConflictError, ClaimTakenError:
        await connection.execute("ROLLBACK")
        raise
    try:
        with translate_errors(location):
            await connection.execute("COMMIT")
    except StoreUnavailableError as exc:
        raise UnknownOutcomeError(str(exc)) from exc


async def _skip_reset(_: asyncpg.Connection) -> None:
    """Skip the pool's connection reset. The store changes no session state; this saves a query."""
