"""Upload the outputs, logs and final snapshot of an ended run to the region.

Uploads wait while the region is unreachable. An error in the outputs is reported with the run's
end, and does not prevent the upload of the logs. In a full region, logs and results wait for space.
The disk waits only if it is a home, or the task is about to resume from it.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, nullcontext, suppress

from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.domain.events import (
    Collect,
    Collected,
    EventSink,
    RunKey,
    SavedCheckpoint,
    SnapshotTaken,
)
from edge_agent.domain.run import needs_pip
from edge_agent.domain.snapshot import quoted
from edge_agent.node_disk.directories import Directories, RunDirectories, has_entries
from edge_agent.node_disk.image_users import run_tree
from edge_agent.run_files.checkpoints.restore import Restored
from edge_agent.run_files.checkpoints.snapshotter import CheckpointUploader
from edge_agent.run_files.contents.installed import installed_software
from edge_agent.run_files.contents.results import FindWork
from edge_agent.run_files.contents.shared import sharing_status
from edge_agent.run_files.outputs.log_blocks import LogBlockReader
from edge_agent.run_files.outputs.log_shipper import LogShipper
from edge_agent.run_files.outputs.lost_models import MODEL_SUFFIXES, temporary_models
from edge_agent.run_files.outputs.result_store import (
    ResultStore,
    headroom_for_outputs,
    result_scope,
)
from edge_agent.run_files.outputs.selection import (
    Outputs,
    select_outputs,
    upload_outputs,
    without_credentials,
)
from edge_agent.run_files.transfer.blobs import RegionBlobs, fail_if_full
from edge_agent.run_files.transfer.reservations import NeverFitsError
from edge_agent.run_files.transfer.secrets import RunSecrets
from edge_agent.sharing.settings import SharingStatus
from edge_agent.supervisor.logs import LogReader
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.failure import Diagnosis
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.run_record import InstalledSoftware
from intertie.model.task_logs import STREAMS
from intertie.model.texts import abbreviated
from intertie.tree.reader import RefusedError
from serverlib.model.agent_session import StartRun
from serverlib.model.evidence import Evidence
from serverlib.rules.failure.signature import TAIL_BYTES, digest_of_tail

_log = logger(__name__)

_BUILD_LOG_TIMEOUT_S = 30
"""A run whose build has failed holds its devices until its log is sent."""


class Collector:
    """Handles `Collect` effects. All processes of the run must be dead."""

    def __init__(
        self,
        directories: Directories,
        blobs: RegionBlobs,
        logs: LogShipper,
        checkpoints: CheckpointUploader,
        results: ResultStore,
        secrets: RunSecrets,
        find_work: FindWork,
        diagnose: Callable[[Collect], Awaitable[Diagnosis]],
        keep_caches: Callable[[Collect], Awaitable[list[str]]],
        bulkhead: Bulkhead,
        post: EventSink,
    ) -> None:
        self._post = post
        self._bulkhead = bulkhead
        self._diagnose = diagnose
        self._keep_caches = keep_caches
        self._secrets = secrets
        self._find_work = find_work
        self._results = results
        self._directories = directories
        self._blobs = blobs
        self._shipper = logs
        self._checkpoints = checkpoints

    async def collect(self, request: Collect) -> Collected:
        """Upload the run's files and return the event that lists them.

        An unexpected exception in one part fails the run, but the other parts are still kept.
        """
        # The end of the log must not wait for a large snapshot.
        shipping = asyncio.create_task(self._shipper.finish(request.command))
        try:
            return await self._collect(request, shipping)
        finally:
            shipping.cancel()
            await asyncio.gather(shipping, return_exceptions=True)

    async def send_build_log(self, command: StartRun) -> None:
        """Send the log of a run that will not start. If that fails, the region marks the gap."""
        with suppress(IntertieError, OSError):
            async with asyncio.timeout(_BUILD_LOG_TIMEOUT_S):
                await self._shipper.finish(command)

    async def _collect(self, request: Collect, shipping: Awaitable[None]) -> Collected:
        key, directories = request.key, self._directories.for_run(request.key)
        uid = self._directories.uid(request.slot, request.command)
        result, outputs = Collected(key=key), Outputs()
        internal_errors: list[str] = []
        warnings: list[str] = []
        # The snapshot is uploaded and offered first, because the node may not have long to live.
        with self._bulkhead.catch(key, "snapshot", internal_errors.append):
            saved, problems = await self._final_snapshot(request, directories, uid)
            if request.command.workspace is not None:
                kind = ConditionKind.HOME_INCOMPLETE if problems else ConditionKind.HOME_SAVED
                result = changed(
                    result, conditions=(RunCondition(kind=kind, detail="; ".join(problems)),)
                )
            else:
                warnings = [f"disk: {problem}" for problem in problems]
                if self._leaves_older_checkpoint(request, saved):
                    result = _with_condition(result, ConditionKind.CHECKPOINT_OUTDATED, "")
            result = changed(result, saved=saved)
            if saved is not None:
                self._post(SnapshotTaken(key=key, saved=saved, is_final=True))
        with self._bulkhead.catch(key, "outputs", internal_errors.append):
            outputs = await self._store_outputs(request, directories, uid, result.saved)
            restored = await asyncio.to_thread(Restored.read, directories)
            result = self._with_doubts(request, result, outputs, restored)
            if request.command.nodes > 1:
                sharing = await asyncio.to_thread(sharing_status, directories)
                result = _with_late_writes(request, result, outputs, sharing)
        with self._bulkhead.catch(key, "logs", internal_errors.append):
            await _wait_for_log(key, shipping, outputs.warnings)
            result = changed(result, tail=await asyncio.to_thread(_tail_digest, directories))
            warnings += await asyncio.to_thread(lost_log_ends, directories, request.log_bytes)
        with self._bulkhead.catch(key, "caches", outputs.warnings.append):
            outputs.warnings += await self._keep_caches(request)
        if not request.succeeded:
            with self._bulkhead.catch(key, "diagnosis", internal_errors.append):
                result = changed(result, diagnosis=await self._diagnose(request))
        return changed(
            result,
            outputs=outputs.trees,
            software=await self._software(request, warnings),
            unmatched_outputs=outputs.unmatched,
            output_error="; ".join(outputs.errors),
            # Also a warning, because the result of a run that the region stopped does not change.
            warning="; ".join([*internal_errors, *warnings, *outputs.warnings]),
            internal_error="; ".join(internal_errors),
        )

    async def _software(self, request: Collect, warnings: list[str]) -> InstalledSoftware | None:
        """List the packages again if the run could install some. Otherwise the first list stays."""
        start = request.command
        if not (needs_pip(start) or start.execution.image):
            return None
        if Evidence.UNKILLABLE in request.evidence:
            return None
        directories = self._directories.for_run(request.key)
        with self._bulkhead.catch(request.key, "outputs", warnings.append):
            # After a restart, the agent may lack the secrets that URLs must be masked with.
            with suppress(IntertieError, OSError):
                if (secrets := self._secrets.get_nowait(start)) is not None:
                    values = secrets.values()
                    return await asyncio.to_thread(installed_software, start, directories, values)
            if needs_pip(start):
                warnings.append("the packages that it installed itself are not recorded")
        return None

    async def _final_snapshot(
        self, request: Collect, directories: RunDirectories, uid: int | None
    ) -> tuple[SavedCheckpoint | None, list[str]]:
        """Collecting the results changes the disk, so it goes first, and leaves space for them."""
        start, snapshotter = request.command, self._checkpoints.for_run(request.snapshot)
        must_wait = await self._resumes(request) or start.workspace is not None
        headroom: int | None = None

        @asynccontextmanager
        async def space() -> AsyncIterator[None]:
            nonlocal headroom
            if headroom is None and not must_wait:
                # A bug here must not cost the snapshot. Collecting the results meets it again.
                with self._bulkhead.catch(request.key, "outputs", lambda _: None):
                    headroom = await asyncio.to_thread(self._headroom, request, directories, uid)
            with nullcontext() if must_wait else fail_if_full(headroom or 0):
                yield

        saved, problems = await snapshotter.upload_final(
            request.snapshot,
            request.end,
            space,
            is_moving=request.is_moving,
            is_evicted=request.is_evicted,
        )
        is_alone = start.nodes == 1 and not (start.checkpoint_uri or start.workspace)
        if is_alone and snapshotter.has_lost_disk:
            async with space():
                saved = await self._checkpoint_directory(request, directories, uid)
            if saved:
                problems.append(
                    "only $INTERTIE_CHECKPOINT_DIR was kept (intertie task checkpoint --last-disk)"
                )
        return saved, problems

    def _leaves_older_checkpoint(self, request: Collect, saved: SavedCheckpoint | None) -> bool:
        """After any other end, a run that resumes repeats the work that its checkpoint lacks."""
        has_lost_disk = self._checkpoints.for_run(request.snapshot).has_lost_disk
        return request.succeeded and (has_lost_disk or (saved is not None and saved.is_partial))

    async def _resumes(self, request: Collect) -> bool:
        snapshotter = self._checkpoints.for_run(request.snapshot)
        return request.is_evicted and await asyncio.to_thread(snapshotter.has_checkpoint)

    def _headroom(self, request: Collect, directories: RunDirectories, uid: int | None) -> int:
        """Return the space for the logs and the outputs that wait for it. Blocks."""
        work = self._find_work(request.command, directories, uid)
        scope = result_scope(request, resumes=False, has_lost_disk=False)
        return self._shipper.unsent_bytes(request.key) + headroom_for_outputs(request, work, scope)

    async def _checkpoint_directory(
        self, request: Collect, directories: RunDirectories, uid: int | None
    ) -> SavedCheckpoint | None:
        """A huge work directory must not cost the last save. No run restores this part."""
        reader, files = run_tree(directories.checkpoint, uid), Outputs()
        with suppress(IntertieError, NeverFitsError, RefusedError, OSError):
            entries = await asyncio.to_thread(select_outputs, reader, (), files)
            files.entries = await asyncio.to_thread(
                without_credentials, reader, request.command, entries, files
            )
            await upload_outputs(reader, files, self._blobs)
        if not files.trees:
            return None
        (tree,) = files.trees
        step = request.snapshot.above_step + 1
        return SavedCheckpoint(
            step=step,
            manifest=tree.sha256,
            size=tree.size,
            written_ns=0,
            starts_clean=True,
            is_partial=True,
        )

    async def _store_outputs(
        self,
        request: Collect,
        directories: RunDirectories,
        uid: int | None,
        saved: SavedCheckpoint | None,
    ) -> Outputs:
        work = await asyncio.to_thread(self._find_work, request.command, directories, uid)
        snapshotter = self._checkpoints.for_run(request.snapshot)
        if snapshotter.unused_restore:
            # A clean run will replace it, so its files must not be exported or wait for space.
            request = changed(request, succeeded=False, is_evicted=True)
        resumes = await self._resumes(request)
        scope = result_scope(request, resumes=resumes, has_lost_disk=snapshotter.has_lost_disk)
        lacks_snapshot = snapshotter.has_lost_disk and saved is None
        outputs = await self._results.store(request, work, scope, lacks_snapshot=lacks_snapshot)
        if request.succeeded:
            outputs.warnings += await asyncio.to_thread(
                _lost_models, request, directories, uid, outputs
            )
        return outputs

    def _with_doubts(
        self, request: Collect, result: Collected, outputs: Outputs, restored: Restored
    ) -> Collected:
        """Add a condition for each reason why the outputs may not be the task's result."""
        snapshotter = self._checkpoints.for_run(request.snapshot)
        if outputs.holds_task and request.succeeded:
            detail = "; ".join(outputs.errors)
            result = _with_condition(result, ConditionKind.RESULT_NOT_STORED, detail)
            if outputs.exceeds_store:
                result = _with_condition(result, ConditionKind.STORE_TOO_SMALL, "")
        elif outputs.withheld and request.succeeded:
            result = _with_condition(result, ConditionKind.RESULT_NOT_STORED, outputs.withheld)
        if outputs.withheld:
            outputs.warnings.append(outputs.withheld)
        if cut := (result.saved or snapshotter).cut_outputs:
            result = _with_condition(result, ConditionKind.CUT_OUTPUTS, quoted(cut))
            # Only the federation holds tasks, so a native one fails.
            texts = outputs.warnings if request.command.is_guest else outputs.errors
            texts.append(f"the end of {quoted(cut)} is cut off")
        gaps = "; ".join(restored.gaps) or snapshotter.added_gap
        if gaps and request.succeeded and not request.command.always_restore:
            result = _with_condition(result, ConditionKind.RESTORE_INCOMPLETE, gaps)
            if not request.command.is_guest:
                outputs.errors.append(f"{gaps}; to accept that, set checkpoint.always_restore")
        if unused := snapshotter.unused_restore:
            result = _with_condition(result, ConditionKind.RESTORE_UNUSED, unused)
            outputs.errors.append(unused)
        return result


