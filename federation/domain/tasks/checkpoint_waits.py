"""Make a task wait while its checkpoint is unavailable, instead of starting it from the beginning.

A checkpoint is unavailable while the region that has it is disconnected, and after a run could not
fetch or restore it. The task then waits in the federation, without a run. Only
`checkpoint.if_unavailable: restart` or `task retry --from-start` gives a checkpoint up
(docs/reference/checkpoints.md).
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from itertools import takewhile

from federation.domain.copies.fallback import MAX_WAIT_MS, describe_age, has_saved_home
from federation.domain.copies.snapshots import best_location, locations_of, untried_regions
from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import RegionRegistry
from federation.domain.routing.router import Router
from federation.domain.task_state import lifecycle
from federation.domain.task_state.queue import NEVER
from federation.domain.task_state.store import TaskStore
from intertie.base.interfaces import NS_PER_MS
from intertie.model.codes import EventReason
from intertie.model.inputs import FEDERATION
from intertie.model.spec import IfUnavailable
from intertie.model.states import FailureClass, RegionState, TaskState, WaitReason
from intertie.model.task import Task, Wait
from intertie.model.units import HOUR_MS
from intertie.model.workspaces import older_home_command

"""The reason of the event with which a task starts from the beginning."""
_FIRST_RETRY_MS = 5_000
_MAX_FETCH_RETRY_MS = 5 * 60_000
_MAX_RESTORE_RETRY_MS = HOUR_MS
"""Longer than for a fetch, because a node holds devices while it tries to restore."""
_RECHECK_MS = 5_000
_RESTART_AFTER_MS = 10 * 60_000
_GONE = (RegionState.LEFT, RegionState.REMOVED)


@dataclass(frozen=True, slots=True)
class CheckpointWait:
    """Why a task waits, and when it may be routed or restarted (boot_ns), or else `NEVER`."""

    wait: Wait
    route_ns: int = NEVER
    restart_ns: int = NEVER


class CheckpointWaits:
    """Decides which queued tasks wait for their checkpoints, and restarts those that allow it."""

    def __init__(
        self,
        effects: EffectBuffer,
        fleet: Fleet,
        registry: RegionRegistry,
        tasks: TaskStore,
        router: Router,
        use_copy: Callable[[Task], bool],
    ) -> None:
        self._effects = effects
        self._fleet = fleet
        self._registry = registry
        self._tasks = tasks
        self._router = router
        self._queued: defaultdict[str, set[str]] = defaultdict(set)
        """The IDs of the queued tasks that have a checkpoint, by the region that has it."""
        self._waiting: dict[str, CheckpointWait] = {}
        self._unreported: dict[str, None] = {}
        self._needed: Counter[tuple[str, int | str]] = Counter()
        self._use_copy = use_copy
        """Makes a task use a copy of its checkpoint, and returns whether there is one."""
        self.deadline: int | None = None
        """No restart is due before this time (boot_ns)."""

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Count the live tasks that need the checkpoint of each run."""
        for run in _needed_runs(before):
            self._needed[run] -= 1
            if self._needed[run] <= 0:
                del self._needed[run]
        for run in _needed_runs(after):
            self._needed[run] += 1

    def is_needed(self, task: str, run_or_manifest: int | str) -> bool:
        """Return whether a live task may resume from a run or snapshot. `task` is a full name."""
        return (task, run_or_manifest) in self._needed

    # --- the queue -------------------------------------------------------------------------------

    def on_enqueue(self, task: Task) -> CheckpointWait | None:
        """Track a task that enters the queue. Return why it must wait, or None."""
        old = self._waiting.pop(task.id, None)
        if task.checkpoint is None:
            return None
        self._queued[_primary_region(task)].add(task.id)
        new = self.wait_of(task)
        if new is None:
            return None
        self._waiting[task.id] = new
        if old is None or old.wait.detail != new.wait.detail:
            self._unreported[task.id] = None
        if new.restart_ns < (self.deadline or NEVER):
            self.deadline = new.restart_ns
        return new

    def on_dequeue(self, task: Task) -> None:
        """Stop tracking a task, given as it was when it entered the queue."""
        if task.checkpoint is not None:
            self._queued[_primary_region(task)].discard(task.id)
            self._waiting.pop(task.id, None)

    def tasks_to_review(self, region: str) -> list[str]:
        """Return the queued tasks whose wait has changed with the state of a region."""
        changed_ids = []
        for task_id in sorted(self._queued.get(region, ())):
            task = self._tasks.live.get(task_id)
            if task is None or task.checkpoint is None or _primary_region(task) != region:
                self._queued[region].discard(task_id)
            elif self.wait_of(task) != self._waiting.get(task_id):
                changed_ids.append(task_id)
        for task_id, waiting in self._waiting.items():  # A wait also depends on the copies.
            task = self._tasks.live[task_id]
            if task.copies and _primary_region(task) != region and self.wait_of(task) != waiting:
                changed_ids.append(task_id)
        return changed_ids

    def queued_tasks(self) -> list[str]:
        """Return the IDs of the queued tasks that have a checkpoint."""
        return sorted(set().union(*self._queued.values()) & self._tasks.live.keys())

    def wait_of(self, task: Task) -> CheckpointWait | None:
        """Return why a task that has a checkpoint cannot get a run now, or None."""
        origin = task.checkpoint_origin
        if origin is not None and not origin.in_s3:
            since_ns = self._fleet.unreachable_since(origin.region)
            if since_ns is not None:
                return self._wait_for_region(task, origin.region, since_ns)
        run = task.run
        has_failed = run is not None and run.failure_class is FailureClass.CHECKPOINT
        if has_failed and task.backoff and task.state is TaskState.PENDING:
            return self._wait_after_failure(task)
        return None

    def _wait_for_region(self, task: Task, region: str, since_ns: int) -> CheckpointWait:
        assert task.checkpoint is not None, "the task has a checkpoint"
        snapshot = f"snapshot {task.checkpoint.step}"
        state = self._state_of(region)
        is_gone = state in _GONE
        detail = f"{snapshot} is at {region}, which is unreachable"
        next_step = f"continues when {region} returns; {_from_start(task)}"
        regions = (location.region for location in locations_of(task))
        others = (r for r in regions if self._state_of(r) not in _GONE)
        second = next((other for other in others if other != region), "")
        if second and is_gone:
            detail = f"{region} is gone, and the copy in {second} is unreachable"
            next_step = f"continues when {second} returns; {_from_start(task)}"
        elif second:
            next_step = f"continues when {region} returns, or from the copy in {second}"
            if has_saved_home(task) and not any(c.has(task.checkpoint) for c in task.copies):
                next_step = f"continues when {region} returns{self._older_home_advice(task)}"
        elif state is RegionState.REMOVED:
            detail = f"all copies of {snapshot} are gone: {region} was removed"
            next_step = f"waits until it is cancelled; {_from_start(task)}"
        elif is_gone:
            detail = f"all copies of {snapshot} are gone: {region} has left the federation"
        restart_ns = NEVER
        next_ms = 0
        now = self._effects.now
        if may_restart(task):
            timeout_ms = 0 if is_gone else lifecycle.spec_of(task).tolerance.move_after
            if timeout_ms is None:
                timeout_ms = _RESTART_AFTER_MS
            restart_ns = since_ns + timeout_ms * NS_PER_MS
            next_step = f"starts from the beginning unless {region} returns"
            next_ms = now.utc_ms + max(0, restart_ns - now.boot_ns) // NS_PER_MS
        return CheckpointWait(_wait(task, detail, next_step, next_ms), restart_ns=restart_ns)

    def _older_home_advice(self, workspace: Task) -> str:
        """Describe the copy that the user can choose now, with its age."""
        newest = workspace.checkpoint
        copy = best_location(workspace, lambda region: bool(self._fleet.session_of(region)))
        if newest is None or copy is None:
            return ""
        return (
            f". The copy in {copy.region} is {describe_age(copy.checkpoint, newest)}. To start "
            "from it and give up the later changes, run "
            f"`{older_home_command(workspace.display_name)}`"
        )

    def other_location(self, task: Task) -> str:
        """Return a region whose copy is tried before a damaged snapshot is given up, or ""."""
        for region in untried_regions(task):
            since_ns = self._fleet.unreachable_since(region)
            if since_ns is None:
                return region
            is_awaited = self._effects.now.boot_ns < since_ns + MAX_WAIT_MS * NS_PER_MS
            if is_awaited and self._state_of(region) not in _GONE and not may_restart(task):
                return region
        return ""

    def _state_of(self, region: str) -> RegionState | None:
        record = self._registry.records.get(region)
        return None if record is None else record.state

    def _wait_after_failure(self, task: Task) -> CheckpointWait | None:
        """Try again after a delay that doubles. The time that a fetch has tried counts."""
        run, now = task.run, self._effects.now
        assert run is not None, "a run has failed"
        if may_restart(task):
            wait = _wait(task, run.message, "starts from the beginning", now.utc_ms)
            return CheckpointWait(wait, restart_ns=now.boot_ns)
        second = self.other_location(task)
        if second and (since_ns := self._fleet.unreachable_since(second)) is not None:
            due_ns = since_ns + MAX_WAIT_MS * NS_PER_MS
            detail = (
                f"{run.message.rstrip('.')}; the other copy is in {second}, which is unreachable"
            )
            next_step = f"continues when {second} returns, or else tries the previous snapshot"
            next_ms = now.utc_ms + (due_ns - now.boot_ns) // NS_PER_MS
            return CheckpointWait(_wait(task, detail, next_step, next_ms), route_ns=due_ns)
        failed = takewhile(lambda r: r.failure_class is FailureClass.CHECKPOINT, task.runs[::-1])
        delay_ms = _FIRST_RETRY_MS << (min(len(list(failed)), task.backoff) - 1)
        delay_ms = min(delay_ms, _MAX_RESTORE_RETRY_MS if run.placements else _MAX_FETCH_RETRY_MS)
        since_ms = task.updated_ms if run.placements else run.assigned_ms
        # The clock may have been set back since.
        left_ms = min(max(0, since_ms + delay_ms - now.utc_ms), delay_ms)
        wait = _wait(task, run.message, f"tries again; {_from_start(task)}", now.utc_ms + left_ms)
        return CheckpointWait(wait, route_ns=now.boot_ns + left_ms * NS_PER_MS)

    # --- residency -------------------------------------------------------------------------------

    def forbidden_regions(self, task: Task) -> tuple[str, ...]:
        """Return the regions that a task must avoid, because its checkpoint may not enter them."""
        if task.checkpoint is None or may_restart(task):
            return ()
        router, now = self._router, self._effects.now
        regions = sorted(router.places.keys() - {FEDERATION})
        return tuple(r for r in regions if router.checkpoint_for(task, r, now) is None)

    def may_assign(self, task: Task, region: str) -> bool:
        """Return whether a region may get the task's checkpoint. If not, restart it if allowed."""
        if task.checkpoint is None or self._router.checkpoint_for(task, region, self._effects.now):
            return True
        if may_restart(task):
            self._restart(task, f"residency does not allow its checkpoint in {region}")
        return False

    # --- events and restarts ---------------------------------------------------------------------

    def on_start(self) -> None:
        """Record no events for the loaded tasks, whose regions have had no time to connect."""
        self._unreported.clear()

    def reconcile(self) -> list[str]:
        """Record the new waits, and return the IDs of the tasks that were restarted."""
        restarted = self._restart_due() if self.deadline is not None else []
        for task_id in self._unreported:
            if (waiting := self._waiting.get(task_id)) is not None:
                task, wait = self._tasks.live[task_id], waiting.wait
                message = f"{wait.detail.rstrip('.')}. The task {wait.next}."
                self._tasks.record_event(task, task, EventReason.CHECKPOINT_UNAVAILABLE, message)
        self._unreported.clear()
        return restarted

    def _restart_due(self) -> list[str]:
        now_ns = self._effects.now.boot_ns
        if self.deadline is None or now_ns < self.deadline:
            return []
        if not any(member.session for member in self._fleet.members.values()):
            # The federation itself may be cut off, and no region could run the task anyway.
            self.deadline = now_ns + _RECHECK_MS * NS_PER_MS
            return []
        due = {id_: w for id_, w in self._waiting.items() if w.restart_ns <= now_ns}
        for task_id, waiting in due.items():
            del self._waiting[task_id]
            if not self._use_copy(self._tasks.live[task_id]):
                self._restart(self._tasks.live[task_id], waiting.wait.detail)
        times = (w.restart_ns for w in self._waiting.values() if w.restart_ns != NEVER)
        self.deadline = min(times, default=None)
        return list(due)

    def _restart(self, task: Task, why: str) -> None:
        if task.checkpoint is None:
            return
        after = lifecycle.give_up_checkpoint(task, self._effects.now.utc_ms)
        why = f"{why.rstrip('.')}, and checkpoint.if_unavailable is restart"
        self._tasks.update(task, after, EventReason.CHECKPOINT_ABANDONED)
        self._tasks.record_event(
            task, after, EventReason.CHECKPOINT_ABANDONED, explain_restart(task, why)
        )


