"""Copy, hand over, confirm and release the items whose content never changes.

A region is recorded before it is asked, so that a deletion reaches it. Its copy counts once it is
complete. That confirmation can be lost, so the region is asked for it when no source is left.
"""

from dataclasses import dataclass

from federation.domain.copies.attempts import CopyAttempts
from federation.domain.copies.catalog import DataCatalog
from federation.domain.copies.inputs import TaskInputs
from federation.domain.copies.items import (
    allows_copies,
    describe_item,
    snapshot_of,
    stored_items,
    unconfirmed_regions,
    with_item,
)
from federation.domain.copies.regions import CopyRegions
from federation.domain.copies.snapshots import DEFAULT_COPIES
from federation.domain.copies.transfers import CopyTransfer, CopyTransfers
from federation.domain.effects import EffectBuffer
from federation.domain.task_state.lifecycle import spec_of
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.codes import EventReason
from intertie.model.result_runs import result_runs, superseded_runs
from intertie.model.stored_items import (
    COPY_STATES,
    PRIMARY_STATES,
    RUN_SNAPSHOTS,
    ItemKind,
    LocationState,
    StoredItem,
)
from intertie.model.task import CheckpointOrigin, Task
from serverlib.model.copies import COPY_MISSING, CopyRequest, CopyStatus, ReleaseCopy


