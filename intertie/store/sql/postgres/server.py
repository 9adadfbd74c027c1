"""PostgreSQL's side of the SQL store: its URL, its sessions' settings, its schema. Knows no table.

Servers may be several in one URL (`host1,host2`): the one that takes writes is found at each new
connection, so a failover needs no change here.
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

from intertie.errors import Reason, error
from intertie.store.sql.migrations import MIGRATIONS, Migration, migrate
from intertie.store.sql.postgres.errors import translated
from intertie.store.sql.postgres.statements import ArrayStatements
from intertie.telemetry.logs import logger

CONNECT_S = 5.0
COMMAND_S = 30.0
"""An answer that takes longer is taken for none: its outcome is unknown."""
MIGRATION_LOCK = 0x1E771E01
"""Key of the advisory lock under which one process at a time changes the schema."""

# A stronger setting (remote_apply) is the operator's choice; a weaker one would break every ack.
_DURABLE = (
    "SELECT set_config('synchronous_commit', 'on', false)"
    " WHERE current_setting('synchronous_commit') IN ('off', 'local')"
)
_SETTINGS = {
    "default_transaction_isolation": "read committed",
    # A frozen process must not hold its shards' rows against their next owner.
    "idle_in_transaction_session_timeout": "5s",
    "statement_timeout": f"{int(COMMAND_S)}s",
    "tcp_keepalives_idle": "5",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "3",
    "jit": "off",
}

_REFUSALS = (
    asyncpg.InvalidCatalogNameError,
    asyncpg.InvalidAuthorizationSpecificationError,
)

log = logger(__name__)


class PostgresServer:
    """Where the tables are. Opens connections; the caller closes them.

    Raises:
        IntertieError: CONFIG_INVALID, for a URL without a database, or one that is malformed.
    """

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        database = parts.path.removeprefix("/")
        if not database:
            raise _invalid("The store's URL names no database.")
        self.place = f"{parts.netloc.rpartition('@')[2] or 'local'}/{database}"  # no password
        self.statements = ArrayStatements()
        self._url = url
        self._told = parse_qs(parts.query)

    async def connect(self) -> asyncpg.Connection:
        """A connection to the server that takes writes; synchronous commits, whatever is set."""
        primary = None if "target_session_attrs" in self._told else "primary"
        connection = await asyncpg.connect(
            self._url,
            timeout=CONNECT_S,
            command_timeout=COMMAND_S,
            server_settings={**_SETTINGS, "application_name": application_name()},
            target_session_attrs=primary,
        )
        try:
            await connection.execute(_DURABLE)
        except BaseException:
            connection.terminate()
            raise
        return connection

    def migrate(self, migrations: tuple[Migration, ...] = MIGRATIONS) -> None:
        """Bring the tables to this version's schema; of several processes one does it. Blocks."""
        # In a thread of its own: the caller's may run an event loop.
        with ThreadPoolExecutor(1, thread_name_prefix="store-migration") as executor:
            executor.submit(asyncio.run, self._migrate(migrations)).result()

    async def _migrate(self, migrations: tuple[Migration, ...]) -> None:
        with translated(self.place):
            await self._check()
            engine = create_async_engine(
                "postgresql+asyncpg://", async_creator=self.connect, poolclass=NullPool
            )
            try:
                async with engine.connect() as connection:
                    await connection.run_sync(lambda sync: _locked(sync, migrations, self.place))
            except DBAPIError as wrapped:
                driver = wrapped.orig
                raise (driver.__cause__ if driver is not None else None) or wrapped from None
            finally:
                await engine.dispose()

    async def _check(self) -> None:
        """Say what makes the URL unusable, and warn of a server that forgets."""
        try:
            connection = await self.connect()
        except (
            asyncpg.InvalidCatalogNameError,
            asyncpg.InvalidAuthorizationSpecificationError,
        ) as e:
            raise _invalid(f"{self.place} is refused: {e}") from e
        except (asyncpg.ClientConfigurationError, ValueError) as e:
            raise _invalid(f"The store's URL is not usable: {type(e).__name__}.") from e
        try:
            if await connection.fetchval("SHOW fsync") == "off":
                log.warning("the database runs without fsync: what is acknowledged may be lost")
        finally:
            await connection.close()


def application_name() -> str:
    """By which a session is found in pg_stat_activity."""
    return f"intertie {os.getpid()} at {socket.gethostname()}"[:63]


def _locked(connection: Connection, migrations: tuple[Migration, ...], place: str) -> None:
    """Migrate under a lock of the session, which the server gives back with the connection."""
    connection.execute(text("SELECT pg_advisory_lock(:key)"), {"key": MIGRATION_LOCK})
    connection.commit()
    migrate(connection, migrations, place)


def _invalid(message: str) -> Exception:
    return error(
        Reason.CONFIG_INVALID,
        message,
        remedy="Use postgresql://USER:PASSWORD@HOST/DATABASE, memory: or sqlite:///PATH.",
        metadata={"scheme": "postgresql"},
    )
