"""Keep enough copies of a checkpoint, whose regions can each have another snapshot.

A region is recorded in `Task.copies` before it is asked, so that a deletion reaches it. Its
snapshot is recorded when it is complete, and only then may it delete an older one. That
confirmation can be lost, so the region is asked for it when no source is left. See
docs/reference/checkpoints.md.
"""

from dataclasses import dataclass

from federation.domain.copies.attempts import CopyAttempts
from federation.domain.copies.catalog import DataCatalog
from federation.domain.copies.departures import Departures
from federation.domain.copies.items import find_item, first_regions, with_item, with_writer_listed
from federation.domain.copies.losses import without_lost_snapshots
from federation.domain.copies.queues import DAY_MS
from federation.domain.copies.regions import CopyRegions
from federation.domain.copies.snapshots import (
    SnapshotLocation,
    copy_at,
    locations_of,
    successors,
    wanted_copies,
    with_copy,
    with_primary,
)
from federation.domain.copies.transfers import BAD_DATA, CopyTransfer, CopyTransfers
from federation.domain.effects import EffectBuffer
from federation.domain.task_state.lifecycle import spec_of
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.codes import EventReason
from intertie.model.states import TaskState
from intertie.model.stored_items import ItemKind, LocationState, StoredItem
from intertie.model.task import CheckpointCopy, Task
from serverlib.model.copies import COPY_MISSING, CopyRequest, CopyStatus, ReleaseCopy


