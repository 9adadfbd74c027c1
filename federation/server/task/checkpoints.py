"""Access to checkpoints, which regions store and the federation only relays."""

from collections.abc import AsyncIterator
from contextlib import aclosing

from federation.domain.copies.items import find_item
from federation.domain.copies.snapshots import is_superseded, locations_of
from federation.domain.events import DataLost, DataOffered, OfferState
from federation.domain.tasks.resume import check_residency, matching_variant
from federation.server.ownership import Ownership
from federation.server.policy.egress import FederationEgress
from federation.server.task.files import CHUNK, RegionReader, read_to_end
from federation.server.task.lists import run_of
from federation.server.task.reader import TaskReader
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.spiffe import Role
from intertie.model.names import TaskName
from intertie.model.result_runs import superseded_runs
from intertie.model.snapshot_choice import check_resume_source, older_copy_notice, with_selected
from intertie.model.spec import TaskSpec
from intertie.model.stored_items import RUN_SNAPSHOTS, ItemKind
from intertie.model.task import Task
from intertie.model.workspaces import older_home_remedy
from serverlib.blobs.store import check_digests
from serverlib.model.federation_session import ReadBytes
from serverlib.rpc.call import caller
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.runtime import commit_unconfirmed_error


class CheckpointReader:
    """Serves ReadTaskCheckpoint, and checks a checkpoint before a task comes to depend on it."""

    def __init__(
        self,
        tasks: TaskReader,
        ownership: Ownership,
        relay: RegionReader,
        egress: FederationEgress,
        commit_loop: CommitLoop,
    ) -> None:
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._ownership = ownership
        self._relay = relay
        self._egress = egress

    async def read(
        self, request: pb.ReadTaskCheckpointRequest
    ) -> AsyncIterator[pb.ReadTaskCheckpointResponse]:
        """Stream one blob. A region may read only for a task that is assigned to it."""
        name, identity = TaskName.parse(request.name), caller()
        check_digests([request.sha256])
        task = await self._tasks.get_for(name, identity, request.consumer)
        await self._ownership.check_checkpoint(task, request.consumer)
        if request.run and task.checkpoint is None:  # The task may have given its checkpoint up.
            run = run_of(task, request.run)
            task = changed(task, checkpoint=run.last_disk or run.checkpoint)
        region, read = _locate(self._tasks.core.copies.fallback.readable(task))
        regions = [region]
        if request.run:
            source = self._tasks.copy_source(name, identity, request.consumer, request.run)
            regions = [source] if source else await self._regions_of(task, request)
            read = changed(read, task=str(name), run=request.run, for_copy=bool(source))
        read = changed(
            read,
            checkpoint_blob=request.sha256,
            verify=request.verify,
            offset=request.offset,
            limit=CHUNK,
            relay=self._egress.relays()[-1].path,
            reader=self._egress.reader(identity),
            reader_region=identity.region or "",
        )
        for region in regions:
            self._egress.check(task, region, identity)
            try:
                async with aclosing(read_to_end(self._relay, region, read)) as chunks:
                    async for chunk in chunks:
                        read = changed(read, offset=chunk.next_offset)
                        yield pb.ReadTaskCheckpointResponse(data=chunk.data, offset=chunk.offset)
                return
            except IntertieError as exc:
                if exc.reason is not Reason.NOT_FOUND or region == regions[-1]:
                    raise

    async def _regions_of(self, task: Task, request: pb.ReadTaskCheckpointRequest) -> list[str]:
        """Return the regions to ask for a snapshot of the run, the connected ones first.

        A request names only a blob, and a run's checkpoint and last disk can be in two regions.
        """
        owners = [task]
        if caller().role is Role.SCHEDULER and request.consumer not in ("", request.name):
            owners.insert(0, await self._tasks.get(TaskName.parse(request.consumer)))
        is_connected = self._tasks.core.copies.regions.is_connected
        origins = [location.origin for owner in owners for location in locations_of(owner)]
        origins += [copy.origin for copy in task.copies if copy.is_abandoned]
        regions = [o.region for o in origins if (o.task, o.run) == (request.name, request.run)]
        items = (find_item(task, kind, request.run) for kind in RUN_SNAPSHOTS)
        regions += [item.primary_region for item in items if item is not None]
        connected = list(dict.fromkeys(filter(is_connected, regions)))
        if not connected:
            return [run_of(task, request.run).region]
        if caller().role is Role.SCHEDULER:  # Its run fails, and the task then waits without one.
            return connected
        # While a member with other snapshots is unreachable, NOT_FOUND would claim a loss.
        is_gone = self._tasks.core.copies.regions.is_gone
        return connected + [r for r in regions if r not in connected and not is_gone(r)][:1]

    async def _report_loss(self, task: Task, stored: pb.StoredRun) -> None:
        kind = stored.lost_item or stored.repaired_item
        if not kind:  # With `drops_last_disk`. A region cannot tell such a disk from a checkpoint.
            is_disk = any(run.n == stored.run and run.last_disk for run in task.runs)
            kind = ItemKind.LAST_DISK if is_disk else ItemKind.CHECKPOINT
        loss = DataLost(
            task=task,
            region=caller().region or "",
            kind=_item_kind("runs.lost_item", kind),
            run=stored.run,
            manifest=stored.manifest,
            is_damaged=stored.is_damaged,
            is_repaired=bool(stored.repaired_item),
        )
        if not await self._commit_loop.call(lambda id_: changed(loss, correlation_id=id_)):
            raise commit_unconfirmed_error()

    async def _offer(self, task: Task, stored: pb.StoredRun) -> object:
        offer = DataOffered(
            task=task,
            region=caller().region or "",
            kind=_item_kind("runs.offered_item", stored.offered_item),
            run=stored.run,
            manifest=stored.manifest,
        )
        return await self._commit_loop.call(lambda id_: changed(offer, correlation_id=id_))

    async def status(self, stored: pb.StoredRun) -> pb.StoredRunStatus:
        """Tell the calling region whether it must still keep the data of a run."""
        name, core = TaskName.parse(stored.task, "runs.task"), self._tasks.core
        may_resume = core.checkpoints.is_needed(stored.task, stored.run)
        status = pb.StoredRunStatus(
            is_needed=may_resume or core.copies.inputs.is_read(name.id),
            is_snapshot_needed=core.checkpoints.is_needed(stored.task, stored.manifest),
        )
        try:
            task = await self._tasks.get(name)
        except IntertieError as exc:
            if exc.reason is not Reason.NOT_FOUND:
                raise
            return status
        if stored.lost_item or stored.repaired_item or stored.drops_last_disk:
            await self._report_loss(task, stored)
        if stored.offered_item:
            state = await self._offer(task, stored)
            status.is_handed_back = state is OfferState.DONE
            status.is_handing_back = state is OfferState.UNDER_WAY
        status.is_live = not task.is_final
        status.is_superseded = not may_resume and is_superseded(task, stored.run, stored.manifest)
        status.is_continued = stored.run in superseded_runs(task)
        if (origin := task.checkpoint_origin) is not None and origin.region != caller().region:
            regions, item = core.copies.regions, find_item(task, ItemKind.CHECKPOINT)
            is_intact = item is None or origin.region in item.intact_regions
            is_safe = regions.is_connected(origin.region) and regions.is_safe(origin.region)
            status.is_elsewhere = is_intact and is_safe
        return status

    async def retain(self, task: Task) -> None:
        """Give a task's current snapshot its own reference, which newer ones do not replace.

        Raises:
            IntertieError: NOT_FOUND if there is none or it has expired; REGION_UNREACHABLE.
        """
        region, read = _locate(self._tasks.core.copies.fallback.readable(task))
        if not _is_in_s3(task.spec):
            await self._relay.read(region, read)

    async def source(self, project: str, spec: TaskSpec) -> Task:
        """Return the task that `spec.resume_from` names, and retain its checkpoint.

        Raises:
            IntertieError: as `retain`; INVALID_FIELD for another project; RESIDENCY_VIOLATION.
        """
        reference, has_selector, selector = spec.resume_from.partition("@")
        prefix = "" if "/" in reference else f"projects/{project}/tasks/"
        name = TaskName.parse(prefix + reference, "resume_from")
        if name.project != project:
            raise invalid(
                "resume_from",
                f"{name} belongs to another project",
                remedy=f"Name a task of project {project}.",
            )
        source = await self._tasks.get(name)
        await self._ownership.check_checkpoint(source)
        is_home = source.is_workspace and not has_selector
        if is_home:
            self.check_newest_home(source)
        if has_selector:
            source = self._tasks.core.copies.fallback.readable(with_selected(source, selector))
        else:
            source = self._tasks.core.copies.view.describe(source)
            check_resume_source(source)
        if is_home and source.checkpoint is not None:
            source = changed(source, checkpoint=changed(source.checkpoint, previous=None))
        # As for a task's own snapshots, a step cannot exceed the time at which it was reported.
        if source.checkpoint is not None and source.checkpoint.step > source.updated_ms:
            raise invalid("resume_from", "its region has reported an invalid snapshot number")
        check_residency(source, spec)
        matching_variant(source, spec)
        if _is_in_s3(source.spec) and not _is_in_s3(spec):
            message = f"must be the same as in {source.name}, whose checkpoint is in S3"
            raise invalid("checkpoint.uri", message)
        await self.retain(source)
        return source

    def check_newest_home(self, workspace: Task) -> None:
        """Raise WRONG_STATE if a new task would get an older copy of a home.

        An older checkpoint only repeats work, but an older home has other code.
        """
        if notice := older_copy_notice(self._tasks.core.copies.view.describe(workspace)):
            remedy = older_home_remedy(workspace.display_name)
            raise error(Reason.WRONG_STATE, notice, remedy=remedy)


def _item_kind(field: str, name: str) -> ItemKind:
    if name not in list(ItemKind):
        raise invalid(field, f"{name[:40]!r} is not one of {', '.join(ItemKind)}")
    return ItemKind(name)


def _is_in_s3(spec: TaskSpec | None) -> bool:
    return spec is not None and spec.checkpoint is not None and bool(spec.checkpoint.uri)


def _locate(task: Task) -> tuple[str, ReadBytes]:
    """Return the region that stores the checkpoint, and a request for none of its bytes."""
    origin = task.checkpoint_origin
    if origin is None or task.checkpoint is None:
        raise error(
            Reason.NOT_FOUND,
            f"{task.name} has no checkpoint.",
            remedy="To start from the files that a run left, name TASK@RUN:last-disk.",
        )
    return origin.region, ReadBytes(
        id=0,
        task=origin.task,
        run=origin.run,
        rank=0,
        stream="",
        offset=0,
        limit=0,
        wait_ms=0,
        checkpoint_blob=task.checkpoint.manifest,
    )
