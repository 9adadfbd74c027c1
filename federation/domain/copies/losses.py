"""Apply a region's report that it has dropped or replaced an item, or found it damaged.

A region can only change its own location, so a false report costs at most one more copy.
"""

from federation.domain.copies.catalog import DataCatalog
from federation.domain.copies.items import describe_item, find_item, with_item
from federation.domain.copies.queues import DAY_MS
from federation.domain.copies.regions import CopyRegions
from federation.domain.copies.snapshots import copy_at, locations_of, with_copy, with_primary
from federation.domain.events import DataLost, DataOffered
from federation.domain.task_state.lifecycle import (
    accept_late_checkpoint,
    add_earlier_run,
    spec_of,
    with_possible_durations,
)
from intertie.base.values import changed
from intertie.model.codes import EventReason
from intertie.model.report_limits import within_limits
from intertie.model.run_update import RunUpdate
from intertie.model.snapshot_choice import written_by
from intertie.model.stored_items import PRIMARY_STATES, ItemKind, LocationState, StoredItem
from intertie.model.task import CheckpointCopy, CheckpointRef, Run, Task
from intertie.model.token import Epoch
from intertie.model.validate import resource_requests


def record_loss(
    catalog: DataCatalog, regions: CopyRegions, task: Task, loss: DataLost, now_ms: int
) -> None:
    """Update the location of a task that is in memory. A repeated report changes nothing."""
    region, item = loss.region, reported_item(task, loss)
    location = item.location(region) if item is not None else None
    if item is None or location is None or not location.has_data:
        return
    is_checkpoint = item.kind is ItemKind.CHECKPOINT
    if (location.is_damaged and loss.is_damaged) or (
        is_checkpoint and not is_current_snapshot(task, loss)
    ):
        return
    what = describe_item(item)
    if loss.is_repaired:
        # With an intact copy, the loop repairs the location, and that checks all of its files.
        if not location.is_damaged or not all(map(regions.is_gone, item.intact_regions)):
            return
        item = item.with_location(region, location.state)
        reason, message = EventReason.DATA_REPAIRED, f"{region} has all files of {what} again"
    elif loss.is_damaged:
        item = item.with_location(region, location.state, is_damaged=True)
        reason, message = EventReason.DATA_DAMAGED, f"{region} has found damage in {what}"
        is_last = all(map(regions.is_gone, item.intact_regions))
        message += "; no copy is intact" if is_last else "; another copy is intact"
    else:
        reason, message = (
            EventReason.COPY_LOST,
            f"{region} needed space, and deleted its copy of {what}",
        )
        is_only_primary = location.state in PRIMARY_STATES and {*item.intact_primaries} <= {region}
        if is_only_primary and loss.kind is not ItemKind.RESULTS:
            reason = EventReason.LAST_DISK_DROPPED
            message = f"{region} needed space, and deleted the last disk of run {loss.run}"
        item = dropped_at(region, task, item, now_ms, message)
    catalog.save(task, with_locations(task, item, regions), reason, message)


def dropped_at(region: str, task: Task, item: StoredItem, now_ms: int, why: str) -> StoredItem:
    """Return an item without its location in a region that needed the space."""
    # A new copy would push out the next one, so each wait is as long as the item's age.
    wait_ms = max(DAY_MS, now_ms - task.ended_ms) if task.is_final else DAY_MS
    item = item.with_location(region, LocationState.LOST)
    return changed(item, retry_ms=now_ms + wait_ms, problem=why)


def with_locations(task: Task, item: StoredItem, regions: CopyRegions) -> Task:
    """Record the changed locations of an item."""
    after = with_item(task, item)
    return without_lost_snapshots(after, regions) if item.kind is ItemKind.CHECKPOINT else after


def record_unlisted_writer(catalog: DataCatalog, task: Task, run: Run, update: RunUpdate) -> None:
    """Add a run that the restored backup lacks, so that the task knows where its snapshots are."""
    saved = within_limits(update).checkpoint
    is_valid_variant = -1 <= run.variant < len(resource_requests(spec_of(task)))
    if saved is None or saved.token.epoch != run.token.epoch or not is_valid_variant:
        return
    if (after := add_earlier_run(task, changed(run, checkpoint=saved))) is not task:
        catalog.save(task, after)


def record_late_saves(
    catalog: DataCatalog, task: Task, region: str, update: RunUpdate, now_ms: int
) -> None:
    """Take what a lost run has saved while its region was unreachable, also into a final task."""
    update = with_possible_durations(within_limits(update), now_ms - task.created_ms)
    after = accept_late_checkpoint(task, region, update, now_ms)
    if after is task:
        return
    if after.checkpoint is None or after.checkpoint == task.checkpoint:
        catalog.save(task, after)
        return
    message = f"{region} is back, with snapshot {after.checkpoint.step} of the lost run"
    catalog.save(task, after, EventReason.CHECKPOINT_RECOVERED, message)


