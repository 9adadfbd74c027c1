"""Open a store by URL. The change logs of every store are hash-chained."""

from importlib import import_module
from pathlib import Path
from types import ModuleType

from intertie.base.sqlite_errors import translate_errors
from intertie.errors import Reason, error
from serverlib.model.store import Store
from serverlib.store.chained import ChainedStore
from serverlib.store.lock import StateDirLock
from serverlib.store.memory import MemoryStore
from serverlib.store.sql.sqlite import SqliteDatabase
from serverlib.store.sql.store import SqliteStore

_SQLITE = "sqlite:///"
_POSTGRES = ("postgresql://", "postgres://")


def open_store(url: str, *, shared: bool = False) -> Store:
    """Open, lock and migrate a store. This blocks, so call it before the event loop starts serving.

    Args:
        url: `memory:`, `sqlite:///relative/path`, `sqlite:////absolute/path` or
            `postgresql://user:password@host[,host...]/database`. The directory of an SQLite file is
            created with mode 0700 if missing, and locked until `close`. A PostgreSQL database is
            locked at the first `acquire`.
        shared: Whether other replicas may use the same database. PostgreSQL only.

    Raises:
        IntertieError: CONFIG_INVALID, STATE_DIR_IN_USE, STATE_DIR_OLDER or STATE_DIR_NEWER;
            WRONG_STATE for the old or the unfinished side of a move to PostgreSQL.
        StoreUnavailableError: The disk or the database is unavailable.
    """
    return ChainedStore(_open(url, shared=shared))


def is_postgres(url: str) -> bool:
    """Return whether a store's URL names a PostgreSQL database."""
    return url.startswith(_POSTGRES)


def sqlite_path(url: str) -> Path | None:
    """Return the file of an SQLite store, or None for another store."""
    return Path(url.removeprefix(_SQLITE)) if url.startswith(_SQLITE) else None


def _open(url: str, *, shared: bool) -> Store:
    if url == "memory:":
        return MemoryStore()
    if url.startswith(_SQLITE) and url != _SQLITE:
        return _open_sqlite(Path(url.removeprefix(_SQLITE)))
    if url.startswith(_POSTGRES):
        return _open_postgres(url, shared=shared)
    assert not shared, "only PostgreSQL can be shared"
    raise _invalid(url, f"The store URL has the unsupported scheme {url.partition(':')[0]!r}.")


def _open_sqlite(path: Path) -> SqliteStore:
    database = SqliteDatabase(path)
    database.check_version()
    with translate_errors(str(path)):
        lock = StateDirLock(path.parent)
        try:
            database.create()
            database.migrate()
        except BaseException:
            lock.release()
            raise
    return SqliteStore(database, lock)


def import_postgres(name: str) -> ModuleType:
    """Import a module of the PostgreSQL store. Raises CONFIG_INVALID without the extra."""
    # Import lazily: asyncpg is optional, and it uses memory.
    try:
        return import_module(f"serverlib.store.sql.postgres.{name}")
    except ModuleNotFoundError as missing:
        raise error(
            Reason.CONFIG_INVALID,
            f"The PostgreSQL store needs {missing.name}, which is not installed.",
            remedy="Install it from a checkout: pip install ./client '.[postgres]'.",
            metadata={"scheme": "postgresql"},
        ) from missing


def _open_postgres(url: str, *, shared: bool) -> Store:
    database = import_postgres("server").PostgresServer(url)
    database.migrate()
    lock = import_postgres("lock").DatabaseLock(database, shared=shared)
    opened: Store = import_postgres("store").PostgresStore(database, lock)
    return opened


def _invalid(url: str, message: str) -> Exception:
    scheme = url.partition(":")[0]  # the rest may contain a password
    return error(
        Reason.CONFIG_INVALID,
        message if scheme else "The store's URL is empty.",
        remedy="Use memory:, sqlite:///PATH or postgresql://USER:PASSWORD@HOST/DATABASE.",
        metadata={"scheme": scheme},
    )
