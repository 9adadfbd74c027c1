"""Track which regions have resynced after a restore of the federation's store (ADR 10).

The backup does not contain the runs that were assigned after it was taken. So once per generation,
before its first inventory, each region is asked for all its runs; `federation_resync.py` applies
them. Until every region has answered, a task from the backup waits, because it may be running or
finished anywhere. A task that sets `on_disconnect: move` waits for unreachable regions only until
their leases expire.

The answers can be incomplete: a region may have been restored too, or may be new to the backup. So
runs of earlier generations never start again, and a task from the backup that needs a new run is
held until a user retries it.
"""

from collections.abc import Container

from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import RegionRecord, RegionRegistry, membership_error
from federation.domain.restore.generation import Generations
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.queue import NEVER, DelayedTask
from federation.domain.task_state.store import TaskStore
from federation.domain.timing import Timing
from intertie.base.values import changed
from intertie.model.disconnect import is_autonomous
from intertie.model.names import TaskName, order_of_id
from intertie.model.restore import CONFIRM_COMMAND
from intertie.model.run_update import RunUpdate
from intertie.model.states import Outcome, Party, RegionState, TaskState, WaitReason
from intertie.model.task import Task, Wait
from intertie.model.token import Epoch
from serverlib.model.federation_session import RegionHello, ResyncRequest

_MAX_LISTED_REGIONS = 5


