"""The SQL statements are portable, and their query plans use indexes."""

import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from sqlalchemy import Dialect
from sqlalchemy.dialects import sqlite
from sqlalchemy.dialects.postgresql.base import PGDialect

from serverlib.model.store import Change, Delete, Event, NameClaim, Put, ShardCommit
from serverlib.store.sql import bulk
from serverlib.store.sql.sqlite import SqliteDatabase
from serverlib.store.sql.statements import Statements

_postgresql: Callable[..., Dialect] = PGDialect
_PLACEHOLDERS = {
    "read_head": 1,
    "bump_epoch": 1,
    "get": 3,
    "events": 3,
    "events_of_key": 4,
}


@pytest.mark.parametrize(
    ("dialect", "mark"),
    [(sqlite.dialect(paramstyle="qmark"), "?"), (_postgresql(paramstyle="format"), "%s")],
    ids=["sqlite", "postgresql"],
)
def test_both_dialects_bind_the_same_arguments(dialect: Dialect, mark: str) -> None:
    statements = Statements(dialect)
    for name, count in _PLACEHOLDERS.items():
        assert getattr(statements, name).count(mark) == count, name
    assert statements.purge_claims.count(mark) == 3
    assert statements.scan(from_start=True).count(mark) == 4
    assert statements.list_rows(bounded=False, descending=True).count(mark) == 4
    assert statements.list_rows(bounded=True, descending=False).count(mark) == 5


@pytest.fixture
def database(tmp_path: Path) -> SqliteDatabase:
    created = SqliteDatabase(tmp_path / "store.db")
    created.create()
    created.migrate()
    return created


@pytest.fixture
def connection(database: SqliteDatabase) -> Iterator[sqlite3.Connection]:
    opened = database.connect_writer()
    yield opened
    opened.close()


def test_no_read_sorts_or_scans_a_table(
    database: SqliteDatabase, connection: sqlite3.Connection
) -> None:
    statements = database.statements
    expected_index = {
        statements.get: "sqlite_autoindex_rows_1",
        statements.scan(from_start=True): "sqlite_autoindex_rows_1",
        statements.scan(from_start=False): "sqlite_autoindex_rows_1",
        statements.list_rows(bounded=True, descending=True): "rows_listed",
        statements.list_rows(bounded=False, descending=False): "rows_listed",
        statements.events: "sqlite_autoindex_events_1",
        statements.events_of_key: "events_of_key",
    }
    for sql, index in expected_index.items():
        plan = connection.execute(f"EXPLAIN QUERY PLAN {sql}", ("x",) * sql.count("?")).fetchall()
        (step,) = [row[3] for row in plan]
        assert step.startswith("SEARCH"), sql
        assert index in step, sql


def test_claims_are_read_by_primary_key(connection: sqlite3.Connection) -> None:
    plan = connection.execute(f"EXPLAIN QUERY PLAN {bulk.READ_CLAIMS}", ("[]",)).fetchall()
    assert plan[-1][3] == "SEARCH claims USING PRIMARY KEY (space=? AND name=?)"


def test_commit_scans_no_table(connection: sqlite3.Connection) -> None:
    """A trigger has no query plan, so count the virtual machine steps instead."""
    connection.execute("INSERT INTO shards VALUES (0, 1, 0)")
    puts = [Put("kind", f"{i}", b"x", "scope", f"{i}") for i in range(2_000)]
    connection.execute(bulk.COMMIT, bulk.commit_arguments([ShardCommit(0, 1, 0, puts)]))
    steps: list[None] = []
    connection.set_progress_handler(lambda: steps.append(None), 100)
    changes: list[Change] = [
        Delete("kind", "7"),
        Put("kind", "8", b"y"),
        NameClaim("space", "name", "", "", 0),
    ]
    small = ShardCommit(0, 1, 1, changes, [Event("key", "", b"")])
    connection.execute(bulk.COMMIT, bulk.commit_arguments([small]))
    assert len(steps) < 10


def test_a_reading_connection_cannot_write(
    database: SqliteDatabase, connection: sqlite3.Connection
) -> None:
    reader = database.connect_reader()
    with pytest.raises(sqlite3.OperationalError, match="readonly"):
        reader.execute("DELETE FROM meta")
    reader.close()


def test_the_writer_is_durable_at_commit(connection: sqlite3.Connection) -> None:
    assert connection.execute("PRAGMA journal_mode").fetchone() == ("wal",)
    assert connection.execute("PRAGMA synchronous").fetchone() == (2,)
