"""The stored rows of the catalog.

A live task has its items in its own row, because they change in the same commits. When it ends,
they move to an entry, and the task's row is written again only if a run changes, as after a late
save. Each entry has one index row for each region that has data of it, and one for each item that
lacks a copy.
"""

from federation.domain.effects import EffectBuffer
from federation.domain.rows import CATALOG, INDEX
from intertie.base.values import Value, changed
from intertie.model.stored_items import StoredItem
from intertie.model.task import CheckpointCopy, CheckpointRef, Task


class CatalogEntry(Value, frozen=True, kw_only=True):
    """The fields of a final task that say where its data is. `version` is the task's."""

    version: int
    items: tuple[StoredItem, ...]
    checkpoint: CheckpointRef | None = None
    copies: tuple[CheckpointCopy, ...] = ()


def entry_of(task: Task) -> CatalogEntry:
    """Return the entry of a final task."""
    return CatalogEntry(
        version=task.version, items=task.items, checkpoint=task.checkpoint, copies=task.copies
    )


def with_entry(task: Task, entry: CatalogEntry | None) -> Task:
    """Return a final task with its current locations. It may have been retried between reads."""
    if entry is None or entry.version != task.version:
        return task
    return changed(task, items=entry.items, checkpoint=entry.checkpoint, copies=entry.copies)


def region_scope(region: str) -> str:
    """Return the scope of the index rows of a region. No project's scope begins with a slash."""
    return f"/stored in {region}"


def region_rows(task: Task) -> dict[str, str]:
    """Return the regions that have data of a final task, by the key of their index row."""
    locations = (each for item in task.items for each in item.locations if each.has_data)
    return {f"{task.id}/stored/{each.region}": each.region for each in locations}


def queue_rows(task: Task) -> dict[str, StoredItem]:
    """Return the items of a final task that lack a copy, by the key of their index row."""
    return {f"{task.id}/lacks/{item.key}": item for item in task.items if item.lacks_copy}


def erase_entry(task: Task, effects: EffectBuffer) -> None:
    """Delete the rows of a final task that is retried or deleted."""
    effects.erase_with_task(task.id, CATALOG, task.id)
    for key in (*region_rows(task), *queue_rows(task)):
        effects.erase_with_task(task.id, INDEX, key)