class ResyncTracker:
    """Pages through each region's resync, and decides which tasks must wait for it."""

    def __init__(
        self,
        effects: EffectBuffer,
        timing: Timing,
        fleet: Fleet,
        registry: RegionRegistry,
        tasks: TaskStore,
        generations: Generations,
    ) -> None:
        self._effects = effects
        self._timing = timing
        self._fleet = fleet
        self._registry = registry
        self._tasks = tasks
        self._generations = generations
        self._page_tokens: dict[str, str] = {}
        """The page that was last requested from each region whose resync is in progress."""
        self._blocked: set[str] = set()
        self._pending_cache: list[str] | None = None

    def predates_restore(self, generation: int) -> bool:
        """Return whether a generation is older than the current one."""
        return generation < self._generations.current.number

    # --- state that the backup lacks -------------------------------------------------------------

    def with_lost_leases(self, record: RegionRecord) -> RegionRecord:
        """Assume that a planned stop extended the region's lease after the backup was taken."""
        if not self.predates_restore(record.resynced_generation):
            return record
        return changed(record, lease_ms=max(record.lease_ms, self._timing.planned_stop_lease_ms))

    def with_lost_cancel(self, task: Task, end: RunUpdate) -> Task:
        """Mark a task as CANCELLING if its run's end shows a cancel from before the restore."""
        is_cancel = end.outcome is Outcome.CANCELLED and end.cause is Party.SUBMITTER
        if not is_cancel or not self.predates_restore(end.token.epoch.generation):
            return task
        reason = task.cancel_reason or end.message
        return changed(task, state=TaskState.CANCELLING, cancel_reason=reason)

    def may_adopt(self, region: str, name: str, epoch: Epoch) -> bool:
        """Return whether the region's resync may still make an unknown run its task's run."""
        if region not in self._page_tokens:
            return False
        task = self._tasks.live.get(TaskName.parse(name).id)
        return task is not None and epoch > task.epoch

    # --- paging ----------------------------------------------------------------------------------

    def on_session_open(self, hello: RegionHello) -> None:
        """Start a region's resync, unless it is done."""
        if not self.predates_restore(self._registry.records[hello.region].resynced_generation):
            return
        self._page_tokens[hello.region] = ""

    def request_page(self, region: str) -> bool:
        """Request the current page of a resync. Return False if none is in progress."""
        if region not in self._page_tokens:
            return False
        self._effects.send(region, ResyncRequest(page=self._page_tokens[region]))
        return True

    def expects_page(self, region: str, page_token: str) -> bool:
        """Return whether this is the page that was last requested from the region."""
        return self._page_tokens.get(region) == page_token

    def advance(self, region: str, next_token: str) -> None:
        """Move to the next page. An empty token completes the region's resync."""
        self._page_tokens[region] = next_token
        if not next_token:
            self._complete(region)

    def _complete(self, region: str) -> None:
        del self._page_tokens[region]
        record, generation = self._registry.records[region], self._generations.current.number
        assert record.resynced_generation < generation, "a region resyncs once per generation"
        self._registry.write(changed(record, resynced_generation=generation))

    # --- blocked tasks ---------------------------------------------------------------------------

    @property
    def min_generation(self) -> int:
        """The oldest generation whose runs may start, or 0 for any."""
        current = self._generations.current
        return current.number if self._pending_regions() else current.complete_since

    @property
    def pause_wait(self) -> Wait | None:
        """Why no task is assigned, while the restore is not confirmed."""
        if not self._generations.current.is_paused:
            return None
        return Wait(
            reason=WaitReason.STALE,
            detail="the federation was restored from a backup, and is paused",
            since_ms=self._generations.current.since_ms,
            next=f"waits until an administrator runs `{CONFIRM_COMMAND}`",
        )

    def has_lost_history(self, task: Task) -> bool:
        """Return whether a task may have had runs that no region remembers."""
        return task.epoch.generation < self._generations.current.complete_since

    def with_rerun_allowed(self, task: Task) -> Task:
        """Move a retried task into the current generation, so that it is not held again."""
        if not self.has_lost_history(task) or task.live_run is not None or self.blocks(task):
            return task
        epoch = Epoch(self._generations.current.number, task.epoch.n)
        return changed(task, epoch=epoch, version=task.version + 1)

    def blocks(self, task: Task) -> bool:
        """Return whether a region that has not resynced may have a newer run of the task."""
        if not self.predates_restore(task.epoch.generation) or not self._pending_regions():
            return False
        return self._effects.now.boot_ns < self._blocked_until_ns(task)

    def block(self, task: Task, scheduling_class: SchedulingClass) -> DelayedTask:
        """Record that a task is blocked, and return its queue entry."""
        assert self._pending_regions(), "no region is left to wait for"
        self._blocked.add(task.id)
        return DelayedTask(scheduling_class, self._blocked_until_ns(task), self.resync_wait())

    def resync_wait(self) -> Wait:
        """Describe the wait of a blocked task."""
        regions = ", ".join(self._pending_regions()[:_MAX_LISTED_REGIONS])
        return Wait(
            reason=WaitReason.STALE,
            detail=f"the federation was restored, and it may have run since at {regions}",
            since_ms=self._generations.current.since_ms,
            next="waits until each region has resynced or an administrator removes it",
        )

    def tasks_to_review(self, region: str, queued: Container[str]) -> list[str]:
        """Note a change of a region. Return the IDs of the queued tasks to requeue, in order."""
        if region not in self._page_tokens and region not in (self._pending_cache or ()):
            return []
        self._pending_cache = None
        blocked, self._blocked = self._blocked, set()
        waiting = [task for task in self._tasks.live.values() if task.id in queued]
        # A released task can be blocked again: a region may connect late or be new to the backup.
        task_ids = [task.id for task in waiting if task.id in blocked or self.blocks(task)]
        return sorted(task_ids, key=order_of_id)

    def _pending_regions(self) -> list[str]:
        """Return the regions that may have runs from before the restore and have not resynced."""
        if self._pending_cache is None:
            self._pending_cache = sorted(
                record.id
                for record in self._registry.records.values()
                if self.predates_restore(record.resynced_generation)
                and record.state is not RegionState.REQUESTED
                and membership_error(record) is None
                and (self.predates_restore(record.admitted_generation) or record.seen_ms)
            )
        return self._pending_cache

    def _blocked_until_ns(self, task: Task) -> int:
        # Any project can have got a home since the backup, where no lease stops the run.
        may_continue = is_autonomous(spec_of(task), at_home=True)
        if may_continue or any(map(self._fleet.session_of, self._pending_regions())):
            return NEVER  # A connected region keeps renewing its lease during the resync.
        return max(map(self._fleet.lease_expiry_ns, self._pending_regions()))
