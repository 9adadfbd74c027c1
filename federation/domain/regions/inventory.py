"""Reconcile each region's run inventory with the tasks, to repair lost messages.

A region is asked for the list of its runs when it connects, and at an interval after that.

    both sides have the run      resend the assignment or cancellation if the states differ
    only the federation has it   resend the assignment; if the region had accepted it, the run is
                                 missing and its task becomes UNKNOWN
    only the region has it       stop or close the run
"""

from collections.abc import Callable, Mapping

from federation.domain.effects import CloseSession, EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import RegionRegistry
from federation.domain.regions.runs import RunTracker
from federation.domain.restore.region_resync import RegionResync
from federation.domain.restore.resync_tracker import ResyncTracker
from federation.domain.task_state import lifecycle
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.assignment import send_cancel, send_idle_timeout
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS
from intertie.errors import Reason, error
from intertie.model.codes import EventReason
from intertie.model.states import RunState, TaskState
from intertie.model.task import Run, Task
from serverlib.model.federation_session import (
    CancelRun,
    InventoryEntry,
    InventoryRequest,
    RunInventory,
)

MAX_STALE_RUNS = 20_000
"""Twice the queue of a region. A new session reports each run, which closes the stale ones."""


class InventoryReconciler:
    """Requests inventories and acts on the differences. `resend` repeats an assignment."""

    def __init__(
        self,
        effects: EffectBuffer,
        timing: Timing,
        fleet: Fleet,
        registry: RegionRegistry,
        tasks: TaskStore,
        runs: RunTracker,
        resync: ResyncTracker,
        region_resync: RegionResync,
        *,
        resend: Callable[[Task, Run], None],
    ) -> None:
        self._effects = effects
        self._timing = timing
        self._fleet = fleet
        self._registry = registry
        self._tasks = tasks
        self._runs = runs
        self._resync = resync
        self._region_resync = region_resync
        self._resend = resend
        self._last_id = 0
        self._partial: dict[str, dict[str, InventoryEntry]] = {}
        """The entries received so far, by region and task name."""
        self._missing_since: dict[str, dict[str, int]] = {}
        """Since when (boot_ns) inventories have lacked an accepted run, by region and task ID."""
        self.deadline: int | None = None
        """When the next inventory is due (boot_ns)."""

    def is_missing(self, task: Task) -> bool:
        """Return whether the last inventory of the task's region lacked its accepted run."""
        missing = self._missing_since.get(task.region, ())
        return task.state is TaskState.UNKNOWN and task.id in missing

    def on_session_open(self, region: str) -> None:
        """Request the first inventory of a session."""
        self.request(region)
        self.schedule()

    def tick(self) -> None:
        """Request the inventories that are due."""
        cutoff_ns = self._effects.now.boot_ns - self._timing.inventory_interval_ms * NS_PER_MS
        for region, member in list(self._fleet.members.items()):
            if member.session and member.inventory_requested_ns <= cutoff_ns:
                self.request(region)
        self.schedule()

    def schedule(self) -> None:
        """Recompute `deadline` from the connected regions."""
        interval_ns = self._timing.inventory_interval_ms * NS_PER_MS
        connected = (member for member in self._fleet.members.values() if member.session)
        self.deadline = min(
            (member.inventory_requested_ns + interval_ns for member in connected), default=None
        )

    def request(self, region: str) -> None:
        """Request a region's inventory, or its next resync page if our store was restored."""
        self._last_id += 1
        self._partial[region] = {}
        self._fleet.update(
            self._fleet.members[region],
            inventory_id=self._last_id,
            inventory_requested_ns=self._effects.now.boot_ns,
        )
        if not self._resync.request_page(region):
            self._effects.send(region, InventoryRequest(id=self._last_id))

    def on_page(self, region: str, page: RunInventory) -> None:
        """Collect a page of the requested inventory, and reconcile after the last one."""
        entries = self._partial.get(region)
        if entries is None or page.id != self._fleet.members[region].inventory_id:
            return
        for entry in page.entries:  # A fenced run can be open beside a newer run of its task.
            if entry.token >= entries.get(entry.task, entry).token:
                entries[entry.task] = entry
        if len(entries) > len(self._tasks.at_region.get(region, ())) + MAX_STALE_RUNS:
            del self._partial[region]
            message = f"The inventory has over {MAX_STALE_RUNS} runs that the region was not given."
            refusal = error(Reason.TOO_LARGE, message, remedy="Reconnect, and report each run.")
            self._effects.emit(CloseSession(region=region, error=refusal))
        elif page.last:
            del self._partial[region]
            self._runs.reconcile_grants(region, entries)
            absent = self._reconcile(region, entries, is_restored=page.restored)
            self._region_resync.on_inventory(region, page, absent)
            if page.restored:
                self.schedule()

    def _reconcile(
        self, region: str, entries: dict[str, InventoryEntry], *, is_restored: bool
    ) -> int:
        """Repair the differences, and return the number of runs that the region lacks."""
        absent = 0
        missing_before, self._missing_since[region] = self._missing_since.get(region, {}), {}
        for task_id in self._tasks.ids_at(region):
            task = self._tasks.live[task_id]
            run = task.runs[-1]
            entry = entries.pop(str(task.name), None)
            if entry is not None and entry.token.epoch == run.token.epoch:
                self._on_listed(task, run, entry)
                if entry.state is RunState.STAGING and not is_restored:
                    self._evict_if_unable_to_start(task, run)
                continue
            if entry is not None:
                self._runs.stop_stale_run(region, entry.task, entry.token)
            if run.state is RunState.ASSIGNED and self._resync.blocks(task):
                continue  # This region may have rejected it, and another may have run it since.
            absent += 1
            if is_restored:
                self._resend(task, run)
            else:
                self._on_unlisted(task, run, missing_before)
        for entry in entries.values():
            self._runs.stop_stale_run(region, entry.task, entry.token)
        return absent

    def _on_listed(self, task: Task, run: Run, entry: InventoryEntry) -> None:
        if task.state is TaskState.CANCELLING:
            send_cancel(self._effects, task)
            return
        send_idle_timeout(self._effects, task)
        if entry.state is not run.state or entry.token != run.token:
            self._resend(task, run)
        if task.state is TaskState.UNKNOWN and entry.state is not RunState.ENDED:
            after = lifecycle.confirm_run(task, entry.state, self._effects.now.utc_ms)
            self._tasks.update(task, after, EventReason.RECONNECTED, actor=task.region)

    def _evict_if_unable_to_start(self, task: Task, run: Run) -> None:
        """A region returns queued runs below `min_generation`, but placed ones would wait."""
        if self._resync.has_lost_history(task) and task.state is not TaskState.CANCELLING:
            reason = "it had not started when the restored backup was taken"
            stop = CancelRun(task=str(task.name), epoch=run.token.epoch, reason=reason, evict=True)
            self._effects.send(run.region, stop)

    def _on_unlisted(self, task: Task, run: Run, missing_before: Mapping[str, int]) -> None:
        """Handle a run that the region lacks. Regions commit before they accept an assignment."""
        if task.state is TaskState.CANCELLING:
            send_cancel(self._effects, task)
        elif run.state is RunState.ASSIGNED:
            self._runs.on_assignment_missing(task, run)
            self._resend(task, run)
        else:
            since_ns = missing_before.get(task.id, self._effects.now.boot_ns)
            self._missing_since[task.region][task.id] = since_ns
            self._on_missing(task, since_ns)

    def _on_missing(self, task: Task, since_ns: int) -> None:
        """Treat a run that the region has lost as unreachable, because a node may still run it.

        A `move` run is declared lost once consecutive inventories have lacked it for longer than
        any lease. Other runs wait for an administrator.
        """
        now = self._effects.now
        message = f"{task.region} no longer reports a run that it had accepted"
        if task.state is not TaskState.UNKNOWN:
            after = lifecycle.transition(task, TaskState.UNKNOWN, now.utc_ms)
            self._tasks.update(task, after, EventReason.MISSING, message)
            return
        missing_ms = (now.boot_ns - since_ns) // NS_PER_MS
        lease_ms = max(self._timing.lease_ms, self._registry.records[task.region].lease_ms)
        if lifecycle.is_movable(task) and missing_ms >= self._timing.lease_wait_ms(lease_ms):
            self._tasks.update(
                task, lifecycle.lose_run(task, now.utc_ms, message), EventReason.LOST
            )
