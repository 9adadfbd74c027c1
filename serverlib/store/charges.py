"""Open the tables of charges in the federation's SQLite or PostgreSQL database."""

import asyncio
import re
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Any

from intertie.billing.charges.database import EXACT_SUM, SqliteConnection, Write, conflict_error
from intertie.billing.charges.store import ChargeStore
from serverlib.telemetry.cpu import ChargingExecutor


async def open_charge_store(url: str) -> ChargeStore:
    """Connect to the database at a store's URL. `open_store` must have migrated it."""
    if url == "memory:":
        return await ChargeStore.create(SqliteConnection(":memory:", ChargingExecutor))
    if url.startswith("postgres"):
        return ChargeStore(_PostgresConnection(url))
    return ChargeStore(SqliteConnection(url.removeprefix("sqlite:///"), ChargingExecutor))


class _PostgresConnection:
    def __init__(self, url: str) -> None:
        # asyncpg is optional.
        self._server = import_module("serverlib.store.sql.postgres.server").PostgresServer(url)
        self._errors = import_module("serverlib.store.sql.postgres.errors")
        self._lock = asyncio.Lock()
        self._connection: Any = None

    async def fetch(self, sql: str, *parameters: object) -> Sequence[Any]:
        sql = EXACT_SUM.sub(r"sum(\1::numeric)", sql)
        rows: list[Any] = await self._run(lambda: self._connection.fetch(sql, *parameters))
        return rows

    async def write(self, writes: Sequence[Write]) -> None:
        async def commit() -> None:
            async with self._connection.transaction():
                for sql, rows in writes:
                    exact = re.sub(r"exact_add\((\S+), (\S+)\)", r"\1::numeric + \2::numeric", sql)
                    await self._connection.executemany(exact, rows)

        await self._run(commit)

    async def close(self) -> None:
        if self._connection is not None:
            self._connection.terminate()
            self._connection = None

    async def _run(self, job: Callable[[], Any]) -> Any:  # noqa: ANN401 - asyncpg has no types
        async with self._lock:
            with self._errors.translate_errors(self._server.location):
                try:
                    if self._connection is None or self._connection.is_closed():
                        self._connection = await self._server.connect()
                    return await job()
                except BaseException as exc:
                    await self.close()  # After a failover, the next call finds the new primary.
                    if str(getattr(exc, "sqlstate", "")).startswith("23"):  # A constraint.
                        raise conflict_error(exc) from exc
                    raise
