"""Move a store from SQLite to PostgreSQL. The process may be killed at any point.

step                                   who can serve afterwards
1. mark the database as incomplete     SQLite
2. copy all tables in one transaction  SQLite; a repetition copies again
3. mark the SQLite file as moved       nobody; a repetition continues with step 4
4. remove the database's mark          PostgreSQL
"""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from intertie.base import lookup
from intertie.base.interfaces import IdSource
from intertie.base.sqlite_errors import translate_errors
from intertie.errors import Reason, error
from serverlib.store.lock import StateDirLock
from serverlib.store.open import import_postgres
from serverlib.store.sql.migrations import MOVED_TO
from serverlib.store.sql.sqlite import SqliteDatabase

_STORE_ID = "store_id"


def move_to_postgres(
    source: Path, url: str, ids: IdSource, on_progress: Callable[[str, int], None]
) -> int:
    """Move the store, and return the number of rows that this call has copied. Blocks.

    Args:
        source: The SQLite file. Its server must be stopped.
        url: An empty database, or the one of an interrupted call.
        ids: Generates the ID by which a repetition recognizes its database.
        on_progress: Receives the current table and the number of rows copied so far.

    Raises:
        IntertieError: STATE_DIR_IN_USE; ALREADY_EXISTS if the database is not empty; WRONG_STATE if
            the store was moved to another one.
        StoreUnavailableError: The disk or the database failed.
    """
    transfer = import_postgres("transfer")
    location = import_postgres("server").PostgresServer(url).location
    if not lookup.exists(source):
        remedy = "A server that has never started has nothing to move: set `store` and start it."
        raise error(Reason.NOT_FOUND, f"The store {source} does not exist.", remedy=remedy)
    SqliteDatabase(source).check_version()
    lock = StateDirLock(source.parent)
    try:
        with (
            translate_errors(str(source)),
            closing(sqlite3.connect(source, isolation_level=None)) as store,
        ):
            store.execute("PRAGMA synchronous=FULL")
            store.execute("INSERT OR IGNORE INTO meta VALUES (?, ?)", (_STORE_ID, ids.uuid7()))
            meta = dict(store.execute("SELECT name, value FROM meta"))
            if MOVED_TO in meta:
                if asyncio.run(transfer.finish(url, meta[_STORE_ID])):
                    return 0
                raise error(
                    Reason.WRONG_STATE,
                    f"{source} was moved to {meta[MOVED_TO]}, and {location} is not that database.",
                    remedy="Use that database. If it is lost, restore a backup.",
                )

            def retire() -> None:
                store.execute("INSERT INTO meta VALUES (?, ?)", (MOVED_TO, location))

            copy = transfer.load(
                source, url, meta[_STORE_ID], on_progress=on_progress, on_copied=retire
            )
            return int(asyncio.run(copy))
    finally:
        lock.release()
