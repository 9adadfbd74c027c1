"""Copy all tables between an SQLite file and a PostgreSQL database.

A database is marked as `INCOMPLETE` before the copy starts, and no server opens it until the mark
is removed. Only a copy from the same origin may overwrite a marked database.

All functions raise StoreUnavailableError if a database fails.
"""

import sqlite3
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import asyncpg

from intertie.errors import Reason, error
from serverlib.store.owner import OWNER_ROW
from serverlib.store.sql.migrations import INCOMPLETE, MIGRATIONS, check_usable
from serverlib.store.sql.postgres.errors import translate_errors
from serverlib.store.sql.postgres.lock import DatabaseLock
from serverlib.store.sql.postgres.server import PostgresServer
from serverlib.store.sql.sqlite import SqliteDatabase

_ORIGIN = "copied_from"
_WITH_CHARGES = 7
"""Before this version, a database can have tables of charges that no step has created."""
_BATCH_ROWS, _BATCH_BYTES = 5_000, 4 << 20
_PUT_META = "INSERT INTO meta VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET value = $2"
_HAS_TABLE = "SELECT to_regclass($1) IS NOT NULL"


@asynccontextmanager
async def _connect(url: str) -> AsyncIterator[asyncpg.Connection]:
    server = PostgresServer(url)
    with translate_errors(server.location):
        await server.check()
        connection = await server.connect()
        try:
            # Between two statements, the copy waits for the local disk.
            await connection.execute("SET idle_in_transaction_session_timeout = '10min'")
            yield connection
        finally:
            connection.terminate()


async def size_bytes(url: str) -> int:
    """Return the size of the database on its server's disk."""
    async with _connect(url) as connection:
        return int(await connection.fetchval("SELECT pg_database_size(current_database())"))


async def dump(url: str, target: Path) -> None:
    """Write a snapshot of the database to a new file, unless no server has used the database."""
    async with (
        _connect(url) as connection,
        connection.transaction(isolation="repeatable_read", readonly=True),
    ):
        if not await connection.fetchval(_HAS_TABLE, "meta"):
            return
        meta, location = await _read_meta(connection), PostgresServer(url).location
        check_usable(meta, location)
        version = int(meta["schema_version"])
        MIGRATIONS.check(version, location)
        database = SqliteDatabase(target)
        database.create()
        database.migrate(MIGRATIONS.up_to(max(version, _WITH_CHARGES)))
        with closing(sqlite3.connect(target)) as copy, copy:
            copy.execute("PRAGMA journal_mode=DELETE").fetchall()
            copy.execute("UPDATE meta SET value = ? WHERE name = 'schema_version'", (str(version),))
            for table, columns in _tables(copy).items():
                # A backup made before an upgrade must suit the old version, which has fewer tables.
                if not await connection.fetchval(_HAS_TABLE, table):
                    copy.execute(f"DROP TABLE {table}")
                    continue
                copy.execute(f"DELETE FROM {table}")  # noqa: S608 - our own table
                insert = f"INSERT INTO {table} VALUES ({', '.join('?' * len(columns))})"  # noqa: S608 - the same
                cursor = await connection.cursor(_select(table, columns))
                while rows := await cursor.fetch(500):
                    copy.executemany(insert, map(tuple, rows))


async def load(
    source: Path,
    url: str,
    origin: str,
    *,
    on_progress: Callable[[str, int], None] = lambda *_: None,
    on_copied: Callable[[], None] = lambda: None,
) -> int:
    """Copy a store into an empty database, in one transaction. Return the number of rows.

    Args:
        source: An SQLite store that no server uses.
        url: The database.
        origin: Identifies the source, so that an interrupted copy can be repeated.
        on_progress: Receives the current table and the number of rows copied so far.
        on_copied: Called when the copy is durable, but before a server can open it.

    Raises:
        IntertieError: ALREADY_EXISTS or STATE_DIR_IN_USE if the database is used.
    """
    SqliteDatabase(source).migrate()
    count = 0
    with closing(sqlite3.connect(source)) as store:
        tables = _tables(store)
        async with _claim(url, origin) as connection:
            async with connection.transaction():
                for table, columns in tables.items():
                    await connection.execute(f"TRUNCATE {table}")
                    for rows in _batches(store.execute(_select(table, columns))):
                        await connection.copy_records_to_table(table, records=rows, columns=columns)
                        count += len(rows)
                        on_progress(table, count)
                    await connection.execute(f"ANALYZE {table}")
            store.close()
            on_copied()
            await connection.execute("DELETE FROM meta WHERE name = $1", INCOMPLETE)
    return count


