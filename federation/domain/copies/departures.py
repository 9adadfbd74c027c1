"""Find the items of a region that leaves, is gone, or has been unreachable for a day.

Each case walks that region's index, which shows its final tasks to the loop. A region has left
when a whole walk has found nothing that still depends on it.
"""

from dataclasses import dataclass, field
from functools import partial

from federation.domain.copies.catalog import CatalogWalk, DataCatalog
from federation.domain.copies.items import (
    describe_item,
    find_item,
    stored_items,
    with_checkpoint_location,
    with_item,
)
from federation.domain.copies.regions import GONE, GRACE_NS, CopyRegions
from federation.domain.copies.secrets import SecretHandover
from federation.domain.copies.snapshots import (
    SnapshotLocation,
    copy_at,
    locations_of,
    reliable_locations,
    replaced_writer,
    successors,
    with_copy,
)
from federation.domain.copies.transfers import BACKOFF_NS, CopyTransfers
from federation.domain.effects import EffectBuffer, ReadCatalog
from federation.domain.membership.registry import RegionRecord, RegionRegistry
from federation.domain.rows import INDEX
from federation.domain.task_state.catalog_entries import region_scope
from federation.domain.task_state.store import TaskStore
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.codes import EventReason
from intertie.model.stored_items import ItemKind, LocationState
from intertie.model.task import CheckpointCopy, Task

_PAUSE_PER_TASK_NS = 10 * NS_PER_MS
"""Lengthens the pause between walks, so that a blocked departure uses little of the CPU."""


@dataclass(frozen=True, slots=True)
class HandoverProgress:
    """The number of tasks, secrets and bytes that are left, and what blocks one of them.

    The tasks include those that were not checked yet. The bytes do not.
    """

    tasks: int = 0
    secrets: int = 0
    size: int = 0
    problem: str = ""


@dataclass(slots=True)
class _Departure:
    walk: CatalogWalk | None = None
    repeat_ns: int = 0
    """When another walk may start, apart from the pause for each task (boot_ns)."""
    left: dict[str, tuple[int, str]] = field(default_factory=dict)
    """The bytes and the problem of each task that depends on the region, by ID."""
    relies_on: set[str] = field(default_factory=set)
    """The other regions that have its data. If one of them fails, the walk must be repeated."""
    missing: set[tuple[str, str]] = field(default_factory=set)
    """The snapshots that the region has lost, as (task ID, manifest)."""


