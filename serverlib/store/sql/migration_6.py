"""Version 6 of the SQL store: a task lists the locations of its data in `items`. Frozen.

Rows that were last written by 0.5 have the locations in their runs. All other parts of such a row
keep their bytes, so a spec that a grant has signed cannot change.

Version 0.6 added those tasks to the catalog in the background. If it has not finished, each task
that it has missed gets an `unlisted` row, and the federation adds it when it starts.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import msgspec
from sqlalchemy import Connection, Row, bindparam, delete, func, insert, select, update

from serverlib.store.sql.schema_1 import rows, shards

_PAGE_ROWS = 500
_TASK_KINDS = ("task", "done")
_OLD_RUN_FIELDS = ("holders", "copied_to", "asked_to_copy")
_OLD_KEYS = tuple(f'"{name}":'.encode() for name in (*_OLD_RUN_FIELDS, "moved_payload"))

# Another replica may still write. A row that it has replaced since our read needs no change.
_REPLACE_BODY = (
    update(rows)
    .where(rows.c.shard == bindparam("in_shard"), rows.c.kind == bindparam("of_kind"))
    .where(rows.c.key == bindparam("with_key"), rows.c.body == bindparam("old"))
    .values(body=bindparam("new"))
)


def move_locations(connection: Connection, report: Callable[[int, int], None]) -> None:
    """Rewrite the rows of tasks."""
    regions = connection.execute(select(rows).where(rows.c.kind == "region")).all()
    is_cataloged = all(json.loads(row.body).get("is_cataloged") for row in regions)
    total = connection.execute(
        select(func.count()).where(rows.c.kind.in_(_TASK_KINDS))
    ).scalar_one()
    finished = 0
    for kind in _TASK_KINDS:
        for page in _pages(connection, kind):
            _rewrite(connection, page)
            if kind == "done" and not is_cataloged:
                _mark_unlisted(connection, page)
            finished += len(page)
            report(finished, total)
    # These duplicate the final tasks that lacked a copy. The catalog has replaced them.
    connection.execute(delete(rows).where(rows.c.kind == "copying"))


def _pages(connection: Connection, kind: str) -> Iterator[Sequence[Row[Any]]]:
    """Yield all rows of a kind. The rows of a page are of one shard, and in order."""
    for (shard,) in connection.execute(select(shards.c.shard)).all():
        of_kind = select(rows).where(rows.c.shard == shard, rows.c.kind == kind)
        first_page = of_kind.order_by(rows.c.key).limit(_PAGE_ROWS)
        page = connection.execute(first_page).all()
        while page:
            yield page
            page = connection.execute(first_page.where(rows.c.key > page[-1].key)).all()


def _rewrite(connection: Connection, page: Sequence[Row[Any]]) -> None:
    changes = []
    for row in page:
        if any(key in row.body for key in _OLD_KEYS) and (body := _with_items(row.body)):
            place = {"in_shard": row.shard, "of_kind": row.kind, "with_key": row.key}
            changes.append({**place, "old": row.body, "new": body})
    if changes:
        connection.execute(_REPLACE_BODY, changes)


def _mark_unlisted(connection: Connection, page: Sequence[Row[Any]]) -> None:
    entries = select(rows.c.key).where(rows.c.shard == page[0].shard, rows.c.kind == "catalog")
    of_page = entries.where(rows.c.key >= page[0].key, rows.c.key <= page[-1].key)
    listed = {row.key for row in connection.execute(of_page)}
    marks = []
    for row in page:
        if row.key not in listed:
            body = msgspec.json.encode({"project": json.loads(row.body)["project"], "id": row.key})
            place = {"shard": row.shard, "kind": "unlisted", "key": row.key}
            marks.append({**place, "scope": "", "ord": "", "body": body})
    if marks:
        connection.execute(insert(rows), marks)


def _with_items(body: bytes) -> bytes | None:
    """Return the new row of a task, or None if it has no old locations."""
    task = json.loads(body)
    runs = task.get("runs", [])
    items = [_results_of(run) for run in runs if any(map(run.get, _OLD_RUN_FIELDS))]
    if payload := task.get("moved_payload"):
        states = dict.fromkeys(payload.get("regions", ()), "ORIGINAL")
        items.append({"kind": "PAYLOAD", "sha256": payload["sha256"], "locations": _listed(states)})
    if not items:
        return None
    new: dict[str, object] = dict(msgspec.json.decode(body, type=dict[str, msgspec.Raw]))
    new.pop("moved_payload", None)
    new["items"] = items
    new["runs"] = [
        {name: value for name, value in run.items() if name not in _OLD_RUN_FIELDS} for run in runs
    ]
    return msgspec.json.encode(new)


def _results_of(run: dict[str, Any]) -> dict[str, object]:
    """The last of a run's `holders` has taken its results over from the others, and comes first."""
    region = run["region"]
    holders = run.get("holders", [])
    states = dict.fromkeys([*holders[-1:], region, *run.get("asked_to_copy", ())], "REQUESTED")
    states |= dict.fromkeys([region, *holders], "RETIRED")
    states |= dict.fromkeys(run.get("copied_to", ()), "SPARE")
    if holders:
        states[holders[-1]] = "PROVEN"
    else:
        states[region] = "ORIGINAL"
    return {"kind": "RESULTS", "run": run["n"], "locations": _listed(states)}


def _listed(states: dict[str, str]) -> list[dict[str, str]]:
    return [{"region": region, "state": state} for region, state in states.items()]
