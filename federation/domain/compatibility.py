"""Compatibility of the federation with the stores, the regions and the clients of 0.5."""

from collections.abc import Callable, Iterable

from federation.domain.copies.catalog import CatalogWalk, DataCatalog
from federation.domain.effects import EffectBuffer, ReadCatalog
from federation.domain.regions.registry import RegionRegistry
from federation.domain.rows import DONE
from intertie.base.values import Value, changed
from intertie.errors import Reason, error
from intertie.model.compatibility import PROTOCOL_OF_0_5
from intertie.model.federation_session import RegionHello
from intertie.model.snapshot_choice import older_copy_notice
from intertie.model.stored_items import ItemKind, LocationState, StoredItem
from intertie.model.task import Task

COPYING = "copying"
"""Row kind in which 0.5 duplicated the final tasks that still lacked a copy."""


class CopyingTask(Value, frozen=True, kw_only=True):
    """What is read of such a row, in order to delete it."""

    id: str


def with_items_of_0_5(task: Task) -> Task:
    """Move the locations that 0.5 stored in a task and its runs into `Task.items`."""
    items = []
    for run in task.runs:
        if run.holders or run.copied_to or run.asked_to_copy:
            item = StoredItem(kind=ItemKind.RESULTS, run=run.n)
            item = _with(item, [run.region, *run.asked_to_copy], LocationState.REQUESTED)
            item = _with(item, [run.region, *run.holders], LocationState.RETIRED)
            item = _with(item, run.copied_to, LocationState.SPARE)
            state = LocationState.PROVEN if run.holders else LocationState.ORIGINAL
            items.append(item.with_location(run.stored_at, state))
    if (payload := task.moved_payload) is not None:
        item = StoredItem(kind=ItemKind.PAYLOAD, sha256=payload.sha256)
        items.append(_with(item, payload.regions, LocationState.ORIGINAL))
    if not items:
        return task
    runs = tuple(changed(run, holders=(), copied_to=(), asked_to_copy=()) for run in task.runs)
    return changed(task, items=tuple(items), runs=runs, moved_payload=None)


def _with(item: StoredItem, regions: Iterable[str], state: LocationState) -> StoredItem:
    for region in regions:
        item = item.with_location(region, state)
    return item


def dropped_kind_of_0_5(task: Task, n: int) -> ItemKind:
    """Return what a region of 0.5 means when it drops the last disk of run `n`."""
    has_last_disk = any(run.n == n and run.last_disk is not None for run in task.runs)
    return ItemKind.LAST_DISK if has_last_disk else ItemKind.CHECKPOINT


def update_refusal_of_0_5(hello: RegionHello) -> str:
    """Return why a region cannot change a run that it has accepted, or an empty string."""
    return (
        "" if hello.changes_runs else f"{hello.region} has version 0.5, which cannot change a run"
    )


def is_client_of_0_5(protocols: tuple[int, int] | None) -> bool:
    """Return whether a caller with this range of protocol versions is from 0.5."""
    return protocols is not None and protocols[1] <= PROTOCOL_OF_0_5


def without_older_copy(described: Task, stored: Task) -> Task:
    """Return `described` with the newest checkpoint of `stored`, even if that is unreachable.

    A client of 0.5 would present an older copy as the newest snapshot, so it is never shown one.
    """
    if not older_copy_notice(described):
        return described
    return changed(described, checkpoint=stored.checkpoint, copies=stored.copies)


def refuse_older_copy(described: Task) -> None:
    """Raise VERSION_UNSUPPORTED if only an older copy is reachable. Call it for clients of 0.5."""
    if notice := older_copy_notice(described):
        remedy = "Use the older copy with a client of 0.6, or wait if that region will return."
        raise error(Reason.VERSION_UNSUPPORTED, notice, remedy=remedy)


class CatalogBackfill:
    """Adds the final tasks of 0.5 to the catalog, while the federation serves.

    Each page is one commit, and tasks that have an entry are skipped, so it continues after a
    crash. No region can leave until it has ended. `add` treats a task as if it had just ended.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        registry: RegionRegistry,
        catalog: DataCatalog,
        add: Callable[[Task], None],
    ) -> None:
        self._effects = effects
        self._registry = registry
        self._catalog = catalog
        self._duplicates: list[str] = []
        self._walk = CatalogWalk(catalog, ReadCatalog(kind=DONE), add)

    def load(self, row: CopyingTask) -> None:
        """Note a row to delete."""
        self._duplicates.append(row.id)

    def on_start(self) -> None:
        """Find out whether the store is from 0.5."""
        self._catalog.is_complete = all(r.is_cataloged for r in self._registry.records.values())

    def advance(self) -> None:
        """Read the next page, or finish."""
        if self._catalog.is_complete:
            return
        self._walk.read_next()  # It need not wait for copies, because queues keep the excess.
        if self._walk.is_done:
            self._catalog.is_complete = True
            for task_id in self._duplicates:
                self._effects.erase_with_task(task_id, COPYING, task_id)
            for record in list(self._registry.records.values()):
                self._registry.write(changed(record, is_cataloged=True))
