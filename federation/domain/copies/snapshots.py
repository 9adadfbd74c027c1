"""Pure functions over the places that have a task's checkpoint.

A location is a complete snapshot in one region: the primary one, or a copy.
"""

from collections.abc import Callable
from itertools import takewhile
from typing import NamedTuple

from federation.domain.task_state.lifecycle import spec_of
from intertie.base.values import changed
from intertie.model.snapshot_choice import written_by
from intertie.model.spec import TaskSpec
from intertie.model.states import FailureClass, RunState, TaskState
from intertie.model.stored_items import ItemKind, ItemLocation, LocationState
from intertie.model.task import CheckpointCopy, CheckpointOrigin, CheckpointRef, Run, Task
from intertie.model.token import Token

DEFAULT_COPIES = 2


class SnapshotLocation(NamedTuple):
    """The snapshots that the region `origin.region` has."""

    origin: CheckpointOrigin
    checkpoint: CheckpointRef

    @property
    def region(self) -> str:
        """The region that has the snapshots."""
        return self.origin.region

    @property
    def position(self) -> tuple[Token, int]:
        """Orders locations by the age of their newest snapshot."""
        return self.checkpoint.token, self.checkpoint.step


def wanted_copies(spec: TaskSpec) -> int:
    """Return how many regions should keep each snapshot. None do if snapshots go to S3."""
    if spec.checkpoint is None:
        return DEFAULT_COPIES
    return 0 if spec.checkpoint.uri else spec.checkpoint.copies or DEFAULT_COPIES


def locations_of(task: Task) -> list[SnapshotLocation]:
    """Return the primary location, if it is known, and then the copies, newest first."""
    ref, origin = task.checkpoint, task.checkpoint_origin
    # A task that saves to S3 can still resume from a snapshot that a region stores.
    if ref is None or (origin.in_s3 if origin else not wanted_copies(spec_of(task))):
        return []
    copies = []
    for copy in task.copies:
        if copy.checkpoint is None or copy.is_abandoned or copy.origin == origin:
            continue
        # After `retry --previous-checkpoint`, a copy can be ahead of the task.
        stored = SnapshotLocation(copy.origin, ref if _is_ahead(copy, ref) else copy.checkpoint)
        if copy.has(ref) or not _is_ahead(copy, ref):
            copies.append(stored)
    if (writer := replaced_writer(task)) is not None:
        copies.append(writer)
    copies.sort(key=lambda each: (each.position, is_proven_at(task, each.region)), reverse=True)
    return copies if origin is None else [SnapshotLocation(origin, ref), *copies]


def replaced_writer(task: Task) -> SnapshotLocation | None:
    """Return the location that wrote the checkpoint, if a copy replaced it while it is intact.

    The checkpoint's item records it as an intact original behind the primary location.
    """
    ref = task.checkpoint
    if ref is None:
        return None
    for item in task.items:
        if (item.kind, item.sha256) != (ItemKind.CHECKPOINT, ref.manifest):
            continue
        origin = changed(task, copies=()).checkpoint_origin
        if origin is None or origin == task.checkpoint_origin:
            return None
        if ItemLocation(region=origin.region, state=LocationState.ORIGINAL) in item.locations[1:]:
            return SnapshotLocation(origin, ref)
    return None


def _is_ahead(copy: CheckpointCopy, ref: CheckpointRef) -> bool:
    stored = copy.checkpoint
    return stored is not None and (stored.token, stored.step) > (ref.token, ref.step)


def reliable_locations(task: Task) -> list[SnapshotLocation]:
    """Like `locations_of`, without the copies that a full region may delete."""
    locations = locations_of(task)
    if task.state is not TaskState.SUCCEEDED:
        return locations
    return locations[:1] + [each for each in locations[1:] if is_proven_at(task, each.region)]


def is_proven_at(task: Task, region: str) -> bool:
    """Return whether a region has proven its copy in a handover."""
    copy = copy_at(task, region)
    return copy is not None and copy.is_proven