class Departures:
    """Tracks what depends on leaving regions. `secrets` need not belong to a task."""

    def __init__(
        self,
        effects: EffectBuffer,
        registry: RegionRegistry,
        tasks: TaskStore,
        catalog: DataCatalog,
        regions: CopyRegions,
        transfers: CopyTransfers,
    ) -> None:
        self._effects = effects
        self._registry = registry
        self._tasks = tasks
        self._catalog = catalog
        self._regions = regions
        self._transfers = transfers
        self.secrets = SecretHandover(effects, regions, transfers)
        self._departures: dict[str, _Departure] = {}
        self._gone: dict[str, CatalogWalk | None] = {}
        """The regions that are gone, until the tasks that have lost data have their events."""
        self._away: set[str] = set()
        """The members that have been unreachable for a day."""
        self._outages: dict[str, CatalogWalk] = {}
        """The walk that began when a region last entered or left `_away`."""
        self._next_check_ns = 0

    def set_leaving(self, regions: set[str]) -> None:
        """Set the regions that leave when their drain ends."""
        if regions == self._regions.leaving:
            return
        self._regions.leaving = regions
        self._departures = {r: self._departures.get(r) or _Departure() for r in sorted(regions)}
        if not regions:
            self.secrets.stop()

    def on_region_change(self, record: RegionRecord) -> None:
        """Look for the affected tasks if a region has gone."""
        if record.state in GONE and record.reported_state_ms != record.state_ms:
            self._gone.setdefault(record.id, None)

    def review(self) -> None:
        """Try the blocked items again, after a change of regions or permissions."""
        for departure in self._departures.values():
            departure.repeat_ns = 0

    def check_outages(self) -> None:
        """Replace the locations in regions that no longer count, and release copies on a return.

        This needs no timer: while any region could take a copy, its inventory causes ticks.
        """
        now_ns = self._effects.now.boot_ns
        if now_ns < self._next_check_ns:
            return
        self._next_check_ns = now_ns + GRACE_NS
        members = set(filter(self._regions.stays, self._registry.records))
        away = {region for region in members if not self._regions.is_durable(region)}
        for region in sorted(members & (away ^ self._away)):
            self._outages[region] = CatalogWalk(self._catalog, _read_of(region))
        self._away = away

    def advance(self) -> None:
        """Start and continue the walks."""
        for region, departure in self._departures.items():
            if departure.walk is None or self._must_repeat(departure, departure.walk):
                request = changed(_read_of(region), with_total=True)
                departure.walk = CatalogWalk(self._catalog, request)
                departure.repeat_ns = self._effects.now.boot_ns + BACKOFF_NS
                departure.relies_on.clear()
                for task in self._live_tasks_in(region):
                    self._catalog.mark(task.id)
            departure.walk.advance()
        for region, report in list(self._gone.items()):
            if report is not None:
                self._advance_report(region, report)
        for walk in self._outages.values():
            walk.advance()

    def _must_repeat(self, departure: _Departure, walk: CatalogWalk) -> bool:
        if not walk.is_done:
            return False
        if not all(map(self._regions.is_safe, departure.relies_on)):
            return True
        due_ns = departure.repeat_ns + walk.rows * _PAUSE_PER_TASK_NS
        if departure.repeat_ns and self._effects.now.boot_ns < due_ns:
            return False
        return any(self._catalog.get(task_id) is None for task_id in departure.left)

    def _live_tasks_in(self, region: str) -> list[Task]:
        tasks = self._tasks.live.values()
        return [task for task in tasks if any(item.location(region) for item in stored_items(task))]

    def note(self, task: Task, problem: str) -> None:
        """Record whether a task depends on each leaving region."""
        for region, departure in self._departures.items():
            sizes = []
            for item in stored_items(task):
                if item.location(region) is None:
                    continue
                departure.relies_on.update(filter(self._regions.is_safe, item.intact_regions))
                if item.kind is not ItemKind.CHECKPOINT:
                    if self._regions.depends_on(item, region):
                        sizes.append(item.size)
                elif left := self.checkpoint_left(task, region):
                    sizes += [snapshot.size for snapshot in left.checkpoint.snapshots]
            if sizes:
                departure.left[task.id] = sum(sizes), problem
            else:
                departure.left.pop(task.id, None)

    def on_deleted(self, task_id: str) -> None:
        """Stop waiting for a deleted task."""
        for departure in self._departures.values():
            departure.left.pop(task_id, None)

    def is_done(self, region: str) -> bool:
        """Return whether a leaving region has handed over everything."""
        departure, regions = self._departures[region], self._regions
        if departure.walk is None or not departure.walk.is_done or departure.left:
            return False
        is_safe = all(regions.stays(r) and regions.is_connected(r) for r in departure.relies_on)
        return is_safe and not self.secrets.left(region)

    def progress(self, region: str) -> HandoverProgress:
        """Return what a leaving region must still hand over."""
        departure = self._departures.get(region) or _Departure()
        walk = departure.walk
        tasks = len(departure.left)
        size = 0
        problem = ""
        if walk is not None and not walk.is_done:
            tasks = max(tasks, min(walk.total, tasks + walk.total - walk.rows))
        for task_id, (total, own_problem) in departure.left.items():
            size += max(0, total - sum(t.copied_bytes for t in self._transfers.of_task(task_id)))
            problem = problem or own_problem
        secrets = self.secrets.left(region)
        for stored in secrets:
            problem = problem or self.secrets.problems.get(stored.key, "")
        if (tasks or secrets) and not self._regions.is_connected(region):
            problem = f"{region} is unreachable"
        return HandoverProgress(tasks, len(secrets), min(size, 1 << 62), problem)

    # --- checkpoints ---

    def mark_missing(self, task: Task, location: SnapshotLocation) -> bool:
        """Stop waiting for a snapshot that a leaving region lacks. Return whether that is new."""
        departure = self._departures.get(location.region)
        snapshot = task.id, location.checkpoint.manifest
        if departure is None or snapshot in departure.missing:
            return False
        departure.missing.add(snapshot)
        return True

    def checkpoint_left(self, task: Task, region: str) -> SnapshotLocation | None:
        """Return the snapshot that a region must still hand over: the newest that is intact."""
        location, missing = self._only_snapshot(task, region), self._departures[region].missing
        while location and (task.id, location.checkpoint.manifest) in missing:
            previous = location.checkpoint.rolled_back()
            location = None if previous is None else SnapshotLocation(location.origin, previous)
        return None if location is None or self._is_replaced(task, location) else location

    def _only_snapshot(self, task: Task, region: str) -> SnapshotLocation | None:
        """Return a region's snapshot, unless a region that stays has it or a newer one."""
        item = find_item(task, ItemKind.CHECKPOINT)
        location = item.location(region) if item is not None else None
        if location is None or not location.has_data:
            return None
        own = next(each for each in locations_of(task) if each.region == region)
        return None if self._is_replaced(task, own) else own

    def _is_replaced(self, task: Task, own: SnapshotLocation) -> bool:
        others = successors(task, own)
        if own.origin != task.checkpoint_origin or self._regions.is_gone(own.region):
            others += [each for each in reliable_locations(task) if each.position >= own.position]
        return any(self._regions.is_safe(each.region) for each in others)

    # --- regions that are gone ---

    def start_reports(self) -> None:
        """Report what live tasks have lost, and prepare the walk for the final ones.

        Call this before tasks are reconciled: a task that switches to an older copy no longer
        refers to the snapshot that was lost.
        """
        for region, walk in list(self._gone.items()):
            if walk is None:
                retire = partial(self._retire, region)
                for task in self._live_tasks_in(region):
                    retire(task)
                self._gone[region] = CatalogWalk(self._catalog, _read_of(region), retire)

    def _advance_report(self, region: str, walk: CatalogWalk) -> None:
        walk.advance()
        if walk.is_done:
            del self._gone[region]
            record = self._registry.records[region]
            self._registry.write(changed(record, reported_state_ms=record.state_ms))

    def _retire(self, region: str, task: Task) -> None:
        """Report what only that region had. If it joins again, its disks may be empty."""
        if not self._regions.is_gone(region):
            return
        after, parts = task, []
        if (snapshot := self._only_snapshot(task, region)) is not None:
            parts.append(f"snapshot {snapshot.checkpoint.step}")
        elif task.is_final and (copy := copy_at(task, region)) and not copy.is_primary:
            after = with_copy(task, region, CheckpointCopy(origin=copy.origin))
        if (writer := replaced_writer(task)) is not None and writer.region == region:
            after = with_checkpoint_location(after, region, LocationState.LOST)
        for item in stored_items(task):
            location = item.location(region)
            if item.kind is ItemKind.CHECKPOINT or location is None or not location.has_data:
                continue
            if all(map(self._regions.is_gone, item.intact_regions)):
                parts.append(describe_item(item))
            elif location.state is not LocationState.RETIRED:
                after = with_item(after, item.with_location(region, LocationState.RETIRED))
        if after is not task:
            self._catalog.save(task, after)
        if parts:
            message = f"{region} is gone and did not hand over {', '.join(parts)}"
            self._catalog.record_event(task, EventReason.DATA_LEFT_BEHIND, message)


def _read_of(region: str) -> ReadCatalog:
    return ReadCatalog(kind=INDEX, scope=region_scope(region))
