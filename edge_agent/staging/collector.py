"""Upload the outputs, logs and final snapshot of an ended run to the region.

Uploads wait while the region is unreachable. An error in the outputs is reported with the run's
end, and does not prevent the upload of the logs.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from edge_agent.data.exports import export_outputs
from edge_agent.data.transfers import Transfers
from edge_agent.domain.events import Collect, Collected, EventSink, SnapshotTaken
from edge_agent.run_files.blobs import RegionBlobs
from edge_agent.run_files.directories import INSIDE, Directories, RunDirectories
from edge_agent.run_files.image_users import run_tree
from edge_agent.run_files.outputs import Outputs, read_outputs, saved_by, upload_outputs
from edge_agent.run_files.results import WorkDirectory
from edge_agent.run_files.secrets import RunSecrets
from edge_agent.run_files.sources import log_pieces
from edge_agent.staging.bulkhead import Bulkhead
from edge_agent.staging.checkpoints import CheckpointUploader
from edge_agent.supervisor.logs import LogReader
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.agent_session import StartRun
from intertie.model.failure import Diagnosis
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.spec import FileRef
from intertie.model.task import StoredFile
from intertie.model.texts import abbreviated
from intertie.rules.failure.signature import TAIL_BYTES, digest_of_tail
from intertie.tree.reader import RefusedError, TreeReader

STREAMS = ("stdout", "stderr")

_log = logger(__name__)


class Collector:
    """Handles `Collect` effects. All processes of the run must be dead."""

    def __init__(
        self,
        directories: Directories,
        blobs: RegionBlobs,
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
        self._checkpoints = checkpoints

    async def collect(self, request: Collect) -> Collected:
        """Upload the run's files and return the event that lists them.

        An unexpected exception in one part fails the run, but the other parts are still kept.
        """
        key, directories = request.key, self._directories.for_run(request.key)
        tree = run_tree(directories.out, self._directories.uid(request.slot), INSIDE.out)
        result, outputs = Collected(key=key), Outputs()
        internal_errors: list[str] = []
        warnings: list[str] = []
        # The snapshot is uploaded and offered first, because the node may not have long to live.
        with self._bulkhead.catch(key, "snapshot", internal_errors.append):
            snapshotter = self._checkpoints.for_run(request.snapshot)
            saved, problems = await snapshotter.upload_final(
                request.snapshot, request.end, is_moving=request.is_moving
            )
            if request.command.workspace is not None:
                kind = ConditionKind.HOME_INCOMPLETE if problems else ConditionKind.HOME_SAVED
                result = changed(
                    result, conditions=(RunCondition(kind=kind, detail="; ".join(problems)),)
                )
            else:
                warnings = [f"checkpoint: {problem}" for problem in problems]
            result = changed(result, saved=saved)
            if saved is not None:
                self._post(SnapshotTaken(key=key, saved=saved, is_final=True))
        with self._bulkhead.catch(key, "outputs", internal_errors.append):
            found = await self._link_results(request, directories, tree.uid)
            if request.command.outputs or not os.path.lexists(directories.no_outputs):
                outputs = await self._export(tree, request)
            else:
                outputs = await self._outputs(tree, request.command, is_undeclared=True)
                outputs.errors.clear()  # The task asked for nothing, so the warning is enough.
                if request.is_evicted and outputs.unsaved:
                    outputs.warnings.append(_not_restored(outputs.unsaved))
            outputs.errors += found.errors
            outputs.warnings += found.warnings
        with self._bulkhead.catch(key, "logs", internal_errors.append):
            result = changed(result, logs=await self._logs(directories, outputs.warnings))
            result = changed(result, tail=await asyncio.to_thread(_tail_digest, directories))
        with self._bulkhead.catch(key, "caches", outputs.warnings.append):
            outputs.warnings += await self._keep_caches(request)
        if not request.succeeded:
            with self._bulkhead.catch(key, "diagnosis", internal_errors.append):
                result = changed(result, diagnosis=await self._diagnose(request))
        return changed(
            result,
            outputs=outputs.trees,
            unmatched_outputs=outputs.unmatched,
            output_error="; ".join(outputs.errors),
            # Also a warning, because the result of a run that the region stopped does not change.
            warning="; ".join([*internal_errors, *warnings, *outputs.warnings]),
            internal_error="; ".join(internal_errors),
        )

    async def _link_results(
        self, request: Collect, directories: RunDirectories, uid: int | None
    ) -> Outputs:
        """Add results in the work directory to the output directory. Return only messages."""
        start = request.command
        is_required = bool(start.outputs)
        try:
            work = await asyncio.to_thread(self._find_work, start, directories, uid)
            if work is None:
                return Outputs()
            secrets = None
            if start.outputs:
                await asyncio.to_thread(work.link_declared, start.outputs)
                is_required = False
            elif start.service is None:  # What a replica leaves is not a result.
                with suppress(IntertieError):
                    secrets = list((await self._secrets.get(start)).values())
            is_saved = saved_by(start, is_undeclared=True)
            warnings = await asyncio.to_thread(
                work.link_undeclared,
                secrets,
                start.disk,
                lambda entry: not request.succeeded and is_saved(entry),
            )
        except (IntertieError, RefusedError, OSError) as error:
            message = f"files in the work directory were not kept: {error}"
            return Outputs(errors=[message] if is_required else [], warnings=[message])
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
        is_saved = saved_by(start, is_undeclared=is_undeclared)
        try:
            outputs = await asyncio.to_thread(read_outputs, tree, start, exported, is_saved)
            await upload_outputs(tree, outputs, self._blobs, is_undeclared=is_undeclared)
        except (IntertieError, RefusedError, OSError) as error:
            if not tree.root.exists() and not start.outputs:
                return Outputs()
            # Also a warning, because the errors of a run that has failed anyway are not shown.
            message = f"the outputs cannot be kept: {error}"
            return Outputs(errors=[message], warnings=[message])
        return outputs

    async def _logs(
        self, directories: RunDirectories, warnings: list[str]
    ) -> tuple[StoredFile, ...]:
        stored: list[StoredFile] = []
        for stream in STREAMS:
            pieces = await asyncio.to_thread(log_pieces, directories.log(stream))
            try:
                await self._blobs.upload(pieces)
            except (IntertieError, OSError) as exc:
                _log.warning("log upload failed", directory=directories.root, why=str(exc))
                warnings.append(f"{stream} was not kept: {exc}")
                continue
            stored += [
                StoredFile(path=stream, sha256=p.sha256, size=p.size, start=p.start) for p in pieces
            ]
        return tuple(stored)


def _not_restored(files: Sequence[FileRef]) -> str:
    names = abbreviated([repr(file.path) for file in files])
    return (
        f"kept as outputs of this run, but the next run starts without them: {names} "
        "(to restore them, list them in `checkpoint.paths`)"
    )


def _tail_digest(directories: RunDirectories) -> str:
    """Return the digest of the end of stderr, or of stdout if stderr is blank."""
    for stream in reversed(STREAMS):
        reader = LogReader(directories.log(stream))
        tail = reader.read(max(0, reader.end() - TAIL_BYTES), TAIL_BYTES).data
        if tail.strip():
            return digest_of_tail(tail)
    return ""
