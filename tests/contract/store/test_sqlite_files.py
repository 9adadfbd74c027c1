"""The SQLite store's files: permissions, locking, schema versions and invalid files."""

import asyncio
import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import Connection, text

from intertie.errors import IntertieError, Reason
from serverlib.migrations import Migrations
from serverlib.model.store import Put, ShardCommit
from serverlib.store.erase import RowEraser
from serverlib.store.lock import StateDirLock
from serverlib.store.open import open_store
from serverlib.store.sql.migrations import MIGRATIONS, SqlStep
from serverlib.store.sql.sqlite import SqliteDatabase
from tests.support.canaries import files_that_keep

NEWEST = MIGRATIONS.newest


async def test_files_are_private(tmp_path: Path) -> None:
    directory = tmp_path / "deep" / "state"
    store = open_store(f"sqlite:///{directory}/store.db")
    await store.acquire(0)
    assert directory.stat().st_mode & 0o777 == 0o700
    files = {path.name: path.stat().st_mode & 0o777 for path in directory.iterdir()}
    assert files == dict.fromkeys(["lock", "store.db", "store.db-shm", "store.db-wal"], 0o600)
    await store.close()


async def test_deletions_outlast_a_reader_and_leave_threads_for_other_work(tmp_path: Path) -> None:
    database = SqliteDatabase(tmp_path / "store.db")
    url = f"sqlite:///{database.path}"
    await open_store(url).close()
    with closing(database.connect_writer()) as writer, closing(database.connect_reader()) as reader:
        writer.execute("INSERT INTO meta VALUES ('row', 'the canary')")
        assert database.truncate_wal()
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM meta").fetchall()
        writer.execute("DELETE FROM meta WHERE name = 'row'")
        assert not database.truncate_wal(attempts=1)

        eraser = RowEraser(url)
        # The default executor has at most 32 threads, and uploads need one of them.
        deletions = [asyncio.create_task(eraser.erase()) for _ in range(40)]
        await asyncio.sleep(0)
        assert await asyncio.to_thread(database.path.exists)
        assert not any(deletion.done() for deletion in deletions)

        # The reader stays for several attempts.
        asyncio.get_running_loop().call_later(1.2, reader.rollback)
        await asyncio.gather(*deletions)

        assert not files_that_keep(tmp_path, "the canary")


@pytest.mark.parametrize("restarts", [False, True])
async def test_deleted_rows_are_erased_when_a_long_reader_has_left(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restarts: bool
) -> None:
    monkeypatch.setattr(SqliteDatabase.truncate_wal, "__defaults__", (1, 1))
    database = SqliteDatabase(tmp_path / "store.db")
    url = f"sqlite:///{database.path}"
    await open_store(url).close()
    eraser = RowEraser(url)
    await eraser.finish()
    with closing(database.connect_writer()) as writer, closing(database.connect_reader()) as reader:
        writer.execute("INSERT INTO meta VALUES ('row', 'the canary')")
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM meta").fetchall()
        writer.execute("DELETE FROM meta WHERE name = 'row'")
        await eraser.erase()
        if restarts:
            eraser = RowEraser(url)
        await eraser.finish()
        assert files_that_keep(tmp_path, "the canary")

        reader.rollback()
        await eraser.finish()
        assert not files_that_keep(tmp_path, "the canary")


async def test_an_existing_directory_keeps_its_mode(tmp_path: Path) -> None:
    tmp_path.chmod(0o750)
    await open_store(f"sqlite:///{tmp_path}/store.db").close()
    assert tmp_path.stat().st_mode & 0o777 == 0o750


