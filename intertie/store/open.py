"""Opens a store by its URL: the only place that knows which kinds of store there are.

Whatever the kind, its change logs are chained (`intertie.store.chained`).
"""

from importlib import import_module
from pathlib import Path

from intertie.errors import Reason, error
from intertie.ports import Store
from intertie.store.chained import ChainedStore
from intertie.store.lock import StateDirLock
from intertie.store.memory import MemoryStore
from intertie.store.sql.errors import translated
from intertie.store.sql.sqlite import SqliteDatabase
from intertie.store.sql.store import SqliteStore

_SQLITE = "sqlite:///"
_POSTGRES = ("postgresql://", "postgres://")


def open_store(url: str, *, shared: bool = False) -> Store:
    """Open, lock and migrate a store. Blocks: call it before the event loop serves.

    Args:
        url: `memory:`, or `sqlite:///relative/path` or `sqlite:////absolute/path` of a file; its
            directory is the state directory, made (0700) if missing and locked until `close`; or
            `postgresql://user:password@host[,host...]/database`, which this process then owns alone
            from its first `acquire` on.
        shared: whether other processes may own shards of it too; PostgreSQL only.

    Raises:
        IntertieError: CONFIG_INVALID, STATE_DIR_IN_USE or STATE_DIR_NEWER.
        StoreUnavailableError: the disk refused.
    """
    return ChainedStore(_open(url, shared=shared))


def _open(url: str, *, shared: bool) -> Store:
    if url == "memory:":
        return MemoryStore()
    if url.startswith(_SQLITE) and url != _SQLITE:
        return _open_sqlite(Path(url.removeprefix(_SQLITE)))
    if url.startswith(_POSTGRES):
        return _open_postgres(url, shared=shared)
    assert not shared, "only PostgreSQL is shared"
    raise _invalid(url, f"The store URL's scheme {url.partition(':')[0]!r} names no kind of store.")


def _open_sqlite(path: Path) -> SqliteStore:
    with translated(str(path)):
        lock = StateDirLock(path.parent)
        try:
            database = SqliteDatabase(path)
            database.create()
            database.migrate()
        except BaseException:
            lock.release()
            raise
    return SqliteStore(database, lock)


def _open_postgres(url: str, *, shared: bool) -> Store:
    # Imported here: asyncpg is an extra, and costs memory that the others need not pay.
    try:
        server = import_module("intertie.store.sql.postgres.server")
        store = import_module("intertie.store.sql.postgres.store")
        sole = import_module("intertie.store.sql.postgres.lock")
    except ModuleNotFoundError as missing:
        raise error(
            Reason.CONFIG_INVALID,
            f"The PostgreSQL store needs {missing.name}, which is not installed.",
            remedy="Install it: pip install 'intertie[postgres]'.",
            metadata={"scheme": "postgresql"},
        ) from missing
    database = server.PostgresServer(url)
    database.migrate()
    opened: Store = store.PostgresStore(database, sole.SoleUse(database, shared=shared))
    return opened


def _invalid(url: str, message: str) -> Exception:
    scheme = url.partition(":")[0]  # the rest may hold a password
    return error(
        Reason.CONFIG_INVALID,
        message if scheme else "The store's URL is empty.",
        remedy="Use memory:, sqlite:///PATH or postgresql://USER:PASSWORD@HOST/DATABASE.",
        metadata={"scheme": scheme},
    )