def explain_restart(task: Task, why: str) -> str:
    """Describe what a task loses by starting from the beginning."""
    assert task.checkpoint is not None, "the task had a checkpoint"
    text = f"{why}. The task starts from the beginning, and all earlier work counts as lost."
    if (origin := task.checkpoint_origin) is not None:
        text += f" Snapshot {task.checkpoint.step} of run {origin.run} is not deleted."
    return text


def _needed_runs(task: Task | None) -> set[tuple[str, int | str]]:
    """Return the runs that wrote a live task's checkpoint and its copies, which may be older."""
    if task is None or task.is_final or task.checkpoint is None:
        return set()
    copies = (copy.origin for copy in task.copies if copy.checkpoint and not copy.is_abandoned)
    origins = filter(None, (task.checkpoint_origin, *copies))
    return {(each.task, part) for each in origins for part in (each.run, task.checkpoint.manifest)}


def _primary_region(task: Task) -> str:
    origin = task.checkpoint_origin
    return origin.region if origin is not None else ""


def may_restart(task: Task) -> bool:
    """Return whether a task starts from the beginning if its checkpoint is unavailable."""
    checkpoint = lifecycle.spec_of(task).checkpoint
    return checkpoint is not None and checkpoint.if_unavailable is IfUnavailable.RESTART


def _from_start(task: Task) -> str:
    return f"`intertie task retry {task.id} --from-start` gives it up"


def _wait(task: Task, detail: str, next_step: str, next_ms: int) -> Wait:
    return Wait(
        reason=WaitReason.CHECKPOINT,
        detail=detail,
        since_ms=task.updated_ms,
        next=next_step,
        next_ms=next_ms,
    )
