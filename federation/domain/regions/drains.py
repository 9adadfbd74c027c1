"""Drain a region: move its runs away and track the progress.

    RUNNING -> DONE        no run is left; with `leave`, its data is handed over and it becomes LEFT
            -> CANCELLED   on request, or because the region was cordoned, activated or removed

A drain is stored, so it continues after its client disconnects and after a restart. The region gets
no new tasks. Runs that have not started are evicted, as are runs of interruptible and `move` tasks.
Other runs may finish, until the drain's deadline if it has one. The drain does not mark runs as
ended itself, so it waits for an unreachable region.
"""

from collections.abc import Callable, Iterable
from enum import StrEnum

from federation.domain.copies.departures import Departures
from federation.domain.effects import EffectBuffer
from federation.domain.events import CancelDrain, CreateDrain
from federation.domain.membership.registry import (
    RegionRecord,
    RegionRegistry,
    region_not_found,
    restricting_admin,
    restriction_error,
)
from federation.domain.task_state.lifecycle import LIVE_STATE, is_moving_soon, spec_of
from federation.domain.task_state.store import TaskStore
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value, changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.states import OnDisconnect, RegionState, TaskState
from intertie.model.task import Task
from serverlib.model.federation_session import CancelRun
from serverlib.model.preparations import MAX_PREPARATION_MS

DRAIN = "drain"
"""Row kind of drains, in the global shard. The key is `region/id`."""

POLL_INTERVAL_MS = 500
EVICTION_RESEND_MS = 10_000
"""An eviction is repeated at this interval, because the message may have been lost."""

MAX_KEPT = 20
"""How many drains are kept per region. Older ones are deleted."""


class RegionDrainState(StrEnum):
    """The state of a drain."""

    RUNNING = "RUNNING"
    DONE = "DONE"
    CANCELLED = "CANCELLED"


class RegionDrain(Value, frozen=True, kw_only=True):
    """A stored drain. Times are UTC ms, and a `deadline_ms` of 0 means no deadline.

    `guests` is the number of runs at the start. The remaining number comes from the task store.
    """

    region: str
    id: str
    state: RegionDrainState = RegionDrainState.RUNNING
    guests: int = 0
    deadline_ms: int = 0
    leave: bool = False
    discard_data: bool = False
    immediate: bool = False
    reason: str = ""
    creator: str = ""
    created_ms: int = 0
    ended_ms: int = 0

    @property
    def key(self) -> str:
        """The key of the drain's row."""
        return f"{self.region}/{self.id}"