async def _wait_for_log(key: RunKey, shipping: Awaitable[None], warnings: list[str]) -> None:
    try:
        await shipping
    except (IntertieError, OSError) as exc:
        _log.warning("log upload failed", run=str(key), why=str(exc))
        warnings.append(f"the end of the log was not kept: {exc}")


def _with_condition(result: Collected, kind: ConditionKind, detail: str) -> Collected:
    return changed(result, conditions=(*result.conditions, RunCondition(kind=kind, detail=detail)))


def _with_late_writes(
    request: Collect, result: Collected, outputs: Outputs, status: SharingStatus
) -> Collected:
    """The exit code of a rank that ends with rank 0 does not count, so a hold shows its loss."""
    sharing = request.command.sharing
    if not (status.is_cut_off and sharing and sharing.ends_with_rank0) or request.is_evicted:
        return result
    problem = (
        "a rank has used a shared directory after rank 0 had ended, so its last writes may be "
        "missing; let rank 0 wait for them"
    )
    if request.command.always_restore:
        return result
    if not request.command.is_guest:  # Only the federation holds tasks, so a native one fails.
        outputs.errors.append(problem)
    return _with_condition(result, ConditionKind.RESTORE_INCOMPLETE, problem)


def _lost_models(
    request: Collect, directories: RunDirectories, uid: int | None, outputs: Outputs
) -> list[str]:
    """A run that has kept a model or a checkpoint probably left only a temporary copy. Blocks."""
    has_model = any(each.path.endswith(MODEL_SUFFIXES) for each in outputs.entries)
    if has_model or request.command.exports or has_entries(directories.checkpoint):
        return []
    names = abbreviated(
        [repr(each) for each in temporary_models(directories, uid, request.started_ms)]
    )
    return [f"not kept: {names} (save models in the work directory)"] if names else []


def lost_log_ends(directories: RunDirectories, written_bytes: int) -> list[str]:
    """Return a warning if the logs end early. Readers see a gap only if data follows it. Blocks."""
    lost = written_bytes - LogBlockReader(directories).end().offset()
    if lost <= 0:
        return []
    return [f"not kept: the last {lost} bytes of the logs (the node's disk was full or failed)"]


def _tail_digest(directories: RunDirectories) -> str:
    """Return the digest of the end of stderr, or of stdout if stderr is blank."""
    for stream in reversed(STREAMS):
        reader = LogReader(directories.log(stream))
        tail = reader.read(max(0, reader.end() - TAIL_BYTES), TAIL_BYTES).data
        if tail.strip():
            return digest_of_tail(tail)
    return ""
