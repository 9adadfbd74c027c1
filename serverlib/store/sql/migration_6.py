"""The migration from the store of 0.6.1, for a federation and for a region (ADR 71).

1. Refuse a store with work that only 0.6.1 can finish.
2. Move the locations that old task rows have in their runs into `items`. 0.6.1 did that at each
   read. All other parts of a row keep their bytes, so a spec that a grant has signed cannot change.

The caller commits both steps with the new version number, so a crash leaves the store as it was.
The names of row kinds and fields are those of 0.6.1, and do not follow later changes of the code.
"""

import json
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
from sqlalchemy import Connection, Row, select, update

from intertie.base.codec import encode
from intertie.errors import Reason, error
from intertie.model.sharing import is_merged, unfinished_gangs_error
from intertie.model.spec import TaskSpec
from intertie.model.stored_items import ItemKind, LocationState, StoredItem
from serverlib.store.sql.schema_1 import rows, shards

_PAGE_ROWS = 500
_OLD_RUN_FIELDS = ("holders", "copied_to", "asked_to_copy")
_OLD_KEYS = tuple(f'"{name}":'.encode() for name in (*_OLD_RUN_FIELDS, "moved_payload"))


def migrate_rows(connection: Connection) -> None:
    """Check and rewrite the rows. Raises WRONG_STATE before it changes anything."""
    if tasks := set(_merged_gangs(connection)):
        raise unfinished_gangs_error(tasks)
    if not all(json.loads(row.body).get("is_cataloged") for row in _scan(connection, "region")):
        raise error(
            Reason.WRONG_STATE,
            "Version 0.6.1 has not finished listing the data from before its own upgrade.",
            remedy="The store is unchanged. Let 0.6.1 run for some minutes, and repeat the "
            "upgrade (docs/operate/upgrade.md).",
        )
    for kind in ("task", "done"):
        for row in _scan(connection, kind):
            if any(key in row.body for key in _OLD_KEYS) and (body := _with_items(row.body)):
                # A leader of 0.6.1 may still run. What it has written since needs no change.
                is_same_row = (rows.c.shard == row.shard, rows.c.kind == kind)
                is_unchanged = (rows.c.key == row.key, rows.c.body == row.body)
                connection.execute(
                    update(rows).where(*is_same_row, *is_unchanged).values(body=body)
                )


def _scan(connection: Connection, kind: str) -> Iterator[Row[Any]]:
    """Yield all rows of a kind, without holding more than a page in memory."""
    for (shard,) in connection.execute(select(shards.c.shard)).all():
        of_kind = select(rows).where(rows.c.shard == shard, rows.c.kind == kind)
        first_page = of_kind.order_by(rows.c.key).limit(_PAGE_ROWS)
        page = connection.execute(first_page).all()
        while page:
            yield from page
            page = connection.execute(first_page.where(rows.c.key > page[-1].key)).all()


def _merged_gangs(connection: Connection) -> Iterator[str]:
    """Yield the names of the unfinished merged gangs of a federation, or of a region."""
    shared = {row.key for row in _scan(connection, "spec") if _is_merged(json.loads(row.body))}
    for row in _scan(connection, "task"):
        task = json.loads(row.body)
        if task.get("spec_ref") in shared or _is_merged(task.get("spec")):
            yield f"projects/{task['project']}/tasks/{task.get('group') or task['id']}"
    for row in _scan(connection, "run"):
        rank = json.loads(row.body)
        if rank.get("state") != "ENDED" and _is_merged(rank["request"]["spec"]):
            yield rank["task"]


def _is_merged(spec: object) -> bool:
    return spec is not None and is_merged(msgspec.convert(spec, TaskSpec))


def _with_items(body: bytes) -> bytes | None:
    """Return the new row of a task, or None if it has no old locations."""
    task = json.loads(body)
    runs = task.get("runs", [])
    items = [_results_of(run) for run in runs if any(map(run.get, _OLD_RUN_FIELDS))]
    if payload := task.get("moved_payload"):
        item = StoredItem(kind=ItemKind.PAYLOAD, sha256=payload["sha256"])
        items.append(_with_locations(item, payload.get("regions", ()), LocationState.ORIGINAL))
    if not items:
        return None
    new: dict[str, object] = dict(msgspec.json.decode(body, type=dict[str, msgspec.Raw]))
    new.pop("moved_payload", None)
    new["items"] = items
    new["runs"] = [
        {name: value for name, value in run.items() if name not in _OLD_RUN_FIELDS} for run in runs
    ]
    return encode(new)


def _results_of(run: dict[str, Any]) -> StoredItem:
    """The last of a run's `holders` has taken its results over from the others."""
    region = run["region"]
    holders = run.get("holders", [])
    item = StoredItem(kind=ItemKind.RESULTS, run=run["n"])
    item = _with_locations(item, [region, *run.get("asked_to_copy", ())], LocationState.REQUESTED)
    item = _with_locations(item, [region, *holders], LocationState.RETIRED)
    item = _with_locations(item, run.get("copied_to", ()), LocationState.SPARE)
    if holders:
        return item.with_location(holders[-1], LocationState.PROVEN)
    return item.with_location(region, LocationState.ORIGINAL)


def _with_locations(item: StoredItem, regions: Iterable[str], state: LocationState) -> StoredItem:
    for region in regions:
        item = item.with_location(region, state)
    return item
