"""Let a task resume from a copy when its checkpoint's region is leaving, lost or faulty.

A copy of the same snapshot costs nothing. An older one loses work, so a task first waits for an
unreachable region as long as redoing that work would take. Nothing would redo a person's edits, so
a workspace that has saved its home waits for as long as that region is a member, or until its user
chooses the copy.
"""

from itertools import takewhile

from federation.domain.copies.items import with_writer_listed
from federation.domain.copies.regions import CopyRegions
from federation.domain.copies.snapshots import (
    SnapshotLocation,
    best_location,
    copy_at,
    is_proven_at,
    wanted_copies,
    with_copy,
    with_primary,
)
from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.store import TaskStore
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.codes import EventReason
from intertie.model.states import FailureClass, Outcome, TaskState
from intertie.model.task import CheckpointCopy, CheckpointRef, Task
from intertie.model.units import format_millis

MAX_WAIT_MS = 600_000
"""The longest wait if the copy lacks only the newest snapshot. The task may have been idle between
the two, so their times can overstate the work."""
_STALLED = (TaskState.HELD, TaskState.UNKNOWN, TaskState.CANCELLING)
"""In these states a live task gets no new run, so `reconcile` may not switch to a copy."""


def has_saved_home(task: Task) -> bool:
    """Return whether a task is a workspace whose last started run was not lost or fenced."""
    started = [run for run in task.runs if run.started_ms]
    return task.is_workspace and bool(started) and started[-1].outcome is not Outcome.LOST


def describe_age(copy: CheckpointRef, newest: CheckpointRef) -> str:
    """Return a phrase such as "5m older than snapshot 7"."""
    behind_ms = max(0, newest.committed_ms - copy.committed_ms)
    older = f"{format_millis(behind_ms)} older" if behind_ms else "older"
    return f"{older} than snapshot {newest.step}"


