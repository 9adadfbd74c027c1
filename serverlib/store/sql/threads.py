"""Writer and reader threads for SQLite, each with its own connection."""

import asyncio
import sqlite3
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from intertie.base.interfaces import StoreUnavailableError
from intertie.base.sqlite_errors import translate_errors
from serverlib.store.sql.sqlite import SqliteDatabase
from serverlib.telemetry.cpu import ChargingExecutor

READER_THREADS = 2


@contextmanager
def transaction(connection: sqlite3.Connection) -> Iterator[sqlite3.Cursor]:
    """Run a transaction, and roll it back on any error."""
    cursor = connection.cursor()
    cursor.execute("BEGIN IMMEDIATE")
    try:
        yield cursor
        cursor.execute("COMMIT")
    except BaseException:
        # SQLite may have rolled back already if the disk is full.
        if connection.in_transaction:
            cursor.execute("ROLLBACK")
        raise
    finally:
        cursor.close()


class _Threads:
    """A thread pool that raises StoreUnavailableError after it is closed."""

    def __init__(self, database: SqliteDatabase, count: int, name: str) -> None:
        self._database = database
        self._executor = ChargingExecutor(count, thread_name_prefix=name)

    async def _submit[T](self, job: Callable[[], T]) -> T:
        try:
            future = self._executor.submit(job)
        except RuntimeError:
            raise StoreUnavailableError("the store is closed") from None
        return await asyncio.wrap_future(future)


class Writer(_Threads):
    """Runs jobs sequentially on the writer's connection.

    After a database error the connection is replaced, so the next job sees only what is on disk.
    """

    def __init__(self, database: SqliteDatabase) -> None:
        super().__init__(database, 1, "store-writer")
        self._connection: sqlite3.Connection | None = None

    async def run[T](self, job: Callable[[sqlite3.Connection], T]) -> T:
        """Run `job` in the writer's thread."""
        return await self._submit(lambda: self._run(job))

    def close(self) -> None:
        """Wait for running jobs, then close. Idempotent."""
        self._executor.shutdown(wait=True)
        self._drop_connection()

    def _run[T](self, job: Callable[[sqlite3.Connection], T]) -> T:
        with translate_errors(str(self._database.path)):
            try:
                if self._connection is None:
                    self._connection = self._database.connect_writer()
                return job(self._connection)
            except sqlite3.Error:
                self._drop_connection()
                raise

    def _drop_connection(self) -> None:
        if self._connection is not None:
            with suppress(sqlite3.Error):  # the final checkpoint may fail on a full disk
                self._connection.close()
            self._connection = None


class Readers(_Threads):
    """Runs queries. Each query sees every completed commit."""

    def __init__(self, database: SqliteDatabase) -> None:
        super().__init__(database, READER_THREADS, "store-reader")
        self._local = threading.local()
        self._connections: list[sqlite3.Connection] = []

    async def fetch(self, sql: str, arguments: Sequence[Any]) -> list[Any]:
        """Return all rows of a query."""
        return await self._submit(lambda: self._fetch(sql, arguments))

    def close(self) -> None:
        """Wait for running queries, then close. Idempotent."""
        self._executor.shutdown(wait=True)
        while self._connections:
            self._connections.pop().close()

    def _fetch(self, sql: str, arguments: Sequence[Any]) -> list[Any]:
        with translate_errors(str(self._database.path)):
            connection: sqlite3.Connection | None = getattr(self._local, "connection", None)
            if connection is None:
                connection = self._database.connect_reader()
                self._local.connection = connection
                self._connections.append(connection)
            return connection.execute(sql, arguments).fetchall()
