"""The loop that gives each item its copies, and hands over the items of regions that leave.

`_reconcile` compares one task with what it should have. It sees every live task that has changed,
and the final tasks that a queue, a departure or a reader has loaded. A final task leaves memory as
soon as nothing can be done for it.
"""

from collections.abc import Callable, Iterable

from federation.domain.copies.attempts import CopyAttempts
from federation.domain.copies.catalog import DataCatalog
from federation.domain.copies.checkpoint_copies import CheckpointCopies
from federation.domain.copies.departures import Departures
from federation.domain.copies.fallback import CopyFallback
from federation.domain.copies.hand_back import OfferedItems
from federation.domain.copies.inputs import TaskInputs
from federation.domain.copies.item_copies import ItemCopies
from federation.domain.copies.items import with_item
from federation.domain.copies.losses import (
    record_forgotten_checkpoint,
    record_late_saves,
    record_loss,
    record_replaced_checkpoint,
    record_replaced_disk,
    record_unlisted_writer,
)
from federation.domain.copies.queues import DAY_MS, CopyQueues
from federation.domain.copies.regions import CopyRegions
from federation.domain.copies.restores import RestoredRegions
from federation.domain.copies.transfers import BACKOFF_NS, CopyTransfer, CopyTransfers
from federation.domain.copies.unlisted import UnlistedTasks
from federation.domain.copies.view import CatalogView
from federation.domain.effects import EffectBuffer
from federation.domain.events import CatalogRead, DataLost, DataOffered, OfferState
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import RegionRecord, RegionRegistry
from federation.domain.routing.router import Router
from federation.domain.task_state.store import TaskStore
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS, NS_PER_S
from intertie.base.values import changed
from intertie.model.names import SHARDS, TaskName
from intertie.model.pool import Summary
from intertie.model.run_update import RunUpdate
from intertie.model.states import FailureClass, RunState
from intertie.model.task import Run, Task
from serverlib.model.copies import CopyRequest, CopyStatus
from serverlib.runtime.timers import earliest


