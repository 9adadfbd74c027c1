"""Upload the outputs, logs and final snapshot of an ended run to the region.

Uploads wait while the region is unreachable. An error in the outputs is reported with the run's
end, and does not prevent the upload of the logs. In a full region, logs and outputs wait for space,
except the undeclared outputs of a run that has not succeeded. The disk waits only if it is a home,
or the task is about to resume from it.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext, suppress

from edge_agent.data.exports import export_outputs
from edge_agent.data.transfers import Transfers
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
from edge_agent.run_files.blobs import RegionBlobs, fail_if_full
from edge_agent.run_files.directories import INSIDE, Directories, RunDirectories, has_entries
from edge_agent.run_files.image_users import run_tree
from edge_agent.run_files.log_blocks import LogBlockReader
from edge_agent.run_files.lost_models import MODEL_SUFFIXES, temporary_models
from edge_agent.run_files.outputs import (
    Outputs,
    read_outputs,
    select_outputs,
    upload_outputs,
    without_credentials,
)
from edge_agent.run_files.results import WorkDirectory
from edge_agent.run_files.secrets import RunSecrets
from edge_agent.run_files.shared import sharing_status
from edge_agent.sharing.settings import SharingStatus
from edge_agent.staging.bulkhead import Bulkhead
from edge_agent.staging.checkpoints import CheckpointUploader
from edge_agent.staging.installed import installed_software
from edge_agent.staging.log_shipper import LogShipper
from edge_agent.supervisor.logs import LogReader
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.agent_session import StartRun
from intertie.model.evidence import Evidence
from intertie.model.failure import Diagnosis
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.run_record import InstalledSoftware
from intertie.model.spec import FileRef
from intertie.model.task_logs import STREAMS
from intertie.model.texts import abbreviated
from intertie.rules.failure.signature import TAIL_BYTES, digest_of_tail
from intertie.tree.packer import Listed, plan_tree
from intertie.tree.reader import RefusedError, TreeReader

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
        transfers: Transfers,
        secrets: RunSecrets,
        find_work: Callable[[StartRun, RunDirectories, int | None], WorkDirectory | None],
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
        self._transfers = transfers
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
        tree = run_tree(
            directories.out, self._directories.uid(request.slot, request.command), INSIDE.out
        )
        result, outputs = Collected(key=key), Outputs()
        internal_errors: list[str] = []
        warnings: list[str] = []
        # The snapshot is uploaded and offered first, because the node may not have long to live.
        with self._bulkhead.catch(key, "snapshot", internal_errors.append):
            saved, problems = await self._final_snapshot(request, directories, tree)
            if request.command.workspace is not None:
                kind = ConditionKind.HOME_INCOMPLETE if problems else ConditionKind.HOME_SAVED
                result = changed(
                    result, conditions=(RunCondition(kind=kind, detail="; ".join(problems)),)
                )
            else:
                warnings = [f"disk: {problem}" for problem in problems]
            result = changed(result, saved=saved)
            if saved is not None:
                self._post(SnapshotTaken(key=key, saved=saved, is_final=True))
        with self._bulkhead.catch(key, "outputs", internal_errors.append):
            if request.command.nodes > 1:
                sharing = await asyncio.to_thread(sharing_status, directories)
                warnings += _sharing_warnings(request, sharing)
                result = _with_lock_condition(result, request.command, sharing)
            found = await self._link_results(request, directories, tree.uid)
            if cut := (result.saved or self._checkpoints.for_run(request.snapshot)).cut_outputs:
                condition = RunCondition(kind=ConditionKind.CUT_OUTPUTS, detail=quoted(cut))
                result = changed(result, conditions=(*result.conditions, condition))
                # Only the federation holds tasks, so a native one fails.
                texts = found.warnings if request.command.is_guest else found.errors
                texts.append(f"an interruption has cut off {quoted(cut)}")
            if request.command.outputs or not os.path.lexists(directories.no_outputs):
                outputs = await self._export(tree, request)
            else:
                with nullcontext() if request.succeeded else fail_if_full():
                    outputs = await self._outputs(tree, request.command, is_undeclared=True)
            if request.succeeded:
                warnings += await asyncio.to_thread(
                    _lost_models, request, directories, tree.uid, outputs
                )
            outputs.errors += found.errors
            outputs.warnings += found.warnings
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
        self, request: Collect, directories: RunDirectories, out: TreeReader
    ) -> tuple[SavedCheckpoint | None, list[str]]:
        """Collecting the results changes the disk, so it goes first, and leaves space for them."""
        start, snapshotter = request.command, self._checkpoints.for_run(request.snapshot)
        resumes = request.is_evicted and await asyncio.to_thread(snapshotter.has_checkpoint)
        must_wait = resumes or start.workspace is not None
        headroom = 0
        if not must_wait:
            # A bug here must not cost the snapshot. Collecting the results meets it again.
            with self._bulkhead.catch(request.key, "outputs", lambda _: None):
                headroom = await asyncio.to_thread(self._result_bytes, request, directories, out)
        with nullcontext() if must_wait else fail_if_full(headroom):
            saved, problems = await snapshotter.upload_final(
                request.snapshot,
                request.end,
                is_moving=request.is_moving,
                is_evicted=request.is_evicted,
            )
            is_alone = start.nodes == 1 and not (start.checkpoint_uri or start.workspace)
            is_lost = is_alone and snapshotter.has_lost_disk
            if is_lost and (
                saved := await self._checkpoint_directory(request, directories, out.uid)
            ):
                problems.append(
                    "only $INTERTIE_CHECKPOINT_DIR was kept (intertie task checkpoint --last-disk)"
                )
        return saved, problems

    def _result_bytes(self, request: Collect, directories: RunDirectories, out: TreeReader) -> int:
        """Return the space for the logs and the outputs that wait for it. Blocks."""
        start = request.command
        entries: list[FileRef] = []
        with suppress(IntertieError, RefusedError, OSError):  # Collecting them reports it.
            entries += select_outputs(out, start.outputs, Outputs())
            work = self._find_work(start, directories, out.uid)
            if work and start.outputs:
                entries += work.declared(start.outputs)
            elif work and request.succeeded and start.service is None:
                entries += work.undeclared(start.disk)[0]
        logs = self._shipper.unsent_bytes(RunKey(start.task, start.token))
        return logs + min(plan_tree(map(Listed, entries)).new_bytes, start.disk)

    async def _checkpoint_directory(
        self, request: Collect, directories: RunDirectories, uid: int | None
    ) -> SavedCheckpoint | None:
        """A huge work directory must not cost the last save. No run restores this part."""
        reader, files = run_tree(directories.checkpoint, uid), Outputs()
        with suppress(IntertieError, RefusedError, OSError):
            entries = await asyncio.to_thread(select_outputs, reader, (), files)
            files.saved = await asyncio.to_thread(
                without_credentials, reader, request.command, entries, files
            )
            await upload_outputs(reader, files, self._blobs, is_undeclared=True)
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

    async def _link_results(
        self, request: Collect, directories: RunDirectories, uid: int | None
    ) -> Outputs:
        """Add results in the work directory to the output directory. Return only messages."""
        start = request.command
        warnings: list[str] = []
        try:
            work = await asyncio.to_thread(self._find_work, start, directories, uid)
            if work is None:
                return Outputs()
            if start.outputs:
                await asyncio.to_thread(work.link_declared, start.outputs)
            # What a replica leaves is not a result.
            elif start.service is None and await asyncio.to_thread(
                has_entries, str(work.tree.root)
            ):
                secrets = list((await self._secrets.get(start)).values())
                warnings = await asyncio.to_thread(work.link_undeclared, secrets, start.disk)
        except (IntertieError, RefusedError, OSError) as error:
            message = f"files in the work directory are not outputs: {error}"
            return Outputs(errors=[message] if start.outputs else [], warnings=[message])
        return Outputs(warnings=warnings)

    async def _export(self, tree: TreeReader, request: Collect) -> Outputs:
        """Only a successful run writes to S3. The region keeps whatever does not get there."""
        start = request.command
        if not (start.exports and request.succeeded):
            return await self._outputs(tree, start)
        try:
            messages = await export_outputs(self._transfers, tree, start)
        except (IntertieError, RefusedError, OSError) as error:
            outputs = await self._outputs(tree, start)
            outputs.errors.insert(0, f"{error} The region keeps the outputs instead")
            return outputs
        outputs = await self._outputs(tree, start, [output.path for output in start.exports])
        outputs.warnings[:0] = messages
        return outputs

    async def _outputs(
        self,
        tree: TreeReader,
        start: StartRun,
        exported: Sequence[str] = (),
        *,
        is_undeclared: bool = False,
    ) -> Outputs:
        try:
            outputs = await asyncio.to_thread(read_outputs, tree, start, exported)
            await upload_outputs(tree, outputs, self._blobs, is_undeclared=is_undeclared)
        except (IntertieError, RefusedError, OSError) as error:
            if not tree.root.exists() and not start.outputs:
                return Outputs()
            # Also a warning, because the errors of a run that has failed anyway are not shown.
            message = f"the outputs cannot be kept: {error}"
            if isinstance(error, IntertieError) and error.reason is Reason.QUOTA_EXCEEDED:
                # A cancellation has ended the wait for space, so the task has not succeeded.
                return Outputs(errors=[message], warnings=[message])
            outputs = Outputs(errors=[message], warnings=[message])
        if is_undeclared:
            outputs.errors.clear()  # The task asked for nothing, so the warning is enough.
        return outputs


async def _wait_for_log(key: RunKey, shipping: Awaitable[None], warnings: list[str]) -> None:
    try:
        await shipping
    except (IntertieError, OSError) as exc:
        _log.warning("log upload failed", run=str(key), why=str(exc))
        warnings.append(f"the end of the log was not kept: {exc}")


def _with_lock_condition(result: Collected, command: StartRun, status: SharingStatus) -> Collected:
    """A short run ends before `SharedFileMonitor` has looked at it."""
    if command.rank == 0 or not status.warning:
        return result
    condition = RunCondition(kind=ConditionKind.SHARED_LOCK, detail=status.warning)
    return changed(result, conditions=(*result.conditions, condition))


def _sharing_warnings(request: Collect, status: SharingStatus) -> list[str]:
    sharing = request.command.sharing
    warnings = [status.warning] if status.warning else []
    # Such a rank's exit code does not count, so nothing else would show its failed write.
    if status.is_cut_off and sharing and sharing.ends_with_rank0 and not request.is_evicted:
        warnings.append(
            "it used a shared directory after rank 0 had ended, so its last writes may be missing; "
            "let rank 0 wait for them"
        )
    return warnings


def _lost_models(
    request: Collect, directories: RunDirectories, uid: int | None, outputs: Outputs
) -> list[str]:
    """A run that has kept a model or a checkpoint probably left only a temporary copy. Blocks."""
    has_model = any(each.path.endswith(MODEL_SUFFIXES) for each in outputs.saved + outputs.unsaved)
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
