"""Find the data that a region must hand over before it leaves, and report what was left behind.

Final tasks are not in memory, so an adapter searches the store for them (`ScanEndedTasks`). They
stay here until their data has been handed over. `controller.py` makes the copies.
"""

from collections.abc import Callable
from dataclasses import dataclass

from federation.domain.copies.holders import GONE, CopyHolders
from federation.domain.copies.holdings import (
    Holding,
    holdings_of,
    payload_at,
    reliable_holdings,
    results_at,
    successors,
)
from federation.domain.copies.secrets import SecretHandover
from federation.domain.copies.transfers import CopyTransfers
from federation.domain.effects import EffectBuffer, ScanEndedTasks
from federation.domain.events import EndedTasksRead
from federation.domain.regions.registry import RegionRecord, RegionRegistry
from federation.domain.tasks.store import TaskStore
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.spec import PayloadRef
from intertie.model.task import Run, Task

MAX_ENDED = 10_000
"""How many final tasks are kept in memory. The store is searched again for the others."""
RESCAN_NS = 5_000 * NS_PER_MS


@dataclass(frozen=True, slots=True)
class HandoverProgress:
    """The number of tasks, secrets and bytes that are left, and what holds up one of them."""

    tasks: int = 0
    secrets: int = 0
    size: int = 0
    problem: str = ""


