"""The migration from the store of 0.6.1, on SQLite and PostgreSQL."""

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
from serverlib.store.open import import_postgres
from serverlib.store.sql import migration_6, schema_1
from serverlib.store.sql.migrations import MIGRATIONS, Migration
from serverlib.store.sql.sqlite import SqliteDatabase

Rows = Mapping[tuple[str, str], bytes]
SPEC = b'{"run":{"command":["\\u00e9"]}, "checkpoint":{"restore":"own"},"later":1.50}'
"""Decoding and encoding it would change its bytes."""
GANG = {"run": {"command": ["a"]}, "gang": {"nodes": 2}}
EXACT = {**GANG, "gang": {"nodes": 2, "directories": "exact"}}
RUN = {"n": 1, "token": {"epoch": {"generation": 1, "n": 1}, "sub": 1}, "region": "eu"}


class OldStore:
    """A database with the schema of 0.6.1."""

    def __init__(self, migrate: Callable[[tuple[Migration, ...]], None]) -> None:
        self._migrate = migrate

    def create(self, rows: Rows) -> None:
        def create_and_fill(connection: Connection) -> None:
            MIGRATIONS[0](connection)
            connection.execute(insert(schema_1.shards).values(shard=3, epoch=1, last_seq=0))
            for (kind, key), body in rows.items():
                values = {"kind": kind, "key": key, "scope": "", "ord": "", "body": body}
                connection.execute(insert(schema_1.rows).values(shard=3, **values))

        self._migrate((create_and_fill,))

    def migrate(self) -> None:
        self._migrate(MIGRATIONS)

    def rows(self, *, is_migrated: bool) -> Rows:
        """Read the rows in a step that fails. It runs only if the version is as expected."""
        found = {}

        def read(connection: Connection) -> None:
            for row in connection.execute(select(schema_1.rows)):
                found[row.kind, row.key] = row.body
            raise LookupError

        with suppress(LookupError, IntertieError):
            self._migrate((*(MIGRATIONS if is_migrated else MIGRATIONS[:1]), read))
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
        ("task", "gang"): task("gang", spec=EXACT),
        ("run", "ended"): body(task="t", state="ENDED", request={"spec": GANG}),
        ("region", "eu"): body(id="eu", is_cataloged=True),
    }
    old = {(kind, key): old_task(key) for kind in ("task", "done") for key in "abc"}
    store.create(untouched | old)
    monkeypatch.setattr(migration_6, "_PAGE_ROWS", 2)
    with monkeypatch.context() as crash:
        crash.setattr(migration_6, "encode", lambda _, left=[b"{}"] * 4: left.pop())
        with pytest.raises(IndexError):
            store.migrate()
    assert store.rows(is_migrated=False) == untouched | old

    store.migrate()
    rows = store.rows(is_migrated=True)
    assert {key: rows[key] for key in untouched} == untouched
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


@pytest.mark.parametrize(
    ("rows", "message"),
    [
        ({("task", "g"): task("g", spec=GANG)}, "projects/p/tasks/g"),
        (
            {("task", "m"): task("m", group="array", spec_ref="s"), ("spec", "s"): body(**GANG)},
            "projects/p/tasks/array",
        ),
        ({("run", "r"): body(task="projects/eu/tasks/n", request={"spec": GANG})}, "tasks/n"),
        ({("region", "eu"): body(id="eu")}, "has not finished listing"),
    ],
)
def test_unfinished_work_is_named_and_nothing_changes(
    store: OldStore, rows: Rows, message: str
) -> None:
    rows = {**rows, ("done", "a"): old_task("a")}
    store.create(rows)
    with pytest.raises(IntertieError, match=message):
        store.migrate()
    assert store.rows(is_migrated=False) == rows


@pytest.mark.parametrize("store", ["postgres"], indirect=True)
def test_replicas_may_start_together(store: OldStore) -> None:
    store.create({("done", "a"): old_task("a")})
    with ThreadPoolExecutor(3) as replicas:
        list(replicas.map(lambda _: store.migrate(), range(3)))
    assert len(decoder(Task)(store.rows(is_migrated=True)["done", "a"]).items) == 2
