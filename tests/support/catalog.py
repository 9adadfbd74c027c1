"""Reads of the catalog from rows in memory, for tests and the simulator."""

from collections.abc import Callable, Mapping

from federation.domain.effects import ReadCatalog
from federation.domain.events import CatalogRead
from federation.domain.rows import CATALOG, DONE, SPEC
from federation.domain.task_state.catalog_entries import CatalogEntry, with_entry
from intertie.base.values import changed
from intertie.model.task import Task

GetRow = Callable[[str, str], object]
Listing = Mapping[tuple[str, str], tuple[str, str]]
"""The scope and the sort key of each listed row, by its kind and key."""


def final_task(get: GetRow, task_id: str) -> Task | None:
    """Return a final task with its spec and its entry."""
    task, entry = get(DONE, task_id), get(CATALOG, task_id)
    if not isinstance(task, Task):
        return None
    assert entry is None or isinstance(entry, CatalogEntry)
    return with_entry(changed(task, spec=task.spec or get(SPEC, task.spec_ref)), entry)


def read_catalog(read: ReadCatalog, get: GetRow, listing: Listing) -> CatalogRead:
    """Answer a read as `CatalogReader` does."""
    rows = sorted(
        (order, key.partition("/")[0])
        for (kind, key), (scope, order) in listing.items()
        if kind == read.kind and scope == read.scope and order > read.after
    )
    due = [row for row in rows[: read.limit] if not read.before or row[0] < read.before]
    ids = dict.fromkeys((read.task, *(task_id for _, task_id in due)))
    return CatalogRead(
        id=read.id,
        tasks=tuple(filter(None, (final_task(get, task_id) for task_id in ids))),
        next_after=due[-1][0] if len(due) == read.limit else "",
        later=rows[len(due)][0] if len(due) < min(len(rows), read.limit) else "",
        total=len(rows) if read.with_total else 0,
    )