class CopyController:
    """Runs the loop. `requeue` receives the ID of a task whose wait for an input has changed."""

    def __init__(
        self,
        effects: EffectBuffer,
        timing: Timing,
        fleet: Fleet,
        registry: RegionRegistry,
        router: Router,
        tasks: TaskStore,
        requeue: Callable[[str], None],
    ) -> None:
        self._effects = effects
        self._fleet = fleet
        self._tasks = tasks
        self.regions = regions = CopyRegions(effects, fleet, registry, router)
        self.transfers = transfers = CopyTransfers(effects, fleet)
        self.catalog = catalog = DataCatalog(
            effects, tasks, regions, lambda key, task, item: self.queues.add(key, task, item)
        )
        self.queues: CopyQueues = CopyQueues(effects, catalog, regions)
        self.unlisted = UnlistedTasks(
            effects, catalog, lambda task: self.on_task_change(task, task)
        )
        self.departures = Departures(effects, registry, tasks, catalog, regions, transfers)
        self._restored = RestoredRegions(registry, catalog, regions)
        self.fallback = CopyFallback(effects, timing, fleet, tasks, regions)
        self.inputs = TaskInputs(tasks, catalog, regions, requeue)
        self._attempts = attempts = CopyAttempts(effects, fleet, catalog, regions, transfers)
        self._items = ItemCopies(effects, catalog, regions, transfers, attempts, self.inputs)
        self._checkpoints = CheckpointCopies(
            effects, catalog, regions, transfers, attempts, self.departures
        )
        self._offered = OfferedItems(catalog, regions, attempts)
        self.view = CatalogView(regions, self.fallback, self.queues, attempts.states)
        self._review_ns: int | None = None
        self._may_read = True
        """Whether anything has happened that could start or continue a read of the catalog."""
        self._terms: dict[str, object] = {}
        """The session and lending terms of each region that supports copies."""

    @property
    def deadline(self) -> int | None:
        """When the next tick is needed (boot_ns)."""
        return earliest(self._attempts.deadline, self._review_ns, self.queues.deadline)

    # --- events ---

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Note a task that has data to copy. It is reconciled at the end of the event."""
        if after.is_final:
            after = self.catalog.add(after)
        elif before is None:
            self.catalog.unload(after.id)  # It may have been retried.
        if not self._may_have_work(after):
            return
        run, state = after.run, self._attempts.state(after)
        self.catalog.mark(after.id)
        self.departures.note(after, state.problem)
        if after.is_final:
            self.catalog.load(after)
            state.has_just_ended = after.id not in self.inputs.producers
        # A task that is loaded has a backoff unless it has already switched to another copy.
        is_returned = not after.region and (after.backoff if before is None else before.region)
        if is_returned and run is not None and run.failure_class is FailureClass.CHECKPOINT:
            state.failed_run = run.n
        if state.bad_snapshot and before is not None and before.checkpoint != after.checkpoint:
            state.bad_snapshot = None
            state.backoff_ns.clear()  # The destinations were not at fault.

    def _may_have_work(self, task: Task) -> bool:
        if task.checkpoint is not None or task.copies or self.regions.leaving:
            return True
        is_known = task.id in self._attempts.states or task.id in self.inputs.producers
        return is_known or any(item.lacks_copy for item in task.items)

    def on_tasks_deleted(self, ids: Iterable[str]) -> None:
        """Stop copying the data of final tasks."""
        for task_id in ids:
            if task_id not in self._tasks.live:
                self.inputs.on_deleted(task_id)
                self.catalog.on_deleted(task_id)
                self.departures.on_deleted(task_id)

    def on_region_change(self, before: RegionRecord | None, record: RegionRecord) -> None:
        """Review all tasks after the state of a region has changed."""
        self.departures.on_region_change(record)
        self._restored.on_region_change(before, record)
        if record.restored_ms:
            self._may_read = True
        if before is not None and before.state is not record.state:
            self.inputs.on_region_state_change(record.id)
            self._review_now()

    def on_summary(self, summary: Summary) -> None:
        """Review all tasks when a region is ready, or lends to other projects or data classes."""
        member, lending = self._fleet.members[summary.region], summary.lending
        terms = (
            member.session,
            lending and (lending.projects, lending.home_projects, lending.data_classes),
        )
        if member.hello.copy_bytes is not None and self._terms.get(summary.region) != terms:
            self._terms[summary.region] = terms
            for state in self._attempts.states.values():
                state.backoff_ns.pop(summary.region, None)
            self.review()

    def on_session_change(self, region: str) -> None:
        """Check at once which inputs can be reached, before their readers are routed."""
        for task in filter(None, map(self.catalog.get, self.inputs.producers)):
            if any(item.location(region) for item in task.items):
                self.catalog.mark(task.id)

    def on_session_close(self, region: str) -> None:
        """Also look for other copies than those in that region."""
        self.on_session_change(region)
        self.review()

    def review(self) -> None:
        """Reconcile all tasks soon. The delay combines the changes of many regions."""
        if self._terms and self._review_ns is None:
            self._review_ns = self._effects.now.boot_ns + NS_PER_S // 2

    def resume(self) -> None:
        """End the pause after a restore. Each transfer is checked again before it is sent."""
        self.transfers.is_paused = False
        self.departures.secrets.stop()
        self._review_now()

    def _review_now(self) -> None:
        self.catalog.dirty.update(dict.fromkeys(self._attempts.states))
        self.queues.review()
        self.departures.review()
        self._may_read = True

    def tick(self) -> None:
        """Note the tasks whose timers are due."""
        if self._review_ns is not None and self._review_ns <= self._effects.now.boot_ns:
            self._review_ns = None
            self._review_now()
        self._attempts.tick()
        if self._terms:
            self.departures.check_outages()
        self._may_read = True

    def on_read(self, page: CatalogRead) -> None:
        """Take a page of final tasks."""
        self.catalog.on_read(page)
        self._may_read = True

    def on_report(self, report: DataLost | DataOffered) -> None:
        """Apply what a region says about one of its items, and reply."""
        task = self.catalog.get(report.task.id)
        if task is None and report.task.is_final:
            task = self.catalog.load(report.task)
        now_ms = self._effects.now.utc_ms
        if isinstance(report, DataOffered):
            state = self._offered.on_offer(task, report, now_ms) if task else OfferState.REFUSED
            self._effects.reply(report.correlation_id, state)
            return
        if task is not None:
            record_loss(self.catalog, self.regions, task, report, now_ms)
        self._effects.reply(report.correlation_id, task is not None)

    def on_run_end(self, region: str, update: RunUpdate) -> None:
        """Check that a region still knows the newest snapshot of a run that has ended."""
        if (task := self.catalog.get(TaskName.parse(update.task).id)) is not None:
            record_forgotten_checkpoint(self.catalog, self.regions, task, region, update)

    def on_stale_update(self, region: str, update: RunUpdate, granted: Run | None = None) -> None:
        """Check which snapshots a region still has of a run that its task has given up.

        `granted` is that run, if a region has reported it with its grant after a restore.
        """
        name = TaskName.parse(update.task)
        newest = update.checkpoint
        if newest is not None and newest.token.epoch != update.token.epoch:
            newest = None  # The run has only restored it.
        has_ended = update.state is RunState.ENDED
        if not (newest or update.last_disk or has_ended) or name.shard >= SHARDS:
            return

        def check(_: CatalogRead | None = None) -> None:
            if granted is not None and (task := self.catalog.get(name.id)) is not None:
                record_unlisted_writer(self.catalog, task, granted, update)
            if (task := self.catalog.get(name.id)) is not None:
                record_late_saves(self.catalog, task, region, update, self._effects.now.utc_ms)
            if newest is not None and (task := self.catalog.get(name.id)) is not None:
                record_replaced_checkpoint(self.catalog, self.regions, task, region, newest)
            if (task := self.catalog.get(name.id)) is not None:
                record_replaced_disk(self.catalog, task, region, update)
            if has_ended:
                self.on_run_end(region, update)

        if self.catalog.get(name.id) is None:
            self.catalog.read_task(name, check)
        else:
            check()

    def on_status(self, region: str, status: CopyStatus) -> None:
        """Apply the progress or result of a transfer."""
        transfer = self.transfers.on_status(region, status)
        if transfer is None or not status.done:
            return
        if transfer in self.transfers.of_task(transfer.task):
            self.transfers.advance(transfer)
        elif isinstance(transfer.request, CopyRequest) and transfer.request.secret:
            self.departures.secrets.on_result(transfer, transfer.result(status))
        elif (task := self.catalog.get(transfer.task)) is not None:
            self._on_result(task, transfer, transfer.result(status))
        if transfer.task in self._attempts.states:
            self.catalog.mark(transfer.task)

    def _on_result(self, task: Task, transfer: CopyTransfer, status: CopyStatus) -> None:
        if not status.error and isinstance(transfer.request, CopyRequest):
            self._attempts.state(task).problem = ""
        step = self._checkpoints if transfer.item is None else self._items
        step.on_result(task, transfer, status)

    # --- the loop ---

    def reconcile(self) -> None:
        """Reconcile the noted tasks, and load more. Those that waited for a region go first."""
        self.departures.start_reports()
        while True:
            for task_id in self._attempts.take_ready():
                self._reconcile(task_id)
            if not self.catalog.dirty and self._may_read:
                self._may_read = False
                self.unlisted.advance()
                if self.unlisted.is_done:  # A walk of the catalog would miss the other tasks.
                    self.departures.advance()
                    self._restored.advance()
                self.queues.advance()
            if not self.catalog.dirty:
                self.inputs.advance()
                return
            dirty, self.catalog.dirty = self.catalog.dirty, {}
            for task_id in dirty:
                self._reconcile(task_id)

    def _reconcile(self, task_id: str) -> None:
        task = self.catalog.get(task_id)
        if task is None:
            for transfer in self.transfers.of_task(task_id):
                self._cancel(None, transfer)
            self._attempts.states.pop(task_id, None)
            self._may_read = True
            return
        state = self._attempts.state(task)
        state.is_waiting = False
        if task.is_final:
            self.catalog.save(task, task)  # Other regions may count now.
        elif not (self._terms or self.regions.leaving or task.copies):
            return
        for step in (
            self._items.check_reachable,
            self._check_transfers,
            self._fall_back,
            self._checkpoints.find_copy,
            self._checkpoints.copy,
            self._checkpoints.check,
            self._items.reconcile,
            self._attempts.report_lack_of_destination,
        ):
            step(self.catalog.current(task))  # Each step may store a new value.
        task = self.catalog.current(task)
        self.departures.note(task, state.problem)
        for transfer in self.transfers.of_task(task_id):
            self._attempts.wake_at(task, transfer.deadline)
        if task.is_final and task_id not in self.catalog.dirty:
            state.has_just_ended = False
            self._unload_if_idle(task)

    def _check_transfers(self, task: Task) -> None:
        for transfer in self.transfers.of_task(task.id):
            task = self.catalog.current(task)
            request, destination = transfer.request, transfer.destination
            source = request.source.region if isinstance(request, CopyRequest) else destination
            has_source = source in self.regions.leaving or self._attempts.is_safe(task, source)
            is_copy = isinstance(request, CopyRequest)
            is_offered = source in self._attempts.state(task).offered.values()
            may_store = self.regions.may_store(task, destination, is_handed_back=is_offered)
            is_refused = is_copy and not may_store
            # A leaving region still confirms and releases its own copies.
            has_destination = source == destination or self._attempts.is_safe(task, destination)
            if is_refused or not has_source or not has_destination:
                self._cancel(task, transfer)
            elif stall := self.transfers.advance(transfer):
                self._cancel(task, transfer)
                status = CopyStatus(id=request.id, done=True, error="STALLED", message=stall)
                self._on_result(task, transfer, status)

    def _cancel(self, task: Task | None, transfer: CopyTransfer) -> None:
        self.transfers.remove(transfer)
        self._items.on_cancelled(task, transfer)

    def _fall_back(self, task: Task) -> None:
        state = self._attempts.state(task)
        if due_ns := self.fallback.reconcile(task, state.failed_run, state.bad_snapshot):
            self._attempts.wake_at(task, due_ns)
        if self._tasks.live.get(task.id) is not task:
            state.failed_run = 0

    def _unload_if_idle(self, task: Task) -> None:
        """Leave the items that still lack a copy to their queues."""
        if self.transfers.of_task(task.id) or self._attempts.waits_in_memory(task):
            return
        self._may_read = True
        self.catalog.active.discard(task.id)
        if task.id in self.inputs.producers:
            return
        if not self._attempts.states.pop(task.id).is_waiting:
            self._postpone_failed(task)
        task = self.catalog.current(task)
        for item in task.items:
            if item.lacks_copy:
                self.queues.schedule(task, item)
        self.catalog.unload(task.id)

    def _postpone_failed(self, task: Task) -> None:
        """An idle item that is due and has destinations has failed at all of them."""
        after, now_ms = task, self._effects.now.utc_ms
        for item in task.items:
            is_due = item.lacks_copy and item.retry_ms <= now_ms
            if is_due and self.queues.has_destination(self.queues.find(task, item)):
                wait_ms = min(DAY_MS, BACKOFF_NS // NS_PER_MS << item.failures)
                failed = changed(item, failures=item.failures + 1, retry_ms=now_ms + wait_ms)
                after = with_item(after, failed)
        if after is not task:
            self.catalog.save(task, after)
