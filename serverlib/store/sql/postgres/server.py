"""PostgreSQL connection settings and schema migration.

A URL may list several hosts (`host1,host2`). Each new connection finds the primary, so a failover
needs no configuration change.
"""

import asyncio
import os
import socket
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qs, urlsplit

import asyncpg
from sqlalchemy import Connection, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.pool import NullPool

from intertie.base.logs import logger
from intertie.errors import Reason, error
from serverlib.migrations import Migrations
from serverlib.store.sql.migrations import MIGRATIONS, SqlStep, migrate
from serverlib.store.sql.postgres.errors import translate_errors
from serverlib.store.sql.postgres.statements import ArrayStatements

CONNECT_S = 5.0
COMMAND_S = 30.0
"""Statement timeout. The outcome of a statement that times out is unknown."""
MIGRATION_LOCK = 0x1E771E01
"""Key of the advisory lock that serializes migrations."""

# Acknowledgements require synchronous commits. Keep stronger settings such as remote_apply.
_DURABLE = (
    "SELECT set_config('synchronous_commit', 'on', false)"
    " WHERE current_setting('synchronous_commit') IN ('off', 'local')"
)
_SETTINGS = {
    "default_transaction_isolation": "read committed",
    # A frozen process must not keep row locks that block the next leader.
    "idle_in_transaction_session_timeout": "5s",
    "statement_timeout": f"{int(COMMAND_S)}s",
    "tcp_keepalives_idle": "5",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "3",
    "jit": "off",
}
_SET_ALL = "; ".join(f"SET {name} = '{value}'" for name, value in _SETTINGS.items())
"""Not startup parameters, which PgBouncer refuses."""

log = logger(__name__)


class PostgresServer:
    """Opens connections to one database. The caller closes them.

    Raises:
        IntertieError: CONFIG_INVALID if the URL is malformed or has no database name.
    """

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        database = parts.path.removeprefix("/")
        if not database:
            raise _invalid("The store URL has no database name.")
        self.location = f"{parts.netloc.rpartition('@')[2] or 'local'}/{database}"  # no password
        self.statements = ArrayStatements()
        self._url = url
        self._url_options = parse_qs(parts.query)

    async def connect(self) -> asyncpg.Connection:
        """Connect to the primary, with synchronous commits enabled."""
        primary = None if "target_session_attrs" in self._url_options else "primary"
        connection = await asyncpg.connect(
            self._url,
            timeout=CONNECT_S,
            command_timeout=COMMAND_S,
            server_settings={"application_name": application_name()},
            target_session_attrs=primary,
        )
        try:
            await connection.execute(f"{_SET_ALL}; {_DURABLE}")
        except BaseException:
            connection.terminate()
            raise
        return connection

    def migrate(self, migrations: Migrations[SqlStep] = MIGRATIONS) -> None:
        """Migrate to the current schema. Blocks. Safe to call from several processes."""
        # Use a new thread, because the caller's thread may already run an event loop.
        with ThreadPoolExecutor(1, thread_name_prefix="store-migration") as executor:
            executor.submit(asyncio.run, self._migrate(migrations)).result()

    async def _migrate(self, migrations: Migrations[SqlStep]) -> None:
        with translate_errors(self.location):
            await self.check()
            engine = create_async_engine(
                "postgresql+asyncpg://", async_creator=self.connect, poolclass=NullPool
            )
            try:
                async with engine.connect() as connection:
                    await connection.run_sync(
                        lambda sync: _migrate_locked(sync, migrations, self.location)
                    )
            except DBAPIError as wrapped:
                driver = wrapped.orig
                raise (driver.__cause__ if driver is not None else None) or wrapped from None
            finally:
                await engine.dispose()

    async def check(self) -> None:
        """Check that the URL works, and warn if the server has fsync disabled."""
        try:
            connection = await self.connect()
        except (
            asyncpg.InvalidCatalogNameError,
            asyncpg.InvalidAuthorizationSpecificationError,
        ) as e:
            raise _invalid(f"{self.location} rejected the connection: {e}") from e
        except (asyncpg.ClientConfigurationError, ValueError) as e:
            raise _invalid(f"The store URL is invalid: {type(e).__name__}.") from e
        try:
            if await connection.fetchval("SHOW fsync") == "off":
                log.warning("the database runs without fsync; acknowledged changes may be lost")
        finally:
            await connection.close()


def application_name() -> str:
    """Return the name of this process's sessions in pg_stat_activity."""
    return f"intertie {os.getpid()} at {socket.gethostname()}"[:63]


def _migrate_locked(connection: Connection, migrations: Migrations[SqlStep], location: str) -> None:
    """Migrate under an advisory lock, which is released when the connection closes."""
    connection.execute(text("SELECT pg_advisory_lock(:key)"), {"key": MIGRATION_LOCK})
    connection.commit()
    migrate(connection, migrations, location)


def _invalid(message: str) -> Exception:
    return error(
        Reason.CONFIG_INVALID,
        message,
        remedy="Use postgresql://USER:PASSWORD@HOST/DATABASE, memory: or sqlite:///PATH.",
        metadata={"scheme": "postgresql"},
    )
