"""The migration from the store of 0.6, on SQLite and PostgreSQL."""

import json
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Connection, insert, select

from intertie.base.codec import decoder
from intertie.errors import IntertieError
from intertie.model.stored_items import LocationState
from intertie.model.task import Task
from serverlib.migrations import Migrations
from serverlib.store.open import import_postgres
from serverlib.store.sql import migration_6, schema_1
from serverlib.store.sql.migrations import MIGRATIONS, SqlStep
from serverlib.store.sql.sqlite import SqliteDatabase

Rows = Mapping[tuple[str, str], bytes]
SPEC = b'{"run":{"command":["\\u00e9"]}, "checkpoint":{"restore":"own"},"later":1.50}'
"""Decoding and encoding it would change its bytes."""
GANG = {"run": {"command": ["a"]}, "gang": {"nodes": 2}}
RUN = {"n": 1, "token": {"epoch": {"generation": 1, "n": 1}, "sub": 1}, "region": "eu"}


class OldStore:
    """A database with the schema of 0.6.1."""

    def __init__(self, migrate: Callable[[Migrations[SqlStep]], None]) -> None:
        self._migrate = migrate

    def create(self, rows: Rows) -> None:
        def fill(connection: Connection, _report: object) -> None:
            connection.execute(insert(schema_1.shards).values(shard=3, epoch=1, last_seq=0))
            for (kind, key), body in rows.items():
                values = {"kind": kind, "key": key, "scope": "", "ord": "", "body": body}
                connection.execute(insert(schema_1.rows).values(shard=3, **values))
            connection.commit()  # The version stays, because the step fails.
            raise LookupError

        with suppress(LookupError):
            self._migrate(Migrations(MIGRATIONS.oldest, (fill,)))

    def migrate(self) -> None:
        self._migrate(MIGRATIONS)

    def rows(self, *, is_migrated: bool) -> Rows:
        """Read the rows in a step that fails. It runs only if the version is as expected."""
        found = {}

        def read(connection: Connection, _report: object) -> None:
            for row in connection.execute(select(schema_1.rows)):
                found[row.kind, row.key] = row.body
            raise LookupError

        steps = MIGRATIONS.steps if is_migrated else ()
        with suppress(LookupError, IntertieError):
            self._migrate(Migrations(MIGRATIONS.oldest, (*steps, read)))
        return found


@pytest.fixture(params=["sqlite", "postgres"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> OldStore:
    if request.param == "postgres":
        url = request.getfixturevalue("postgres_url")
        return OldStore(import_postgres("server").PostgresServer(url).migrate)
    database = SqliteDatabase(tmp_path / "store.db")
    database.create()
    return OldStore(database.migrate)


def body(**fields: Any) -> bytes:
    return json.dumps(fields).encode()


def task(task_id: str, **fields: Any) -> bytes:
    return body(project="p", id=task_id, epoch={"generation": 1, "n": 1}, **fields)


def old_task(task_id: str) -> bytes:
    run = {**RUN, "holders": ["us"], "copied_to": ["cn"]}
    row = task(task_id, runs=[run], moved_payload={"sha256": "a" * 64, "regions": ["us"]})
    return row[:-1] + b', "spec":' + SPEC + b"}"


def test_old_rows_are_rewritten_once_even_after_a_crash(
    store: OldStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    untouched = {
        ("done", "merged"): task("merged", spec=GANG, runs=[RUN]),
        ("spec", "of-a-finished-array"): body(**GANG),
        ("task", "unfinished"): task("unfinished", spec=GANG),
        ("run", "unfinished"): body(task="t", request={"spec": GANG}),
        ("region", "eu"): body(id="eu", is_cataloged=True),
    }
    old = {(kind, key): old_task(key) for kind in ("task", "done") for key in "abc"}
    store.create(untouched | old)
    monkeypatch.setattr(migration_6, "_PAGE_ROWS", 2)
    with monkeypatch.context() as crash:
        crash.setattr(migration_6, "_with_items", lambda _, left=[b"{}"] * 4: left.pop())
        with pytest.raises(IndexError):
            store.migrate()
    assert store.rows(is_migrated=False) == untouched | old

    store.migrate()
    rows = store.rows(is_migrated=True)
    assert {key: row for key, row in rows.items() if key not in old} == untouched
    for key in old:
        assert SPEC in rows[key]
        migrated = decoder(Task)(rows[key])
        results, payload = migrated.items
        assert [(each.region, each.state) for each in results.locations] == [
            ("us", LocationState.PROVEN),
            ("eu", LocationState.RETIRED),
            ("cn", LocationState.SPARE),
        ]
        assert list(payload.intact_regions) == ["us"]
        assert (migrated.moved_payload, migrated.runs[0].holders) == (None, ())


def test_tasks_that_the_catalog_lacks_are_marked(
    store: OldStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(migration_6, "_PAGE_ROWS", 2)
    kept = {("done", key): task(key) for key in "abcde"}
    kept |= {("catalog", "b"): body(), ("catalog", "e"): body(), ("region", "eu"): body(id="eu")}
    store.create(kept | {("copying", "a"): task("a")})
    store.migrate()
    marks = {("unlisted", key): b'{"project":"p","id":"%s"}' % key.encode() for key in "acd"}
    assert store.rows(is_migrated=True) == kept | marks


@pytest.mark.parametrize("store", ["postgres"], indirect=True)
def test_replicas_may_start_together(store: OldStore) -> None:
    store.create({("done", "a"): old_task("a")})
    with ThreadPoolExecutor(3) as replicas:
        list(replicas.map(lambda _: store.migrate(), range(3)))
    assert len(decoder(Task)(store.rows(is_migrated=True)["done", "a"]).items) == 2