async def test_second_process_is_refused_with_the_holder_pid(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/store.db"
    store = open_store(url)
    with pytest.raises(IntertieError) as caught:
        open_store(url)
    assert caught.value.reason is Reason.STATE_DIR_IN_USE
    assert caught.value.metadata["pid"] == str(os.getpid())
    await store.close()
    await open_store(url).close()


def test_lock_file_of_a_dead_process_is_reused(tmp_path: Path) -> None:
    (tmp_path / "lock").write_text("123456789 and more\n", encoding="ascii")
    lock = StateDirLock(tmp_path)
    assert (tmp_path / "lock").read_text(encoding="ascii") == f"{os.getpid()}\n"
    lock.release()
    lock.release()


async def test_newer_schema_is_refused_with_both_versions(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/store.db"
    await open_store(url).close()
    with sqlite3.connect(tmp_path / "store.db") as connection:
        connection.execute("UPDATE meta SET value = '99' WHERE name = 'schema_version'")
    connection.close()
    for _ in range(2):  # the error must release the lock
        with pytest.raises(IntertieError) as caught:
            open_store(url)
        assert caught.value.reason is Reason.STATE_DIR_NEWER
        assert caught.value.metadata["found"] == "99"
        assert caught.value.metadata["newest_known"] == str(NEWEST)
        assert "newer" in caught.value.remedy


def _add_column(connection: Connection, _report: object) -> None:
    connection.execute(text("ALTER TABLE claims ADD COLUMN note TEXT NOT NULL DEFAULT 'old'"))


def _break_half_way(connection: Connection, _report: object) -> None:
    connection.execute(text("CREATE TABLE half (x INTEGER)"))
    connection.execute(text("CREATE TABLE half (x INTEGER)"))


def _with_steps(*steps: SqlStep) -> Migrations[SqlStep]:
    return Migrations(MIGRATIONS.oldest, (*MIGRATIONS.steps, *steps))


def _query(path: Path, sql: str) -> list[tuple[object, ...]]:
    connection = sqlite3.connect(path)
    try:
        return connection.execute(sql).fetchall()
    finally:
        connection.close()


async def test_migration_keeps_existing_rows(tmp_path: Path) -> None:
    path = tmp_path / "store.db"
    store = open_store(f"sqlite:///{path}")
    await store.acquire(0)
    await store.commit([ShardCommit(0, 1, 0, [Put("task", "t", b"kept")])])
    await store.close()
    for _ in range(2):  # the second run does nothing
        SqliteDatabase(path).migrate(_with_steps(_add_column))
    assert _query(path, "SELECT value FROM meta WHERE name = 'schema_version'") == [
        (str(NEWEST + 1),)
    ]
    assert _query(path, "SELECT body FROM rows") == [(b"kept",)]
    assert _query(path, "SELECT note FROM claims") == []


def test_failed_migration_is_rolled_back(tmp_path: Path) -> None:
    path = tmp_path / "store.db"
    database = SqliteDatabase(path)
    database.create()
    with pytest.raises(Exception, match="half"):
        database.migrate(_with_steps(_add_column, _break_half_way))
    assert _query(path, "SELECT value FROM meta WHERE name = 'schema_version'") == [
        (str(NEWEST + 1),)
    ]
    assert _query(path, "SELECT name FROM sqlite_master WHERE name = 'half'") == []


def test_non_database_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "store.db").write_text("no database " * 1000, encoding="ascii")
    with pytest.raises(IntertieError) as caught:
        open_store(f"sqlite:///{tmp_path}/store.db")
    assert caught.value.reason is Reason.CONFIG_INVALID
    assert "store.db" in caught.value.message


async def test_the_memory_store_has_a_url(tmp_path: Path) -> None:
    store = open_store("memory:")
    assert (await store.acquire(0)).epoch == 1
    await store.close()


@pytest.mark.parametrize(
    "url",
    ["", "sqlite:///", "sqlite://store.db", "mysql://u:secret@h/d", "postgresql://u:secret@h"],
)
def test_invalid_url_is_refused_without_its_password(url: str) -> None:
    with pytest.raises(IntertieError) as caught:
        open_store(url)
    assert caught.value.reason is Reason.CONFIG_INVALID
    assert "secret" not in str(caught.value)
    assert "sqlite:///PATH" in caught.value.remedy


@pytest.mark.parametrize("state", ["stopped", "crashed"])
@pytest.mark.parametrize(
    ("version", "reason"), [(3, Reason.STATE_DIR_OLDER), (NEWEST + 1, Reason.STATE_DIR_NEWER)]
)
async def test_a_store_of_another_version_is_refused_and_left_unchanged(
    tmp_path: Path, state: str, version: int, reason: Reason
) -> None:
    path = tmp_path / "stopped" / "store.db"
    await open_store(f"sqlite:///{path}").close()
    path.with_name("lock").write_text("1\n")
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("UPDATE meta SET value = ? WHERE name = 'schema_version'", (version,))
        connection.execute("PRAGMA wal_checkpoint").fetchall()
        connection.execute("INSERT INTO meta VALUES ('only in the WAL', '')")
        shutil.copytree(path.parent, tmp_path / "crashed")
    directory = tmp_path / state
    before = {file: file.read_bytes() for file in directory.iterdir()}

    with pytest.raises(IntertieError) as caught:
        open_store(f"sqlite:///{directory}/store.db")

    assert caught.value.reason is reason
    assert str(directory) in caught.value.message
    assert f"format version {version}" in caught.value.message
    assert {file: file.read_bytes() for file in directory.iterdir()} == before