class Departures:
    """Tracks the tasks that have data in leaving regions.

    `on_found` receives the ID of each such task.

    Attributes:
        ended: The final ones by ID. Callers only read it.
        problems: Why a task's data cannot be copied now, by task ID.
        secrets: The handover of secrets, which need not belong to a task.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        registry: RegionRegistry,
        tasks: TaskStore,
        holders: CopyHolders,
        transfers: CopyTransfers,
        on_found: Callable[[str], None],
    ) -> None:
        self._effects = effects
        self._registry = registry
        self._tasks = tasks
        self._holders = holders
        self._transfers = transfers
        self._on_found = on_found
        self.ended: dict[str, Task] = {}
        self.problems: dict[str, str] = {}
        self.secrets = SecretHandover(effects, holders, transfers)
        self._live: dict[str, None] = {}
        self._missing: set[tuple[str, str, int | str]] = set()
        self._scan = 0
        """The ID of the running scan, or 0."""
        self._last_scan = effects.now.utc_ms  # A scan for an earlier core must not match.
        self._unreported: tuple[str, ...] = ()
        self._changed: set[str] = set()
        """The final tasks that changed during the scan, which may have read an older version."""
        self._is_complete = True
        self.deadline: int | None = None
        """When the next scan starts (boot_ns)."""

    def set_leaving(self, regions: set[str]) -> None:
        """Set the regions that leave when their drain ends."""
        if regions == self._holders.leaving:
            return
        is_new = bool(regions - self._holders.leaving)
        self._holders.leaving = regions
        if is_new:
            self._restart_scan()
        elif not regions:
            for task_id in (*self.ended, *self._live):
                self._on_found(task_id)
            self.ended.clear()
            self._live.clear()
            self._missing.clear()
            self.secrets.stop()

    def on_region_change(self, _before: RegionRecord | None, record: RegionRecord) -> None:
        """Look for the affected tasks if a region has gone."""
        if _is_unreported(record):
            self._restart_scan()

    def _restart_scan(self) -> None:
        self._scan, self._is_complete = 0, False
        self.deadline = self._effects.now.boot_ns

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Track a task that has data in a leaving region."""
        if not self._holders.leaving:
            return
        if after.is_final or before is None:
            self.forget(after.id)
        self._track(after)

    def forget(self, task_id: str) -> None:
        """Stop tracking a task, because it was deleted or has changed."""
        if self._scan:
            self._changed.add(task_id)
        self._live.pop(task_id, None)
        if self.ended.pop(task_id, None) is not None:
            self._on_found(task_id)

    def _track(self, task: Task) -> None:
        leaving = self._holders.leaving
        if not task.is_final:
            places = {run.stored_at for run in task.runs}
            places.update(holding.region for holding in reliable_holdings(task))
            places.update(region for region in leaving if payload_at(task, region))
            if not leaving.isdisjoint(places):
                self._live[task.id] = None
                self._on_found(task.id)
        elif any(self._has_work(task, region) for region in leaving):
            self.ended[task.id] = task
            self._on_found(task.id)

    def tick(self) -> None:
        """Start a scan if one is due."""
        if self.deadline is None or self._effects.now.boot_ns < self.deadline:
            return
        if len(self.ended) >= MAX_ENDED and not any(map(_is_unreported, self._records())):
            self.deadline = self._effects.now.boot_ns + RESCAN_NS
            return
        self.deadline = None
        self._scan = self._last_scan = self._last_scan + 1
        self._changed, self._is_complete = set(), True
        self._unreported = tuple(r.id for r in self._records() if _is_unreported(r))
        for task in self._tasks.live.values():
            self._report_loss(task)
            if self._holders.leaving:
                self._track(task)
        regions = tuple(sorted({*self._holders.leaving, *self._unreported}))
        self._effects.emit(ScanEndedTasks(id=self._scan, regions=regions))

    def _records(self) -> list[RegionRecord]:
        return list(self._registry.records.values())

    def on_tasks_read(self, event: EndedTasksRead) -> None:
        """Take a page of the scan. The reply says whether the scan should continue."""
        self._effects.reply(event.correlation_id, event.scan == self._scan)
        if event.scan != self._scan:
            return
        for task in event.tasks:
            if task.id in self._tasks.live:
                continue
            self._report_loss(task)
            if task.id in self._changed or task.id in self.ended:
                continue
            if len(self.ended) < MAX_ENDED:
                self._track(task)
            else:
                self._is_complete = False
        if not event.is_last:
            return
        self._scan, self._changed = 0, set()
        for region in self._unreported:
            record = self._registry.records[region]
            self._registry.write(changed(record, reported_state_ms=record.state_ms))
        if not self._is_complete and self._holders.leaving:
            self.deadline = self._effects.now.boot_ns + RESCAN_NS

    def _report_loss(self, task: Task) -> None:
        for region in self._unreported:
            runs = map(self._holders.readable_run, results_at(task, region))
            parts = [f"the logs and outputs of run {r.n}" for r in runs if r.stored_at == region]
            if (holding := self.only_holding(task, region)) is not None:
                parts.insert(0, f"snapshot {holding.checkpoint.step}")
            disks = [run.n for run in task.runs if run.last_disk and run.region == region]
            parts += [f"the last disk of run {n}" for n in disks]
            payload = payload_at(task, region)
            if payload and all(map(self._holders.is_gone, payload.regions)):
                parts.append("the task's command and files")
            if parts:
                message = f"{region} is gone and did not hand over {', '.join(parts)}"
                self._tasks.record_event(task, task, "DATA_LEFT_BEHIND", message)

    def only_holding(self, task: Task, region: str) -> Holding | None:
        """Return a region's snapshot, unless a region that stays has it or a newer one."""
        own = next((each for each in holdings_of(task) if each.region == region), None)
        return None if own is None or self._is_replaced(task, own) else own

    def _is_replaced(self, task: Task, own: Holding) -> bool:
        if own.origin != task.checkpoint_origin or self._holders.is_gone(own.region):
            others = [each for each in reliable_holdings(task) if each.position >= own.position]
        else:
            others = successors(task, own)
        return any(self._holders.is_safe(each.region) for each in others)

    def mark_missing(self, region: str, task_id: str, part: int | str) -> bool:
        """Stop waiting for a run or digest that a leaving region lacks. Return if that is new."""
        is_new = region in self._holders.leaving and (region, task_id, part) not in self._missing
        if is_new:
            self._missing.add((region, task_id, part))
        return is_new

    def results_left(self, task: Task, region: str) -> list[Run]:
        """Return the runs whose results a region must still hand over.

        A second copy counts if it may be the last one.
        """
        runs = [r for r in results_at(task, region) if not self._holders.is_safe(r.stored_at)]
        return [run for run in runs if (region, task.id, run.n) not in self._missing]

    def payload_left(self, task: Task, region: str) -> PayloadRef | None:
        """Return the payload that a region must still hand over."""
        payload = payload_at(task, region)
        return None if payload and (region, task.id, payload.sha256) in self._missing else payload

    def checkpoint_left(self, task: Task, region: str) -> Holding | None:
        """Return the snapshot that a region must still hand over: the newest that is intact."""
        holding = self.only_holding(task, region)
        while holding and (region, task.id, holding.checkpoint.manifest) in self._missing:
            previous = holding.checkpoint.rolled_back()
            holding = None if previous is None else Holding(holding.origin, previous)
        return None if holding is None or self._is_replaced(task, holding) else holding

    def _has_work(self, task: Task, region: str) -> bool:
        kinds = (self.results_left, self.checkpoint_left, self.payload_left)
        return any(left(task, region) for left in kinds)

    def _tasks_left(self, region: str) -> list[Task]:
        live = (self._tasks.live[task_id] for task_id in self._live)
        return [task for task in (*live, *self.ended.values()) if self._has_work(task, region)]

    def is_done(self, region: str) -> bool:
        """Return whether a leaving region has handed over everything."""
        is_searching = self._scan or not self._is_complete
        return not (is_searching or self._tasks_left(region) or self.secrets.left(region))

    def progress(self, region: str) -> HandoverProgress:
        """Return what a leaving region must still hand over."""
        tasks, size = self._tasks_left(region), 0
        for task in tasks:
            runs, holding = self.results_left(task, region), self.checkpoint_left(task, region)
            total = sum(tree.size for run in runs for tree in run.outputs)
            total += sum(file.size for run in runs for file in run.logs)
            total += sum(each.size for each in holding.checkpoint.snapshots) if holding else 0
            size += max(0, total - sum(t.copied_bytes for t in self._transfers.of_task(task.id)))
        secrets = self.secrets.left(region)
        problems = [self.problems.get(task.id) for task in tasks]
        problems += [self.secrets.problems.get(stored.key) for stored in secrets]
        problem = next(filter(None, problems), "")
        if (tasks or secrets) and not self._holders.is_connected(region):
            problem = f"{region} is unreachable"
        return HandoverProgress(len(tasks), len(secrets), min(size, 1 << 62), problem)


def _is_unreported(record: RegionRecord) -> bool:
    return record.state in GONE and record.reported_state_ms != record.state_ms