class CopyFallback:
    """Makes a copy the primary location of a live task, and records an event."""

    def __init__(
        self,
        effects: EffectBuffer,
        timing: Timing,
        fleet: Fleet,
        tasks: TaskStore,
        regions: CopyRegions,
    ) -> None:
        self._effects = effects
        self._timing = timing
        self._fleet = fleet
        self._tasks = tasks
        self._regions = regions

    def reconcile(self, task: Task, failed_run: int, bad: SnapshotLocation | None) -> int:
        """Switch to a copy if that is due. Return when it will be (boot_ns), or 0.

        Args:
            task: Any task.
            failed_run: The number of a run that could not get the checkpoint, or 0.
            bad: A snapshot that a destination could not fetch because it is missing or damaged.
        """
        ref, origin = task.checkpoint, task.checkpoint_origin
        if ref is None or task.is_final or not task.copies:
            return 0
        region = origin.region if origin is not None else ""
        if task.run is not None and task.run.n == failed_run and not task.region:
            # The run's own region may be at fault, so only a second witness justifies a loss.
            is_bad = bad is not None and bad.region == region and bad.checkpoint == ref
            if self._replace_failed(task, may_lose_work=is_bad):
                return 0
        best = best_location(task, lambda r: r != region and self._regions.is_connected(r))
        if best is None:
            return 0
        is_current = best.position == (ref.token, ref.step)
        needs_run = task.state is TaskState.PENDING
        if not needs_run and (not is_current or region == task.region):
            return 0
        since_ns = self._fleet.unreachable_since(region)
        if since_ns is None:
            if region in self._regions.leaving:
                proven = best_location(task, lambda r: self._has_taken_over(task, r))
                if proven is not None and proven.position == (ref.token, ref.step):
                    self._switch(task, task, proven, f"{region} is leaving")
            return 0
        if not self._regions.is_gone(region):
            if not is_current and has_saved_home(task):
                return 0
            due_ns = since_ns + self._wait_ns(ref, best)
            if self._effects.now.boot_ns < due_ns:
                return due_ns
        self._switch(task, task, best, f"{region or 'its region'} is unavailable")
        return 0

    def use_older_copy(self, task: Task, actor: str) -> None:
        """Switch to the newest reachable copy at a user's request.

        Raises:
            IntertieError: WRONG_STATE unless the task waits for an unreachable region's checkpoint,
                and a copy is reachable.
        """
        origin = task.checkpoint_origin
        is_pending = task.state is TaskState.PENDING
        if origin is None or not is_pending or self._regions.is_connected(origin.region):
            raise error(
                Reason.WRONG_STATE,
                f"{task.display_name or task.id} does not wait for an unreachable region.",
                remedy="Start it without an older copy.",
            )
        best = best_location(task, self._regions.is_connected)
        if best is None:
            raise error(
                Reason.WRONG_STATE,
                f"No reachable region has a copy of the files of {task.display_name or task.id}.",
                remedy=f"Wait for {origin.region}.",
            )
        why = f"{origin.region} is unreachable, and {actor} has chosen not to wait"
        self._switch(task, task, best, why)

    def _has_taken_over(self, task: Task, region: str) -> bool:
        is_usable = self._regions.is_safe(region) and self._regions.is_connected(region)
        return is_usable and is_proven_at(task, region)

    def readable(self, task: Task) -> Task:
        """Return a task with the checkpoint that downloads and new tasks get now."""
        ref, origin = task.checkpoint, task.checkpoint_origin
        if ref is None or not task.copies or not (task.is_final or task.state in _STALLED):
            return task
        best = best_location(task, self._regions.is_connected)
        if best is None or best.origin == origin:
            return task
        is_older = best.position != (ref.token, ref.step)
        if is_older and origin is not None and not self._regions.is_gone(origin.region):
            if task.state is TaskState.SUCCEEDED:
                return task  # Its last snapshot is a result, which no later run would redo.
            since_ns, now_ns = (
                self._fleet.unreachable_since(origin.region),
                self._effects.now.boot_ns,
            )
            if since_ns is None or now_ns < since_ns + self._wait_ns(ref, best):
                return task
        return changed(with_primary(task, best), runs=task.runs)

    def _wait_ns(self, ref: CheckpointRef, copy: SnapshotLocation) -> int:
        """Return how long the region of `ref` must be unreachable before a copy replaces it."""
        wait_ms = ref.committed_ms - copy.checkpoint.committed_ms
        if copy.checkpoint.snapshots[0] in ref.snapshots:
            # A snapshot that is known only as the previous one has the time of the newest.
            is_age_unknown = not wait_ms and copy.position != (ref.token, ref.step)
            wait_ms = MAX_WAIT_MS if is_age_unknown else min(wait_ms, MAX_WAIT_MS)
        return max(wait_ms, self._timing.unknown_after_ms) * NS_PER_MS

    def instead_of_restart(self, task: Task) -> bool:
        """Switch to any copy, for a task that would otherwise start from the beginning."""
        origin = task.checkpoint_origin
        if origin is None or not task.copies:
            return False
        if self._regions.is_connected(origin.region):
            failed = takewhile(
                lambda r: r.failure_class is FailureClass.CHECKPOINT, task.runs[::-1]
            )
            has_tried_all = len(list(failed)) >= wanted_copies(spec_of(task))
            return not has_tried_all and self._replace_failed(task, may_lose_work=True)
        best = best_location(task, self._regions.is_connected)
        if best is not None:
            self._switch(task, task, best, f"{origin.region} is unavailable")
        return best is not None

    def _replace_failed(self, task: Task, *, may_lose_work: bool) -> bool:
        ref, origin = task.checkpoint, task.checkpoint_origin
        if ref is None or origin is None:
            return False
        without = task
        if (copy := copy_at(task, origin.region)) is not None and copy.origin == origin:
            # The region that wrote the snapshot becomes a candidate again.
            without = with_copy(task, origin.region, CheckpointCopy(origin=origin))
        best = best_location(
            without, lambda r: r != origin.region and self._regions.is_connected(r)
        )
        if best is None or (best.position != (ref.token, ref.step) and not may_lose_work):
            return False
        self._switch(task, without, best, f"a run could not get the snapshot from {origin.region}")
        return True

    def _is_away_or_leaving(self, region: str) -> bool:
        regions = self._regions
        is_absent = region in regions.leaving or not regions.is_connected(region)
        return is_absent and not regions.is_gone(region)

    def _switch(self, task: Task, base: Task, location: SnapshotLocation, why: str) -> None:
        ref = task.checkpoint
        assert ref is not None, "only a task with a checkpoint has locations"
        after = changed(with_primary(base, location), backoff=0, version=task.version + 1)
        origin, is_current = task.checkpoint_origin, location.position == (ref.token, ref.step)
        if is_current and origin is not None and self._is_away_or_leaving(origin.region):
            after = with_writer_listed(task, after)
        message = f"{why}; the task uses the copy of snapshot {location.checkpoint.step}"
        message += f" in {location.region}"
        if not is_current:
            message += f", which is {describe_age(location.checkpoint, ref)}"
        self._tasks.update(task, after, EventReason.COPIES_CHANGED)
        self._tasks.record_event(task, after, EventReason.CHECKPOINT_COPY_USED, message)
