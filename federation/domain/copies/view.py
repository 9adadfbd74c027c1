"""Derive from the catalog what the API says about the places of a task's data."""

from collections.abc import Mapping
from dataclasses import dataclass

from federation.domain.copies.attempts import CopyState
from federation.domain.copies.fallback import CopyFallback
from federation.domain.copies.items import stored_items
from federation.domain.copies.queues import CopyQueues, queue_of
from federation.domain.copies.regions import NO_DESTINATION, CopyRegions
from federation.domain.task_state.lifecycle import spec_of
from intertie.base.values import changed
from intertie.model.spec import PayloadRef
from intertie.model.stored_items import COPY_STATES, ItemKind, LocationState, StoredItem
from intertie.model.task import Run, Task


@dataclass(frozen=True, slots=True)
class CatalogView:
    """Read-only queries. Their results must not be stored."""

    regions: CopyRegions
    fallback: CopyFallback
    queues: CopyQueues
    states: Mapping[str, CopyState]

    def describe(self, task: Task) -> Task:
        """Return a task with all its items, and with the regions to read each from now."""
        if not (items := stored_items(task)):
            return task
        payload = payload_of(task)
        return changed(
            self.fallback.readable(task),
            items=tuple(self._describe_item(task, item) for item in items),
            runs=tuple(self.readable_run(task, run) for run in task.runs),
            moved_payload=None if payload == spec_of(task).payload else payload,
        )

    def readable_run(self, task: Task, run: Run) -> Run:
        """Return a run whose `stored_at` is a connected region, if one has its results."""
        item = next((i for i in task.items if i.kind is ItemKind.RESULTS and i.run == run.n), None)
        if item is None:
            return run
        primary = item.primary_region
        regions = [] if primary == run.region else [primary]
        usable = list(filter(self.regions.is_connected, item.intact_regions))
        if not usable:
            usable = [each.region for each in item.locations if each.has_data]
            usable = list(filter(self.regions.is_connected, usable))
        if usable and primary not in usable:
            regions.append(usable[0])
        copies = (e.region for e in item.locations if e.is_intact and e.state in COPY_STATES)
        return changed(run, holders=tuple(regions), copied_to=tuple(copies))

    def _describe_item(self, task: Task, item: StoredItem) -> StoredItem:
        for region in filter(self.regions.is_gone, item.intact_regions):
            item = item.with_location(region, LocationState.RETIRED)
        item = changed(item, lacks_copy=self.regions.lacks_copy(task, item))
        return changed(item, problem=self._problem(task, item))

    def _problem(self, task: Task, item: StoredItem) -> str:
        """Return why an item has too few copies, or "" if it has enough or one is on its way."""
        have = item.intact_regions
        if not have:
            return item.problem or "no region has an intact copy"
        if not item.lacks_copy:
            return ""
        eligible = [r for s in have for r in self.regions.eligible(task.project, spec_of(task), s)]
        if all(region in have for region in self.regions.without_detours(task, item, eligible)):
            return "no other region may store it"
        if not any(map(self.regions.is_connected, have)):
            return f"{have[0]} is unreachable"
        if not self.queues.has_destination(queue_of(task, item)):
            return NO_DESTINATION
        state = self.states.get(task.id)
        return item.problem or (state.problem if state is not None else "")


def payload_of(task: Task) -> PayloadRef | None:
    """Return a task's payload with the regions that have it now."""
    ref = spec_of(task).payload
    for item in task.items:
        if ref is not None and item.kind is ItemKind.PAYLOAD and item.sha256 == ref.sha256:
            return changed(ref, regions=item.intact_regions or ref.regions)
    return ref