@asynccontextmanager
async def _claim(url: str, origin: str) -> AsyncIterator[asyncpg.Connection]:
    """Lock the database, check that it is unused, and mark it as incomplete."""
    server = PostgresServer(url)
    lock = DatabaseLock(server)
    async with _connect(url) as connection:
        try:
            await lock.ensure()
            meta = await _read_meta(connection)
            if INCOMPLETE in meta:
                is_used = meta[_ORIGIN] != origin
            else:
                is_used = bool(meta) and await connection.fetchval("SELECT count(*) FROM shards")
            if is_used:
                raise error(
                    Reason.ALREADY_EXISTS,
                    f"The database {server.location} already holds the state of a server.",
                    remedy="Use an empty database. To restore a host whose database has survived, "
                    "pass --keep-store to `intertie server backup restore`.",
                )
            if INCOMPLETE not in meta:
                server.migrate()
                await connection.executemany(_PUT_META, [(INCOMPLETE, ""), (_ORIGIN, origin)])
            yield connection
        finally:
            await lock.close()


async def finish(url: str, origin: str) -> bool:
    """Open a database to servers if it was copied from `origin`, and return whether it was."""
    async with _connect(url) as connection:
        if (await _read_meta(connection)).get(_ORIGIN) != origin:
            return False
        await connection.execute("DELETE FROM meta WHERE name = $1", INCOMPLETE)
        return True


async def check_same_store(snapshot: Path, url: str) -> None:
    """Raise WRONG_STATE if the database is empty, or its owner or history is not the snapshot's."""
    location = PostgresServer(url).location
    event = "SELECT body FROM events WHERE shard = $1 AND seq = $2"
    row = "SELECT body FROM rows WHERE shard = $1 AND kind = $2 AND key = $3"
    async with _connect(url) as connection:
        if not await _read_meta(connection):
            remedy = "Omit --keep-store, so that the store is restored too."
            raise error(Reason.WRONG_STATE, f"The database {location} is empty.", remedy=remedy)
        heads = dict(map(tuple, await connection.fetch("SELECT shard, last_seq FROM shards")))
        with closing(sqlite3.connect(snapshot)) as saved:
            queries: list[tuple[str, tuple[object, ...]]] = [(row, OWNER_ROW)]
            # Change logs are hash-chained, so the newest common entry stands for all earlier ones.
            for shard, last_seq in saved.execute("SELECT shard, last_seq FROM shards"):
                queries.append((event, (shard, min(last_seq, heads.get(shard, 0)))))
            for sql, arguments in queries:
                ours = saved.execute(sql.replace("$", "?"), arguments).fetchone()
                theirs = await connection.fetchrow(sql, *arguments)
                if ours and theirs and ours[0] != theirs[0]:
                    raise error(
                        Reason.WRONG_STATE,
                        f"The database {location} belongs to another server than this backup.",
                        remedy="Check the backup with `intertie server backup inspect`.",
                    )


async def _read_meta(connection: asyncpg.Connection) -> dict[str, str]:
    if not await connection.fetchval(_HAS_TABLE, "meta"):
        return {}
    return dict(map(tuple, await connection.fetch("SELECT name, value FROM meta")))


def _tables(store: sqlite3.Connection) -> dict[str, list[str]]:
    """Return the columns of each table but `meta`, which describes one database."""
    names = store.execute(
        "SELECT name FROM sqlite_master WHERE type = 'table' AND name <> 'meta'"
        " AND name NOT LIKE 'sqlite%' ORDER BY name"
    ).fetchall()
    columns = "SELECT name FROM pragma_table_info(?) ORDER BY cid"
    return {name: [row[0] for row in store.execute(columns, (name,))] for (name,) in names}


def _select(table: str, columns: list[str]) -> str:
    return f"SELECT {', '.join(columns)} FROM {table}"  # noqa: S608 - our own table


def _batches(rows: sqlite3.Cursor) -> Iterator[list[Any]]:
    """Group rows so that each statement ends well within its timeout."""
    batch: list[Any] = []
    size = 0
    for row in rows:
        batch.append(row)
        size += sum(len(value) for value in row if isinstance(value, bytes | str))
        if len(batch) == _BATCH_ROWS or size > _BATCH_BYTES:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch
