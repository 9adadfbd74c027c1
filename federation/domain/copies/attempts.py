"""Choose the destination of each copy, and keep the backoffs, timers and waits of tasks."""

import heapq
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field

from federation.domain.copies.catalog import PAGE, DataCatalog
from federation.domain.copies.items import with_item
from federation.domain.copies.regions import GRACE_NS, NO_DESTINATION, CopyRegions
from federation.domain.copies.snapshots import SnapshotLocation
from federation.domain.copies.transfers import BACKOFF_NS, CopyTransfers
from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.task_state.lifecycle import spec_of
from intertie.base.values import changed
from intertie.model.codes import EventReason
from intertie.model.stored_items import ItemKind, StoredItem
from intertie.model.task import Task

_MAX_PROBLEM_CHARS = 400


@dataclass(slots=True)
class CopyState:
    """What is known about a task only while it is in memory. Times are boot_ns."""

    due_ns: int = 0
    backoff_ns: dict[str, dict[tuple[ItemKind, int], int]] = field(default_factory=dict)
    """Until when a region is not asked again, by region, and by the kind and run of the item."""
    confirmed: dict[tuple[str, int], str] = field(default_factory=dict)
    """The incarnation that last confirmed a copy, by region and `StoredItem.run`."""
    missing: set[tuple[str, int | str]] = field(default_factory=set)
    """What regions have denied having since the last transfer, by run or snapshot's manifest."""
    failed_run: int = 0
    """A run that could not fetch or restore the checkpoint from its current primary region."""
    bad_snapshot: SnapshotLocation | None = None
    """A snapshot that a destination found to be missing or damaged."""
    reported: set[tuple[str, str]] = field(default_factory=set)
    """The problems that already have an event."""
    problem: str = ""
    """Why no copy can be made now."""
    lacks_destination: bool = False
    """Whether the current reconciliation has found no region for a required copy."""
    warn_ns: int = 0
    """When that becomes an event, or 0."""
    has_just_ended: bool = False
    is_waiting: bool = False
    """Whether the current reconciliation has found a destination busy."""
    is_checkpoint_spare: bool = False
    offered: dict[str, str] = field(default_factory=dict)
    """The lender that needs the space of an item, by the item's key."""


class CopyAttempts:
    """Serves the steps of the loop. `states` has the tasks that the loop knows, by ID."""

    def __init__(
        self,
        effects: EffectBuffer,
        fleet: Fleet,
        catalog: DataCatalog,
        regions: CopyRegions,
        transfers: CopyTransfers,
    ) -> None:
        self._effects = effects
        self._fleet = fleet
        self._catalog = catalog
        self._regions = regions
        self._transfers = transfers
        self.states: dict[str, CopyState] = {}
        self._timers: list[tuple[int, str]] = []
        self._waiting: dict[tuple[str, str, bool], dict[str, None]] = {}
        """The tasks that wait for a busy region, in order, by the arguments of `has_capacity`."""

    @property
    def deadline(self) -> int | None:
        """When the next tick is needed (boot_ns)."""
        return self._timers[0][0] if self._timers else None

    def state(self, task: Task) -> CopyState:
        """Return the state of a task, which may be new."""
        if task.id not in self.states:
            self.states[task.id] = CopyState()
        return self.states[task.id]

    def tick(self) -> None:
        """Mark the tasks whose timers are due."""
        while self._timers and self._timers[0][0] <= self._effects.now.boot_ns:
            due_ns, task_id = heapq.heappop(self._timers)
            if (state := self.states.get(task_id)) is not None and state.due_ns == due_ns:
                state.due_ns = 0
                self._catalog.mark(task_id)

    def wake_at(self, task: Task, due_ns: int) -> None:
        """Look at a task again at that time, or earlier."""
        state = self.state(task)
        if not state.due_ns or due_ns < state.due_ns:
            state.due_ns = due_ns
            heapq.heappush(self._timers, (due_ns, task.id))

    def choose(
        self,
        task: Task,
        item: StoredItem,
        source: str,
        *,
        skip: Collection[str] = (),
        prefer: Collection[str] = (),
        is_required: bool = True,
        is_spare: bool = False,
    ) -> str:
        """Return the region to ask now for a copy of an item, or "".

        Args:
            task: The owner.
            item: What to copy.
            source: The region that serves it.
            skip: The regions that need no copy.
            prefer: Those that have most of the data.
            is_required: Whether a lasting lack of destinations is worth an event.
            is_spare: Whether the copy gives way to those that live tasks need.
        """
        state = self.state(task)
        regions = [region for region in self.destinations(task, item, source) if region not in skip]
        if not regions and is_required:
            # What blocks a handover matters more than the lack of a second copy.
            if not (skip and state.problem and self._regions.leaving):
                state.problem = NO_DESTINATION
            state.lacks_destination = True
        busy = {t.destination for t in self._transfers.of_task(task.id) if t.kind is item.kind}

        def rank(region: str) -> tuple[bool, bool]:
            return self._regions.refuses_runs(region, task.project), region not in prefer

        for region in sorted(regions, key=rank):
            if self.is_backing_off(task, region, item.kind, item.run):
                continue
            if region in busy or not self.has_capacity(task, region, is_spare):
                return ""
            return region
        return ""

    def destinations(self, task: Task, item: StoredItem, source: str) -> list[str]:
        """Return the regions that may copy an item from `source` now, best first."""
        spec = spec_of(task)
        if item.key in self.state(task).offered:
            spec = changed(spec, placement=self._regions.with_home(task.project, spec.placement))
        having = item.intact_regions if item.kind is ItemKind.PAYLOAD else ()
        permitted = self._regions.permitted(task.project, spec, source, item.size, having)
        return self._regions.without_detours(task, item, permitted)

    def has_capacity(self, task: Task, region: str, is_spare: bool = False) -> bool:
        """Return whether a region takes another request now. If not, the task waits for it."""
        if self._transfers.has_capacity(region, task.project, is_spare):
            return True
        state = self.state(task)
        state.is_waiting = True
        waiting = self._waiting.setdefault((region, task.project, is_spare), {})
        # Tasks can end faster than their data is copied. The excess waits in the store.
        if not state.has_just_ended or len(waiting) < PAGE:
            waiting[task.id] = None
        return False

    def waits_in_memory(self, task: Task) -> bool:
        """Return whether `take_ready` will yield the task."""
        return self.state(task).is_waiting and any(task.id in ids for ids in self._waiting.values())

    def take_ready(self) -> Iterator[str]:
        """Yield the IDs of waiting tasks while their destinations have capacity."""
        for key, waiting in list(self._waiting.items()):
            while waiting and self._transfers.has_capacity(*key):
                task_id = next(iter(waiting))
                del waiting[task_id]
                yield task_id
                self._waiting[key] = self._waiting.pop(key)  # Projects take turns.
            if not waiting:
                del self._waiting[key]

    def is_safe(self, task: Task, region: str) -> bool:
        """Like `CopyRegions.is_safe`, and look at the task again when the answer will change."""
        is_safe, since_ns = self._regions.is_safe(region), self._fleet.unreachable_since(region)
        if is_safe and since_ns is not None:
            self.wake_at(task, since_ns + GRACE_NS)
        return is_safe

    def counts(self, task: Task, region: str) -> bool:
        """Return whether a location counts for data that a live task needs."""
        return self.is_safe(task, region) and self._regions.may_store(task, region)

    def may_ask(self, task: Task, region: str, item: StoredItem) -> bool:
        """Return whether a region can be asked now whether it has finished a copy."""
        return (
            self._regions.is_connected(region)
            and self.counts(task, region)
            and not self.is_backing_off(task, region, item.kind, item.run)
            and self.has_capacity(task, region)
        )

    def is_confirmed(self, task: Task, region: str, run: int) -> bool:
        """Return whether a connected region has confirmed a copy since its last start."""
        incarnation = self._fleet.members[region].hello.incarnation
        return self.state(task).confirmed.get((region, run)) == incarnation

    def confirm(self, task: Task, region: str, run: int) -> None:
        """Note that a region has a run's results, or for run 0 its copy of the checkpoint."""
        self.state(task).confirmed[region, run] = self._fleet.members[region].hello.incarnation

    def back_off(self, task: Task, region: str, kind: ItemKind, run: int = 0) -> None:
        """Prefer other regions for one item. The task's other items may be smaller, or intact."""
        by_item = self.state(task).backoff_ns.setdefault(region, {})
        by_item[kind, run] = self._effects.now.boot_ns + BACKOFF_NS

    def is_backing_off(self, task: Task, region: str, kind: ItemKind, run: int = 0) -> bool:
        """Return whether a region has just failed, and look at the task again afterwards."""
        until_ns = self.state(task).backoff_ns.get(region, {}).get((kind, run), 0)
        if until_ns > self._effects.now.boot_ns:
            self.wake_at(task, until_ns)
        return until_ns > self._effects.now.boot_ns

    def report_failure(
        self, task: Task, item: StoredItem | None, region: str, code: str, message: str
    ) -> None:
        """Keep the reason of a failed copy. One that fails for months gets only one event."""
        self.state(task).problem = message
        is_repeated = task.is_final and item is not None and bool(item.problem)
        if not is_repeated:
            self._report(task, region, code, message)
        if task.is_final and item is not None:
            failed = changed(item, problem=message[:_MAX_PROBLEM_CHARS])
            self._catalog.save(task, with_item(task, failed))

    def report_lack_of_destination(self, task: Task) -> None:
        """Report it only if it lasts, because a region that restarts is back within seconds."""
        state, now_ns = self.state(task), self._effects.now.boot_ns
        if not state.lacks_destination:
            state.warn_ns = 0
            return
        state.lacks_destination = False
        state.warn_ns = state.warn_ns or now_ns + GRACE_NS
        if now_ns < state.warn_ns:
            self.wake_at(task, state.warn_ns)
        else:
            self._report(task, "", "NO_DESTINATION", f"cannot make a copy: {state.problem}")

    def _report(self, task: Task, region: str, code: str, message: str) -> None:
        reported = self.state(task).reported
        if (region, code) not in reported:
            reported.add((region, code))
            self._catalog.record_event(task, EventReason.COPY_FAILED, message)