def successors(task: Task, leaving: SnapshotLocation) -> list[SnapshotLocation]:
    """Return the locations that can replace one whose region is leaving.

    A newer one needs no proof: the leaving region has lost that snapshot, and cannot check it.
    """
    proven = [each for each in reliable_locations(task) if is_proven_at(task, each.region)]
    newer = [each for each in locations_of(task) if each.position > leaving.position]
    return newer + [each for each in proven if each.position == leaving.position]


def best_location(task: Task, is_usable: Callable[[str], bool]) -> SnapshotLocation | None:
    """Return the newest location in a usable region."""
    return next((location for location in locations_of(task) if is_usable(location.region)), None)


def untried_regions(task: Task) -> list[str]:
    """Return the other regions with the newest snapshot, except those that just failed a run."""
    ref, origin = task.checkpoint, task.checkpoint_origin
    if ref is None or origin is None or not task.copies:
        return []
    ended = [run for run in reversed(task.runs) if run.state is RunState.ENDED]
    failed = takewhile(lambda run: run.failure_class is FailureClass.CHECKPOINT, ended)
    tried = {origin.region}
    for run in failed:
        tried.add(run.region if run.token.epoch == ref.token.epoch else run.checkpoint_from)
    # The region that wrote the snapshot is not among the locations while a copy replaces it.
    locations = (*locations_of(changed(task, copies=())), *locations_of(task))
    current = [each.region for each in locations if each.position == (ref.token, ref.step)]
    return [region for region in current if region not in tried]


def is_superseded(task: Task, n: int, manifest: str) -> bool:
    """Return whether a task has continued from the last snapshot of run `n`, and saved again.

    It has not if it started from the beginning, or from an older copy while that region was lost.
    A program may catch the error of a cut save and start afresh, so a run that left one keeps its
    snapshots until the task ends.
    """
    ref = task.checkpoint
    # Skip runs without a checkpoint: they may have been lost before they reported their restore.
    following = next((run for run in task.runs if run.n > n and written_by(run)), None)
    if ref is None or ref.token.epoch.n <= n or following is None or not following.resumed_step:
        return False
    own = next((run.checkpoint for run in task.runs if run.n == n), None)
    may_go_back = own is not None and own.is_torn and own.previous is not None
    has_ended = task.state in (TaskState.SUCCEEDED, TaskState.CANCELLED)
    if (may_go_back or ref.has_failed_early) and not has_ended:
        return False
    reported = {run.checkpoint.manifest for run in task.runs if run.checkpoint is not None}
    return manifest in reported or all(run.n != n for run in task.runs)


def copy_at(task: Task, region: str) -> CheckpointCopy | None:
    """Return the task's record of a region's copy, complete or not."""
    return next((copy for copy in task.copies if copy.region == region), None)


def with_copy(task: Task, region: str, copy: CheckpointCopy | None) -> Task:
    """Replace or remove the record of a region's copy."""
    others = tuple(each for each in task.copies if each.region != region)
    return changed(task, copies=others if copy is None else (*others, copy))


def with_primary(task: Task, location: SnapshotLocation) -> Task:
    """Make a copy the task's checkpoint. The work that only newer snapshots have becomes lost."""
    copies = tuple(changed(copy, is_primary=copy.origin == location.origin) for copy in task.copies)
    runs = tuple(_with_work_lost_after(run, location.checkpoint) for run in task.runs)
    return changed(task, checkpoint=location.checkpoint, copies=copies, runs=runs)


def _with_work_lost_after(run: Run, kept: CheckpointRef) -> Run:
    last = run.checkpoint
    is_own = last is not None and last.token.epoch == run.token.epoch
    if last is None or not is_own or run.state is not RunState.ENDED:
        return run
    if (last.token, last.step) <= (kept.token, kept.step):
        return run
    lost_ms = run.useful_ms
    if kept.token.epoch != run.token.epoch:
        return changed(run, useful_ms=0, lost_ms=run.lost_ms + lost_ms, checkpoint=None)
    lost_ms = min(lost_ms, max(0, last.committed_ms - kept.committed_ms))
    useful_ms = run.useful_ms - lost_ms
    return changed(run, useful_ms=useful_ms, lost_ms=run.lost_ms + lost_ms, checkpoint=kept)
