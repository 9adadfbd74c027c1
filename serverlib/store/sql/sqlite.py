"""SQLite database files and connection settings."""

import os
import sqlite3
import time
from contextlib import closing, suppress
from pathlib import Path

from sqlalchemy import Connection, Engine, create_engine, event
from sqlalchemy.dialects.sqlite import dialect as sqlite_dialect
from sqlalchemy.exc import DBAPIError
from sqlalchemy.pool import NullPool

from intertie.base import lookup
from serverlib.migrations import Migrations
from serverlib.store.sql import bulk
from serverlib.store.sql.migrations import MIGRATIONS, SqlStep, migrate
from serverlib.store.sql.statements import Statements

_BUSY_TIMEOUT_S = 5.0
_CACHED_STATEMENTS = 256
_WAL_PAGES = 4000  # checkpoint every 16 MiB, so that hot pages are written back less often
_WAL_KEPT_BYTES = 64 << 20
_TRUNCATE_WAIT_MS = 250


class SqliteDatabase:
    """Opens connections to one database file. The caller closes them.

    It uses WAL with synchronous=FULL: commits are durable on return, and readers never block.
    """

    statements = Statements(sqlite_dialect(paramstyle="qmark"))

    def __init__(self, path: Path) -> None:
        self.path = path

    def check_version(self) -> None:
        """Raise STATE_DIR_OLDER or STATE_DIR_NEWER if the file cannot be opened. Changes no file.

        Even a read-only connection writes the -shm file, so this one is `immutable` and ignores the
        WAL. `migrate` reports whatever cannot be read in this way.
        """
        uri = f"{self.path.absolute().as_uri()}?mode=ro&immutable=1"
        with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True)) as connection:
            meta = dict(connection.execute("SELECT name, value FROM meta"))
            found = int(meta.get("schema_version", MIGRATIONS.oldest))
            if found == MIGRATIONS.oldest - 1 and lookup.exists(Path(f"{self.path}-wal")):
                return  # After a crash, the step to the oldest version can be only in the WAL.
            MIGRATIONS.check(found, str(self.path))

    def create(self) -> None:
        """Create the file with mode 0600. SQLite uses the same mode for -wal and -shm."""
        os.close(os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))

    def migrate(self, migrations: Migrations[SqlStep] = MIGRATIONS) -> None:
        """Migrate to the current schema."""
        engine = self._engine()
        try:
            with engine.connect() as connection:
                migrate(connection, migrations, str(self.path))
        except DBAPIError as wrapped:
            raise wrapped.orig or wrapped from None
        finally:
            engine.dispose()

    def connect_writer(self) -> sqlite3.Connection:
        """Open the writer's connection, in autocommit mode."""
        return self._connect_read_write(bulk.SETUP)

    def truncate_wal(self, attempts: int = 20, wait_ms: int = _TRUNCATE_WAIT_MS) -> bool:
        """Write the write-ahead log into the file and empty it. Return whether that succeeded.

        Until then, both files keep old pages. A reader or another checkpoint makes an attempt fail.
        """
        with closing(self._connect("rw", f"busy_timeout={wait_ms}")) as connection:
            for _ in range(attempts):
                [(is_busy, _, _)] = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
                if not is_busy:
                    return True
                # An attempt blocks the writer while it waits for readers, so let commits through.
                time.sleep(wait_ms / 1000)
        return False

    def connect_reader(self) -> sqlite3.Connection:
        """Open a read-only connection."""
        return self._connect("ro", "query_only=ON")

    def _connect_read_write(self, setup: str = "") -> sqlite3.Connection:
        # The page cache keeps SQLite's default of 2 MiB. A larger one fills with finished work, and
        # saves no time, because the kernel caches the file too.
        return self._connect(
            "rw",
            "journal_mode=WAL",
            "synchronous=FULL",
            f"wal_autocheckpoint={_WAL_PAGES}",
            f"journal_size_limit={_WAL_KEPT_BYTES}",
            "temp_store=MEMORY",
            "secure_delete=ON",
            setup=setup,
        )

    def _connect(self, mode: str, *settings: str, setup: str = "") -> sqlite3.Connection:
        # A connection is used by one thread at a time, but closed by another.
        connection = sqlite3.connect(
            f"{self.path.absolute().as_uri()}?mode={mode}",
            uri=True,
            timeout=_BUSY_TIMEOUT_S,
            isolation_level=None,
            check_same_thread=False,
            cached_statements=_CACHED_STATEMENTS,
        )
        try:
            for setting in settings:
                connection.execute(f"PRAGMA {setting}").fetchall()
            connection.executescript(setup)
        except BaseException:
            connection.close()
            raise
        return connection

    def _engine(self) -> Engine:
        engine = create_engine("sqlite://", creator=self._connect_read_write, poolclass=NullPool)

        @event.listens_for(engine, "begin")
        def _begin(connection: Connection) -> None:
            # The driver does not start a transaction for DDL.
            connection.exec_driver_sql("BEGIN IMMEDIATE")

        return engine