@dataclass(frozen=True, slots=True)
class ItemCopies:
    """The step of the loop for all items but checkpoints."""

    effects: EffectBuffer
    catalog: DataCatalog
    regions: CopyRegions
    transfers: CopyTransfers
    attempts: CopyAttempts
    inputs: TaskInputs

    def reconcile(self, task: Task) -> None:
        """Start the next transfer of each kind, for the newest run first."""
        read = self._read_items(task)
        for item in reversed(stored_items(task)):
            busy = {transfer.kind for transfer in self.transfers.of_task(task.id)}
            if item.kind is not ItemKind.CHECKPOINT and item.kind not in busy:
                self._reconcile(self.catalog.current(task), item, is_read=item in read)

    def check_reachable(self, task: Task) -> None:
        """Make the readers of a producer wait while no connected region has its outputs."""
        confirmed, unreachable = self.attempts.state(task).confirmed, ""
        for item in self._read_items(task):
            copies = [region for region in item.intact_regions if (region, item.run) in confirmed]
            sources = item.primary_region, *item.intact_primaries, *copies
            if not any(map(self.regions.is_connected, sources)):
                unreachable = item.primary_region
        self.inputs.set_unreachable(task.id, unreachable)

    def _read_items(self, task: Task) -> list[StoredItem]:
        """Return the results that a live task has as inputs."""
        if task.id not in self.inputs.producers:
            return []
        runs = {run.n for run in result_runs(task)}
        return [i for i in stored_items(task) if i.kind is ItemKind.RESULTS and i.run in runs]

    def _reconcile(self, task: Task, item: StoredItem, *, is_read: bool) -> None:
        if item.kind is ItemKind.RESULTS and self._find_copy(task, item):
            return
        leaving = self.regions.connected_leaving()
        lender = self.attempts.state(task).offered.get(item.key, "")
        if lender and self.regions.is_connected(lender):
            leaving.append(lender)
        for region in sorted(leaving, key=lambda each: each not in item.intact_regions):
            if self.regions.depends_on(item, region):
                self._hand_over(task, item, region)
                return
        primaries = list(filter(self.regions.is_durable, item.intact_primaries))
        if is_read or not primaries:
            if self._keep_copies(task, item, is_read=is_read):
                return
        elif any(map(self.regions.is_connected, primaries)) and self._release_copy(task, item):
            return
        if is_read and allows_copies(task):
            count = sum(self.attempts.counts(task, region) for region in item.intact_regions)
            if count < DEFAULT_COPIES:
                self._copy(task, item, is_spare=False)
        elif task.is_final and item.lacks_copy and item.retry_ms <= self.effects.now.utc_ms:
            self._copy(task, item, is_spare=True)

    def _has_source(self, item: StoredItem) -> bool:
        return any(map(self.regions.is_connected, item.intact_regions))

    def _find_copy(self, task: Task, item: StoredItem) -> bool:
        """Without a source, ask a region if it has finished its copy. Return whether one was."""
        if self._has_source(item):
            return False
        missing = self.attempts.state(task).missing
        for region in unconfirmed_regions(task, item):
            if (region, item.run) not in missing and self.attempts.may_ask(task, region, item):
                request = changed(self._request(task, item, region), check_only=True)
                self.transfers.start(task.id, region, request, item=item)
                return True
        return False

    def _hand_over(self, task: Task, item: StoredItem, source: str) -> None:
        """Ask even a region that already has the item, because only a proof shows that."""
        # The source keeps one snapshot of a task for each region that reads.
        requests = (transfer.request for transfer in self.transfers.of_task(task.id))
        sources = {r.source.region for r in requests if isinstance(r, CopyRequest) and r.snapshots}
        if item.kind in RUN_SNAPSHOTS and source in sources:
            return
        if region := self.attempts.choose(task, item, source, prefer=item.intact_regions):
            request = changed(self._request(task, item, source), proof_for=region)
            self._start(task, item, region, request)

    def _keep_copies(self, task: Task, item: StoredItem, *, is_read: bool) -> bool:
        """Have a region confirm its copy and keep it when full. Return whether one must."""
        for location in item.locations:
            region = location.region
            is_copy = location.is_intact and location.state in COPY_STATES
            if not (is_copy and self.regions.is_connected(region)):
                continue
            may_be_gone = is_read and not self.attempts.is_confirmed(task, region, item.run)
            is_due = may_be_gone or location.state is LocationState.SPARE
            is_usable = self.attempts.counts(task, region)
            has_failed = self.attempts.is_backing_off(task, region, item.kind, item.run)
            if is_due and is_usable and not has_failed:
                if self.attempts.has_capacity(task, region):
                    request = changed(self._request(task, item, region), check_only=True)
                    self._start(task, item, region, request)
                return True
        return False

    def _release_copy(self, task: Task, item: StoredItem) -> bool:
        """Let a region delete its copy when it is full. Return whether one was released."""
        for location in item.locations:
            is_kept = location.is_intact and location.state is LocationState.COPY
            if is_kept and self.regions.is_connected(location.region):
                release = ReleaseCopy(task=str(task.name), run=item.run, when_full=True)
                self.effects.send(location.region, release)
                self._save(task, item.with_location(location.region, LocationState.SPARE))
                return True
        return False

    def _copy(self, task: Task, item: StoredItem, *, is_spare: bool) -> None:
        have = item.intact_regions
        damaged = [each.region for each in item.locations if each.is_damaged]
        for source in filter(self.regions.is_connected, have):
            if not self.regions.eligible(task.project, spec_of(task), source):
                continue
            region = self.attempts.choose(
                task, item, source, skip=have, prefer=damaged, is_spare=is_spare
            )
            if region:
                self._start(task, item, region, self._request(task, item, source))
                return

    def _request(self, task: Task, item: StoredItem, source: str) -> CopyRequest:
        origin = CheckpointOrigin(task=str(task.name), run=item.run, region=source)
        request = self.regions.request(origin.task, spec_of(task), origin)
        request = changed(request, since_ms=task.ended_ms or request.since_ms)
        if item.kind is ItemKind.PAYLOAD:
            return changed(request, payload=item.sha256)
        if item.kind in RUN_SNAPSHOTS:
            (ref,) = filter(None, (snapshot_of(r, item.kind) for r in task.runs if r.n == item.run))
            request = changed(request, snapshots=ref.snapshots, is_last_disk=True)
            return changed(request, is_checkpoint=item.kind is ItemKind.EARLIER_CHECKPOINT)
        return changed(request, run=item.run, is_continued=item.run in superseded_runs(task))

    def _start(self, task: Task, item: StoredItem, region: str, request: CopyRequest) -> None:
        location = item.location(region)
        if location is None or location.state is LocationState.LOST:
            self._save(task, item.with_location(region, LocationState.REQUESTED))
        self.attempts.state(task).missing.discard((region, item.run))
        self.transfers.start(task.id, region, request, item=item)

    # --- results of transfers ---

    def on_result(self, task: Task, transfer: CopyTransfer, status: CopyStatus) -> None:
        """Apply the result of a transfer that has ended."""
        region, item = transfer.destination, _item_of(task, transfer)
        if item is None:  # The start of a workspace has replaced the payload.
            return
        is_unconfirmed = region in unconfirmed_regions(task, item)
        if is_unconfirmed and status.error == COPY_MISSING:
            self.attempts.state(task).missing.add((region, item.run))
            return
        if status.error:
            self._on_failure(task, item, transfer, status)
            return
        if not _is_check(transfer):
            item = changed(item, problem="", failures=0, retry_ms=0)
        if transfer.is_handover:
            # A drain can be cancelled, so the source keeps its location until it is gone.
            item = item.with_location(region, LocationState.PROVEN)
            message = f"{region} now keeps {describe_item(item)}"
            self._save(task, item, EventReason(f"{item.kind}_HANDED_OVER"), message)
            return
        self.attempts.confirm(task, region, item.run)
        old = item.location(region)
        if _is_check(transfer) and not is_unconfirmed and region not in item.intact_regions:
            return  # It has reported a loss since it was asked.
        copied = item.with_location(region, LocationState.COPY)
        if old is not None and old.is_damaged:
            repaired = (
                item.with_location(region, old.state) if old.state in PRIMARY_STATES else copied
            )
            message = f"{region} has repaired {describe_item(item)} from another copy"
            self._save(task, repaired, EventReason.DATA_REPAIRED, message)
        elif old is not None and old.is_intact:
            self._save(task, copied)
        else:
            message = f"{region} has a copy of the outputs of run {item.run}"
            self._save(task, copied, EventReason.OUTPUTS_COPIED, message)

    def _on_failure(
        self, task: Task, item: StoredItem, transfer: CopyTransfer, status: CopyStatus
    ) -> None:
        region, what = transfer.destination, describe_item(item)
        is_checked = transfer.claim is not None
        if is_checked:
            self.on_cancelled(task, transfer)
        # Damage blocks a handover, because the other files are intact.
        is_gone = is_checked and status.error == Reason.NOT_FOUND
        is_check = _is_check(transfer)
        if is_gone or (is_check and status.error == COPY_MISSING):
            lost = item.with_location(transfer.recipient, LocationState.LOST)
            message = f"{transfer.recipient} no longer has {what}"
            self._save(task, lost, EventReason.COPY_LOST, message)
            return
        self.attempts.back_off(task, region, item.kind, item.run)
        message = f"{region} could not copy {what}: {status.message}"
        self.attempts.report_failure(task, item, region, status.error, message)

    def on_cancelled(self, task: Task | None, transfer: CopyTransfer) -> None:
        """Release a copy of results that no reader would find. `task` is None if it was deleted."""
        item = _item_of(task, transfer) if task is not None else None
        location = item.location(transfer.destination) if item is not None else None
        request = transfer.request
        if item is not None and not self._has_source(item):
            return  # The copy may be complete, and the only one.
        if request.run and (location is None or not location.has_data):
            self.effects.send(transfer.destination, ReleaseCopy(task=request.task, run=request.run))

    def _save(
        self, task: Task, item: StoredItem, reason: EventReason | None = None, message: str = ""
    ) -> None:
        self.catalog.save(task, with_item(task, item), reason, message)


def _is_check(transfer: CopyTransfer) -> bool:
    return isinstance(transfer.request, CopyRequest) and transfer.request.check_only


def _item_of(task: Task, transfer: CopyTransfer) -> StoredItem | None:
    key = transfer.item.key if transfer.item else ""
    return next((item for item in stored_items(task) if item.key == key), None)