def record_replaced_checkpoint(
    catalog: DataCatalog, regions: CopyRegions, task: Task, region: str, newest: CheckpointRef
) -> None:
    """Stop counting a snapshot that its run has replaced after the task went on without it.

    The task does not accept `newest`, and the run's region keeps only the snapshots in it.
    """
    epoch = newest.token.epoch
    run = _run_at(task, region, epoch)
    known = written_by(run) if run is not None else None
    if known is None or known.snapshots[0] in newest.snapshots:
        return
    if (newest.token, newest.step) <= (known.token, known.step):
        return
    item = find_item(task, ItemKind.EARLIER_CHECKPOINT, epoch.n)
    if item is None and not any(c.region == region and c.has(known) for c in task.copies):
        item = find_item(task, ItemKind.CHECKPOINT)
    if item is None or item.sha256 != known.manifest or region not in item.intact_regions:
        return
    message = _replaced_message(region, epoch, f"snapshot {known.step}")
    item = changed(item.with_location(region, LocationState.LOST), problem=message)
    catalog.save(
        task, without_lost_snapshots(with_item(task, item), regions), EventReason.COPY_LOST, message
    )


def record_forgotten_checkpoint(
    catalog: DataCatalog, regions: CopyRegions, task: Task, region: str, end: RunUpdate
) -> None:
    """Stop counting a run's own snapshot in its region if the run has ended without it.

    That region was then restored from an older backup. The location counts as damaged and not as
    lost, because the region may have the previous snapshot.
    """
    ref, item = task.checkpoint, find_item(task, ItemKind.CHECKPOINT)
    if ref is None or item is None or ref.token.epoch != end.token.epoch:
        return
    kept = end.checkpoint
    if kept is not None and (kept.token, kept.step) >= (ref.token, ref.step):
        return
    if region not in item.intact_regions:
        return
    message = f"{region} was restored from a backup, and may lack snapshot {ref.step}"
    item = item.with_location(region, LocationState.ORIGINAL, is_damaged=True)
    after = without_lost_snapshots(with_item(task, item), regions)
    catalog.save(task, after, EventReason.DATA_DAMAGED, message)


def record_replaced_disk(catalog: DataCatalog, task: Task, region: str, update: RunUpdate) -> None:
    """Stop counting a last disk that its run has replaced after the task went on without it."""
    epoch = update.token.epoch
    run = _run_at(task, region, epoch)
    known = run.last_disk if run is not None else None
    item = find_item(task, ItemKind.LAST_DISK, epoch.n)
    if known is None or item is None or region not in item.intact_regions:
        return
    kept = [ref for ref in (update.checkpoint, update.last_disk) if ref is not None]
    if any(known.snapshots[0] in ref.snapshots for ref in kept):
        return
    if all((ref.token, ref.step) <= (known.token, known.step) for ref in kept):
        return
    message = _replaced_message(region, epoch, "its last disk")
    item = changed(item.with_location(region, LocationState.LOST), problem=message)
    catalog.save(task, with_item(task, item), EventReason.COPY_LOST, message)


def _run_at(task: Task, region: str, epoch: Epoch) -> Run | None:
    return next((r for r in task.runs if (r.region, r.token.epoch) == (region, epoch)), None)


def _replaced_message(region: str, epoch: Epoch, what: str) -> str:
    cause = f"run {epoch.n} went on saving in {region} after it was given up"
    return f"{cause}, which replaced {what} there"


def reported_item(task: Task, loss: DataLost | DataOffered) -> StoredItem | None:
    """A region does not know whether the task has moved on from a checkpoint."""
    earlier = find_item(task, ItemKind.EARLIER_CHECKPOINT, loss.run)
    if earlier is not None and earlier.sha256 == loss.manifest:
        return earlier
    return find_item(task, loss.kind, 0 if loss.kind is ItemKind.CHECKPOINT else loss.run)


def is_current_snapshot(task: Task, loss: DataLost | DataOffered) -> bool:
    """Return whether a report is about the newest snapshot that its region is known to have."""
    own = next(each for each in locations_of(task) if each.region == loss.region)
    if loss.manifest:
        return loss.manifest == own.checkpoint.manifest
    return loss.run == own.origin.run


def without_lost_snapshots(task: Task, regions: CopyRegions) -> Task:
    """Stop using dropped and damaged snapshots. Damaged ones stay if no member has the newest."""
    item, origin = find_item(task, ItemKind.CHECKPOINT), task.checkpoint_origin
    if item is None:
        return task
    members = [region for region in item.intact_regions if not regions.is_gone(region)]
    intact = (each for each in locations_of(task) if each.region in members)
    other = max(intact, key=lambda each: regions.is_connected(each.region), default=None)
    for lost in (each for each in item.locations if each.is_damaged or not each.has_data):
        is_primary = origin is not None and origin.region == lost.region
        if other is None and (is_primary or lost.is_damaged):
            continue
        if other is not None and is_primary:
            task = with_primary(task, other)
        if (copy := copy_at(task, lost.region)) is not None:
            task = with_copy(task, lost.region, CheckpointCopy(origin=copy.origin))
    return task
