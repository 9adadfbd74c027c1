"""Repair the results of ended tasks in a region that was restored from a backup.

Such a region cannot report what it has lost. So its results count as damaged wherever another
member has an intact copy: readers use that copy, and the loop fetches the chunks that are missing.
"""

from functools import partial

from federation.domain.copies.catalog import CatalogWalk, DataCatalog
from federation.domain.copies.items import describe_item, with_item
from federation.domain.copies.regions import CopyRegions
from federation.domain.effects import ReadCatalog
from federation.domain.membership.registry import RegionRecord, RegionRegistry
from federation.domain.rows import INDEX
from federation.domain.task_state.catalog_entries import region_scope
from intertie.base.values import changed
from intertie.model.codes import EventReason
from intertie.model.stored_items import ItemKind
from intertie.model.task import Task


class RestoredRegions:
    """Walks the index of each restored region once. A restart begins an unfinished walk again."""

    def __init__(
        self, registry: RegionRegistry, catalog: DataCatalog, regions: CopyRegions
    ) -> None:
        self._registry = registry
        self._catalog = catalog
        self._regions = regions
        self._walks: dict[str, CatalogWalk] = {}

    def on_region_change(self, before: RegionRecord | None, record: RegionRecord) -> None:
        """Begin a walk if the record has a new restore."""
        if record.restored_ms and (before is None or before.restored_ms != record.restored_ms):
            read = ReadCatalog(kind=INDEX, scope=region_scope(record.id))
            mark = partial(self._mark_damaged, record.id)
            self._walks[record.id] = CatalogWalk(self._catalog, read, mark)

    def advance(self) -> None:
        """Continue the walks."""
        for region, walk in list(self._walks.items()):
            walk.advance()
            if walk.is_done:
                del self._walks[region]
                self._registry.write(changed(self._registry.records[region], restored_ms=0))

    def _mark_damaged(self, region: str, task: Task) -> None:
        for item in task.items:
            own = item.location(region)
            if item.kind is not ItemKind.RESULTS or own is None or not own.is_intact:
                continue
            others = (each for each in item.intact_regions if each != region)
            if any(map(self._regions.is_durable, others)):
                damaged = item.with_location(region, own.state, is_damaged=True)
                message = f"{region} was restored from a backup, and may lack {describe_item(item)}"
                current = self._catalog.current(task)
                self._catalog.save(
                    current, with_item(current, damaged), EventReason.DATA_DAMAGED, message
                )