class RegionDrains:
    """Runs the drains of all regions. `set_state` is `RegionStates.transition`."""

    def __init__(
        self,
        effects: EffectBuffer,
        registry: RegionRegistry,
        tasks: TaskStore,
        departures: Departures,
        set_state: Callable[[str, RegionState, str, str], None],
    ) -> None:
        self._effects = effects
        self._registry = registry
        self._tasks = tasks
        self._departures = departures
        self._set_state = set_state
        self._next_eviction_ns: dict[str, int] = {}
        self.by_key: dict[str, RegionDrain] = {}
        self.deadline: int | None = None
        """When to poll again (boot_ns), or None while no drain is running."""

    def load(self, drain: RegionDrain) -> None:
        """Load a stored drain."""
        assert drain.key not in self.by_key, "a row is loaded once"
        self.by_key[drain.key] = drain
        self._schedule()

    def create(self, event: CreateDrain) -> None:
        """Start a drain. A repeated request returns the existing one."""
        effects, key = self._effects, f"{event.region}/{event.id}"
        if key in self.by_key:
            effects.reply(event.correlation_id, self.by_key[key])
            return
        if event.discard_data and (running := self.departure_of(event.region)):
            self._write(forced := changed(running, discard_data=True))
            self._reconcile(forced)
            effects.reply(event.correlation_id, self.by_key[running.key])
            return
        if rejection := self.check_drainable(event.region):
            effects.fail(event.correlation_id, rejection)
            return
        record = self._registry.records[event.region]
        if record.state is not RegionState.DRAINING:
            self._set_state(event.region, RegionState.DRAINING, event.reason, event.actor)
        else:
            restricted_by = restricting_admin(record, event.actor)
            self._registry.write(changed(record, restricted_by=restricted_by))
        assert event.wait_ms >= 0, "the deadline cannot be in the past"
        now_ms = effects.now.utc_ms
        drain = RegionDrain(
            region=event.region,
            id=event.id,
            guests=len(self._tasks.at_region.get(event.region, ())),
            deadline_ms=now_ms + event.wait_ms if event.wait_ms else 0,
            leave=event.leave,
            discard_data=event.discard_data,
            immediate=event.immediate,
            reason=event.reason,
            creator=event.actor,
            created_ms=now_ms,
        )
        self._write(drain)
        self._purge_old(event.region)
        self._reconcile(drain)
        effects.reply(event.correlation_id, self.by_key[key])

    def cancel(self, event: CancelDrain) -> None:
        """Cancel a drain. The region stays cordoned, and evicted runs do not come back."""
        effects, records = self._effects, self._registry.records
        drain = self.by_key.get(f"{event.region}/{event.id}")
        if drain is None:
            name = f"regions/{event.region}/drains/{event.id}"
            known = records if event.region not in records else ()
            effects.fail(event.correlation_id, region_not_found(event.region, known, name))
            return
        if drain.state is RegionDrainState.RUNNING:
            if rejection := restriction_error(records[event.region], event.actor):
                effects.fail(event.correlation_id, rejection)
                return
            self._set_state(event.region, RegionState.CORDONED, event.reason, event.actor)
            drain = self.by_key[drain.key]
            assert drain.state is RegionDrainState.CANCELLED, "leaving DRAINING cancels the drain"
        elif drain.state is RegionDrainState.DONE:
            effects.fail(event.correlation_id, _already_done_error(drain))
            return
        effects.reply(event.correlation_id, drain)

    def on_region_change(self, before: RegionRecord | None, after: RegionRecord) -> None:
        """Cancel the running drain of a region that is no longer DRAINING."""
        was_draining = before is not None and before.state is RegionState.DRAINING
        if was_draining and after.state is not RegionState.DRAINING:
            for drain in self._running(after.id):
                self._finish(drain, RegionDrainState.CANCELLED)
                self._withdraw_evictions(drain)

    def _withdraw_evictions(self, drain: RegionDrain) -> None:
        for task_id in self._tasks.ids_at(drain.region):
            task = self._tasks.live[task_id]
            if is_moving_soon(task):
                eviction = _eviction(task, drain, self._effects.now.utc_ms)
                self._effects.send(drain.region, changed(eviction, is_withdrawn=True))

    def count_blocking_runs(self, drain: RegionDrain) -> int:
        """Return how many runs of a running drain may not be evicted yet."""
        assert drain.state is RegionDrainState.RUNNING, "the drain has ended"
        tasks = (self._tasks.live[id_] for id_ in self._tasks.at_region.get(drain.region, ()))
        return sum(
            task.state is not TaskState.CANCELLING and not self._may_evict(drain, task)
            for task in tasks
        )

    def tick(self) -> None:
        """Advance every running drain."""
        if self.deadline is None or self._effects.now.boot_ns < self.deadline:
            return
        for drain in self._running():
            self._reconcile(drain)
        self._schedule()

    def departure_of(self, region: str) -> RegionDrain | None:
        """Return the running drain after which a region leaves."""
        return next((drain for drain in self._running(region) if drain.leave), None)

    def check_drainable(self, region: str) -> IntertieError | None:
        """Return why a drain cannot start now, or None."""
        record = self._registry.records.get(region)
        if record is None:
            return region_not_found(region, self._registry.records)
        running = next(iter(self._running(region)), None)
        if running is not None:
            return error(
                Reason.ALREADY_EXISTS,
                f"regions/{region} is being drained ({running.id}).",
                remedy="Follow that drain, or cancel it first.",
                metadata={"resource": f"regions/{region}/drains/{running.id}"},
            )
        if record.state not in (RegionState.ACTIVE, RegionState.CORDONED, RegionState.DRAINING):
            return error(
                Reason.WRONG_STATE,
                f"regions/{region} is {record.state}; only a member can be drained.",
                metadata={"state": record.state},
            )
        return None

    def _reconcile(self, drain: RegionDrain) -> None:
        """Evict the runs that may go, and finish the drain when the region is empty."""
        assert drain.state is RegionDrainState.RUNNING, "the drain has ended"
        remaining = self._tasks.ids_at(drain.region)
        must_hand_over = drain.leave and not drain.discard_data
        if not remaining and (not must_hand_over or self._departures.is_done(drain.region)):
            self._finish(drain, RegionDrainState.DONE)
            if drain.leave:
                self._set_state(drain.region, RegionState.LEFT, drain.reason, drain.creator)
            return
        if drain.leave:
            self._departures.secrets.reconcile(drain.region)
        now_ns, live = self._effects.now.boot_ns, self._tasks.live
        now_ms = self._effects.now.utc_ms
        for task_id in remaining:
            is_due = now_ns >= self._next_eviction_ns.get(task_id, 0)
            if is_due and self._may_evict(drain, live[task_id]):
                self._next_eviction_ns[task_id] = now_ns + EVICTION_RESEND_MS * NS_PER_MS
                self._effects.send(drain.region, _eviction(live[task_id], drain, now_ms))
        self._next_eviction_ns = {i: ns for i, ns in self._next_eviction_ns.items() if i in live}
        self._schedule()

    def _may_evict(self, drain: RegionDrain, task: Task) -> bool:
        if task.state is TaskState.CANCELLING:
            return False  # It is already stopping, and an eviction must not replace the cancel.
        is_overdue = bool(drain.deadline_ms) and self._effects.now.utc_ms >= drain.deadline_ms
        # A checkpoint section makes `move` the default, but is no consent to an eviction.
        tolerance = spec_of(task).tolerance
        may_move = tolerance.interruptible or tolerance.on_disconnect is OnDisconnect.MOVE
        run = task.runs[-1]
        return is_overdue or may_move or LIVE_STATE[run.state] is TaskState.ASSIGNED

    def _running(self, region: str | None = None) -> list[RegionDrain]:
        return [
            drain
            for drain in self.by_key.values()
            if drain.state is RegionDrainState.RUNNING and region in (None, drain.region)
        ]

    def _finish(self, drain: RegionDrain, state: RegionDrainState) -> None:
        assert drain.state is RegionDrainState.RUNNING, "a drain ends once"
        remaining = self._tasks.at_region.get(drain.region)
        assert state is not RegionDrainState.DONE or not remaining, "the region still has runs"
        self._write(changed(drain, state=state, ended_ms=self._effects.now.utc_ms))

    def _write(self, drain: RegionDrain) -> None:
        self.by_key[drain.key] = drain
        self._effects.write_global(DRAIN, drain.key, drain)
        self._schedule()

    def _purge_old(self, region: str) -> None:
        drains = [drain for drain in self.by_key.values() if drain.region == region]
        for drain in newest_first(drains)[MAX_KEPT:]:
            del self.by_key[drain.key]
            self._effects.erase_global(DRAIN, drain.key)

    def _schedule(self) -> None:
        due_ns = self._effects.now.boot_ns + POLL_INTERVAL_MS * NS_PER_MS
        running = self._running()
        self.deadline = due_ns if running else None
        self._departures.set_leaving({drain.region for drain in running if drain.leave})


def newest_first(drains: Iterable[RegionDrain]) -> list[RegionDrain]:
    """Sort drains in the order in which the API lists them."""
    return sorted(drains, key=lambda drain: (drain.created_ms, drain.id), reverse=True)


def _eviction(task: Task, drain: RegionDrain, now_ms: int) -> CancelRun:
    run = task.runs[-1]
    reason = f"{drain.region} is being drained: {drain.reason}"
    cancel = CancelRun(task=str(task.name), epoch=run.token.epoch, reason=reason, evict=True)
    if drain.immediate:
        return cancel
    left_ms = drain.deadline_ms - now_ms if drain.deadline_ms else MAX_PREPARATION_MS
    return changed(cancel, prepare_ms=max(0, min(left_ms, MAX_PREPARATION_MS)))


def _already_done_error(drain: RegionDrain) -> IntertieError:
    return error(
        Reason.WRONG_STATE,
        f"regions/{drain.region}/drains/{drain.id} is done; nothing is left to cancel.",
        remedy="To let the region receive tasks again, run intertie region uncordon.",
        metadata={"state": drain.state},
    )
