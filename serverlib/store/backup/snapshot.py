"""Copy a consistent snapshot of any store into an SQLite file."""

import asyncio
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

from intertie.base import lookup
from intertie.base.sqlite_errors import translate_errors
from intertie.errors import Reason, error
from intertie.formats.text import format_size
from intertie.model.shards import FEDERATION_ENROLLMENT_SHARD
from serverlib.config import EtcdSection
from serverlib.etcd.channels import read_tls
from serverlib.etcd.client import EtcdClient
from serverlib.store.backup.archive import STATE, Shard
from serverlib.store.backup.source import BackupSource
from serverlib.store.ledger_rows import LEDGER_KIND, read_ledger
from serverlib.store.open import import_postgres, sqlite_path
from serverlib.store.sql.migrations import check_usable
from serverlib.store.sql.sqlite import SqliteDatabase


def snapshot_store(source: BackupSource, target: Path) -> tuple[int, tuple[Shard, ...]]:
    """Write the snapshot. Return its schema version and shard heads, or 0 if there is no store.

    Raises:
        IntertieError: NOT_FOUND if the server has run, but not with this store; STORE_UNAVAILABLE.
        StoreUnavailableError: The disk or the database failed.
    """
    database = sqlite_path(source.store_url)
    with translate_errors(str(database or target)):
        if database is None:
            transfer = import_postgres("transfer")
            _check_space(target.parent, asyncio.run(transfer.size_bytes(source.store_url)))
            asyncio.run(transfer.dump(source.store_url, target))
        elif lookup.exists(database):
            SqliteDatabase(database).check_version()
            _check_space(target.parent, database.stat().st_size)
            uri = f"{database.absolute().as_uri()}?mode=ro"
            with (
                closing(sqlite3.connect(uri, uri=True)) as live,
                closing(sqlite3.connect(target)) as copy,
            ):
                copy.execute("PRAGMA synchronous=OFF")  # Only the finished backup must be durable.
                live.backup(copy)  # one step reads one snapshot and does not block the writer
        if not lookup.exists(target):
            if not lookup.visible_names(source.paths[STATE]):
                return 0, ()
            problem = f"{database} does not exist" if database else "is an empty database"
            raise error(
                Reason.NOT_FOUND,
                f"The server has run, but its store {problem}.",
                remedy="If the server gets `store` from an environment variable, set it here too.",
            )
        with closing(sqlite3.connect(target)) as copy:
            copy.execute("PRAGMA journal_mode=DELETE").fetchall()  # one file, without a -wal file
            meta = dict(copy.execute("SELECT name, value FROM meta"))
            check_usable(meta, str(database or "The database"))
            if source.etcd.endpoints:
                _add_ledger(copy, source.etcd)
            rows = copy.execute("SELECT shard, epoch, last_seq FROM shards ORDER BY shard")
            return int(meta["schema_version"]), tuple(Shard(*row) for row in rows)


def _check_space(directory: Path, store_bytes: int) -> None:
    """Refuse a backup that would fill the disk, which the running server may need."""
    needed, free = 2 * store_bytes + (16 << 20), shutil.disk_usage(directory).free
    if free < needed:
        raise error(
            Reason.STORE_UNAVAILABLE,
            f"The backup needs {format_size(needed)} in {directory}, but "
            f"{format_size(free)} are free.",
            remedy="Free space there. It needs twice the size of the store while it is written.",
        )


def _add_ledger(copy: sqlite3.Connection, etcd: EtcdSection) -> None:
    """Add the bans, tokens and policies in etcd, as a federation without etcd stores them."""

    async def read() -> dict[str, bytes]:
        client = EtcdClient(etcd.endpoints, tls=read_tls(etcd.ca, etcd.cert, etcd.key))
        try:
            return await read_ledger(client)
        finally:
            await client.close()

    entries = asyncio.run(read()).items()
    with copy:
        copy.executemany(
            "INSERT OR REPLACE INTO rows VALUES (?, ?, ?, '', '', ?)",
            ((FEDERATION_ENROLLMENT_SHARD, LEDGER_KIND, key, value) for key, value in entries),
        )