@dataclass(frozen=True, slots=True)
class CheckpointCopies:
    """The steps of the loop for checkpoints."""

    effects: EffectBuffer
    catalog: DataCatalog
    regions: CopyRegions
    transfers: CopyTransfers
    attempts: CopyAttempts
    departures: Departures

    def copy(self, task: Task) -> None:
        """Ask one more region for the newest snapshot that can be fetched, if too few have it."""
        locations, item = locations_of(task), find_item(task, ItemKind.CHECKPOINT)
        source = next((each for each in locations if self.regions.is_connected(each.region)), None)
        if source is None or item is None:
            return
        wanted = self._wanted_copies(task, item)
        # The newest snapshot goes first, because it also replaces those of other leaving regions.
        leaving = [e.region for e in locations if e.region in self.regions.connected_leaving()]
        lefts = (self.departures.checkpoint_left(task, region) for region in leaving)
        lender = self.attempts.state(task).offered.get(item.key)
        offered = (e for e in locations if e.region == lender and self.regions.is_connected(lender))
        if left := next(filter(None, lefts), None) or next(offered, None):
            source = left
            wanted = 1
            locations = successors(task, left)
        is_handover = source.region in self.regions.leaving or source.region == lender
        have = {each.region for each in locations if each.position >= source.position}
        counts = self.attempts.is_safe if source.region == lender else self.attempts.counts
        have = {region for region in have if counts(task, region)}
        if task.is_final and not is_handover:
            # A newer snapshot is unreachable, and counts only for a grace period. An ended task
            # leaves memory before that period ends, so it gets the copy of the older one now.
            have -= {each.region for each in locations if each.position > source.position}
        busy = {t.destination for t in self.transfers.of_task(task.id) if t.source is not None}
        if len(have | busy) >= wanted:
            return
        destination = self._choose(task, item, source.region, have | busy)
        if not destination:
            return
        old = copy_at(task, destination)
        stored = old.checkpoint if old is not None and not old.is_abandoned else None
        snapshots = source.checkpoint.snapshots
        request = changed(
            self.regions.request(str(task.name), spec_of(task), source.origin),
            snapshots=snapshots if is_handover else snapshots[:1],
            keep=stored.snapshots[0] if stored else None,
            proof_for=destination if is_handover else "",
        )
        if old is None:
            empty = CheckpointCopy(origin=changed(source.origin, region=destination))
            self.catalog.save(task, with_copy(task, destination, empty))
        self.transfers.start(task.id, destination, request, source)
        self.attempts.state(task).missing.clear()
        self.attempts.state(task).is_checkpoint_spare = False
        self.catalog.mark(task.id)

    def find_copy(self, task: Task) -> None:
        """Ask earlier destinations whether they have a snapshot that has no source now."""
        unreachable = self._unreachable_snapshots(task)
        item = find_item(task, ItemKind.CHECKPOINT) if unreachable else None
        if item is None:
            return
        state = self.attempts.state(task)
        busy = {t.destination for t in self.transfers.of_task(task.id) if t.item is None}
        for wanted in unreachable:
            for copy in task.copies:
                region, ref = copy.region, wanted.checkpoint
                is_known = copy.has(ref) or (region, ref.manifest) in state.missing
                if is_known or region in busy or not self.attempts.may_ask(task, region, item):
                    continue
                origin = changed(wanted.origin, region=region)
                request = self.regions.request(str(task.name), spec_of(task), origin)
                request = changed(request, keep=ref.snapshots[0])
                self.transfers.start(task.id, region, request, SnapshotLocation(origin, ref))
                busy.add(region)

    def _unreachable_snapshots(self, task: Task) -> list[SnapshotLocation]:
        """Return those of the task's last two snapshots that are newer than all reachable ones."""
        locations = locations_of(task) if task.copies else []
        if not locations:
            return []
        newest = locations[0]
        snapshots = [newest]
        if (previous := newest.checkpoint.rolled_back()) is not None:
            snapshots.append(SnapshotLocation(newest.origin, previous))
        reachable = [each for each in locations if self.regions.is_connected(each.region)]
        return [s for s in snapshots if all(each.position < s.position for each in reachable)]

    def _wanted_copies(self, task: Task, item: StoredItem) -> int:
        """Return how many regions should have the checkpoint now, apart from a handover."""
        if task.members is not None or (task.is_final and not item.lacks_copy):
            return 0
        wait_ms = item.retry_ms - self.effects.now.utc_ms
        if wait_ms > 0:
            self.attempts.wake_at(task, self.effects.now.boot_ns + wait_ms * NS_PER_MS)
            return 0
        return wanted_copies(spec_of(task))

    def _choose(self, task: Task, item: StoredItem, source: str, skip: set[str]) -> str:
        """A region with an earlier snapshot needs only the changed files."""
        spec = spec_of(task).checkpoint
        earlier = {copy.region for copy in task.copies if copy.checkpoint is not None}
        is_falling_behind = bool(earlier) and len(skip) < 2 and earlier.isdisjoint(skip)
        is_required = not skip or is_falling_behind or (spec is not None and bool(spec.copies))
        if task.is_final:  # A copy into a region that has reported damage also repairs that.
            earlier.update(first_regions(task, item), (copy.region for copy in task.copies))
        return self.attempts.choose(
            task, item, source, skip=skip, prefer=earlier, is_required=is_required
        )

    def check(self, task: Task) -> None:
        """Release a copy that is no longer needed, or have a restarted region confirm its own."""
        busy = {t.destination for t in self.transfers.of_task(task.id) if t.item is None}
        if task.is_final and not busy:
            self._make_spare(task)
        for copy in () if task.is_final else task.copies:
            region, stored = copy.region, copy.checkpoint
            if region in busy:
                continue
            if stored is not None and self._is_surplus(task, copy):
                after = with_copy(task, region, CheckpointCopy(origin=copy.origin))
                is_gone = self.regions.is_gone(region)
                message = f"{region} is gone, with its copy of snapshot {stored.step}"
                self.catalog.save(task, after, EventReason.COPY_LOST if is_gone else None, message)
                return
            if not self.regions.is_connected(region):
                continue
            if self.attempts.is_backing_off(task, region, ItemKind.CHECKPOINT):
                continue
            if stored is None:
                if not self._unreachable_snapshots(task):  # Otherwise it may have the only copy.
                    self.transfers.start(task.id, region, ReleaseCopy(task=str(task.name)))
            elif not self.regions.may_store(task, region):
                continue  # It is released when a permitted region has the snapshot.
            elif not self.attempts.is_confirmed(task, region, 0):
                request = self.regions.request(str(task.name), spec_of(task), copy.origin)
                self.transfers.start(task.id, region, changed(request, keep=stored.snapshots[0]))

    def _make_spare(self, task: Task) -> None:
        """Let full regions delete the copies of a task that has succeeded."""
        state, origin = self.attempts.state(task), task.checkpoint_origin
        if task.state is not TaskState.SUCCEEDED or state.is_checkpoint_spare:
            return
        if origin is not None and not self.regions.is_safe(origin.region):
            return
        state.is_checkpoint_spare = True
        for copy in task.copies:
            if copy.origin != origin and not copy.is_proven:
                self.effects.send(copy.region, ReleaseCopy(task=str(task.name), when_full=True))

    def _is_surplus(self, task: Task, copy: CheckpointCopy) -> bool:
        assert copy.checkpoint is not None, "the copy is complete"
        primary = task.checkpoint_origin
        givers = (*self.regions.leaving, *self.attempts.state(task).offered.values())
        is_leaving = primary is not None and primary.region in givers
        if copy.origin == primary or (copy.is_proven and is_leaving):
            return False
        position = copy.checkpoint.token, copy.checkpoint.step
        regions = {
            location.region
            for location in locations_of(task)
            if location.origin != copy.origin
            and location.position >= position
            and self.regions.is_safe(location.region)
            and self.regions.may_store(task, location.region)
            and self.regions.is_connected(location.region)
        }
        is_unwanted = self.regions.is_gone(copy.region) or not self.regions.may_store(
            task, copy.region
        )
        needed = 1 if is_unwanted else max(1, wanted_copies(spec_of(task)))
        return len(regions) >= needed

    # --- results of transfers ---

    def on_result(self, task: Task, transfer: CopyTransfer, status: CopyStatus) -> None:
        """Apply the result of a transfer that has ended."""
        if status.error:
            self._on_failure(task, transfer, status.error, status.message)
        elif isinstance(transfer.request, ReleaseCopy):
            self.catalog.save(task, with_copy(task, transfer.destination, None))
        else:
            self._on_copied(task, transfer, status)

    def _on_copied(self, task: Task, transfer: CopyTransfer, status: CopyStatus) -> None:
        destination, source = transfer.destination, transfer.source
        request = transfer.request
        assert isinstance(request, CopyRequest), "a release copies nothing"
        state = self.attempts.state(task)
        self.attempts.confirm(task, destination, 0)
        if source is None:
            return
        state.reported = {each for each in state.reported if each[0] not in ("", destination)}
        has_both = len(request.snapshots) > 1 and not status.lacks_previous
        kept = None if request.keep == source.checkpoint.snapshots[0] else request.keep
        old, primary = copy_at(task, destination), task.checkpoint_origin
        old_writers = changed(task, checkpoint=old.checkpoint).writers if old else ()
        if not set(old_writers) <= set(changed(task, checkpoint=source.checkpoint).writers):
            kept = None  # The task has discarded it, and the new token would hide who wrote it.
        stored = changed(source.checkpoint, previous=request.snapshots[1] if has_both else kept)
        copy = CheckpointCopy(
            origin=changed(source.origin, region=destination),
            checkpoint=stored,
            is_proven=transfer.is_handover,
        )
        after = with_copy(task, destination, copy)
        if old is not None and old.is_primary and old.origin == primary:
            return  # The task fell back to this destination meanwhile. It has kept that snapshot.
        is_current = source.origin == primary and source.checkpoint == task.checkpoint
        if task.is_final and transfer.is_handover and is_current:
            after = with_primary(after, SnapshotLocation(copy.origin, stored))
            if source.region in self.regions.leaving:
                after = with_writer_listed(task, after)
        if after.items and (item := find_item(after, ItemKind.CHECKPOINT)):
            item = item.with_location(destination, LocationState.COPY)  # It replaces a loss there.
            if all(each.has_data for each in item.locations):
                item = changed(item, problem="", failures=0, retry_ms=0)
            if state.offered.get(item.key) == source.region:  # It must not get the next copy.
                item = changed(item, retry_ms=self.effects.now.utc_ms + DAY_MS)
            # The source may have reported a loss during the transfer.
            after = without_lost_snapshots(with_item(after, item), self.regions)
        is_first = old is None or old.checkpoint is None or old.is_abandoned
        message = f"{destination} has a copy of snapshot {stored.step}"
        self.catalog.save(task, after, EventReason.CHECKPOINT_COPIED if is_first else None, message)

    def _on_failure(self, task: Task, transfer: CopyTransfer, code: str, text: str) -> None:
        region, source = transfer.destination, transfer.source
        old = copy_at(task, region)
        if code == COPY_MISSING and source is not None and source.region == region:
            self.attempts.state(task).missing.add((region, source.checkpoint.manifest))
            return
        if code == COPY_MISSING and old is not None and old.checkpoint is not None:
            message = f"{region} no longer has its copy of snapshot {old.checkpoint.step}"
            after = with_copy(task, region, CheckpointCopy(origin=old.origin))
            self.catalog.save(task, after, EventReason.COPY_LOST, message)
            return
        is_skipped = False
        if code in BAD_DATA and source is not None:
            if transfer.claim is not None:
                is_skipped = self.departures.mark_missing(task, source)
            is_listed = any(each.position == source.position for each in locations_of(task))
            if code == Reason.NOT_FOUND and not is_listed and not transfer.is_handover:
                return  # A newer snapshot replaced it before the transfer began.
            self.attempts.state(task).bad_snapshot = source
        if not is_skipped:  # Otherwise the region goes on with what else the source has.
            self.attempts.back_off(task, region, ItemKind.CHECKPOINT)
        if source is not None:
            message = f"{region} could not copy snapshot {source.checkpoint.step}: {text}"
            item = find_item(task, ItemKind.CHECKPOINT)
            self.attempts.report_failure(task, item, region, code, message)
