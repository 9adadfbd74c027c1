"""Download a run's files, and the checkpoint to resume from, into its directories.

All content is verified by digest, and paths are validated again on the node. Downloads wait while
the region is unreachable, because the run has already been accepted.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from edge_agent.domain.events import (
    EventSink,
    ImageResolved,
    Stage,
    Staged,
    StagingFailed,
    StagingProgress,
)
from edge_agent.staging.blobs import RegionBlobs
from edge_agent.staging.cache import BlobCache
from edge_agent.staging.checkpoints import Restored
from edge_agent.staging.directories import Directories
from edge_agent.staging.progress import ProgressReporter
from edge_agent.staging.steps import Prepared, StagingContext, StagingStep
from edge_agent.staging.tree_pool import TreePool
from intertie.errors import CallerError, IntertieError, Reason, error
from intertie.model.agent_session import StartRun
from intertie.model.manifest import MAX_BYTES, decode_manifest, merge_trees
from intertie.model.spec import FileRef
from intertie.model.task import CheckpointRef, Snapshot
from intertie.telemetry.logs import logger
from intertie.tree.writer import TreeWriter
from intertie.values import changed

_DAMAGED = frozenset({Reason.NOT_FOUND, Reason.DIGEST_MISMATCH, Reason.INVALID_FIELD})

_log = logger(__name__)


class Stager:
    """Handles `Stage` effects."""

    def __init__(
        self,
        directories: Directories,
        trees: TreePool,
        cache: BlobCache,
        blobs: RegionBlobs,
        steps: Sequence[StagingStep] = (),
    ) -> None:
        self._steps = steps
        self._directories = directories
        self._trees = trees
        self._cache = cache
        self._blobs = blobs

    async def stage(self, request: Stage, post: EventSink) -> Staged | StagingFailed:
        """Stage a run and return the event that reports the result. `post` gets its progress."""
        try:
            with ProgressReporter(
                lambda text: post(StagingProgress(key=request.key, message=text))
            ) as progress:
                return await self._stage(request, progress, post)
        except IntertieError as exc:
            return StagingFailed(key=request.key, message=str(exc))
        except OSError as exc:
            return StagingFailed(key=request.key, message=f"the node's disk: {exc.strerror}")

    async def _stage(
        self, request: Stage, progress: Callable[[str], None], post: EventSink
    ) -> Staged | StagingFailed:
        directories = self._trees.create(request.key, request.slot)
        uid = self._directories.uid(request.slot)
        start = request.command
        await self._fill(Path(directories.work), start.execution.files, uid)
        context = StagingContext(
            command=start,
            directories=directories,
            uid=uid,
            progress=progress,
            pin_image=lambda digest: post(ImageResolved(key=request.key, digest=digest)),
        )
        prepared = Prepared()
        try:
            for step in self._steps:
                prepared = await step.prepare(context, prepared)
        except IntertieError as exc:
            evidence = "staging_user" if isinstance(exc, CallerError) else "staging_transient"
            return StagingFailed(key=request.key, message=str(exc), evidence=evidence)
        if prepared != Prepared():
            await asyncio.to_thread(prepared.write, directories)
        if start.checkpoint is None:
            return Staged(key=request.key, resumed_step=0)
        restored = await self._restore(start, start.checkpoint, Path(directories.checkpoint), uid)
        await asyncio.to_thread(restored.write, directories)
        return Staged(key=request.key, resumed_step=restored.step)

    async def _restore(
        self, command: StartRun, ref: CheckpointRef, root: Path, uid: int | None
    ) -> Restored:
        """Restore the newest snapshot that is fully available.

        If there is none, the task starts from scratch, so that it can survive the loss of its
        region. A task with `resume_from` fails instead.
        """
        warnings: list[str] = []
        for snapshot in ref.snapshots:
            try:
                restored = await self._restore_snapshot(command, snapshot, root, uid)
            except IntertieError as exc:
                if exc.reason not in _DAMAGED:
                    raise
                _log.warning("snapshot not restored", task=command.task, why=exc.message)
                warnings.append(f"snapshot {snapshot.step} could not be restored: {exc.message}")
            else:
                return changed(restored, warnings=tuple(warnings))
        if ref.is_inherited:
            raise error(Reason.NOT_FOUND, f"resume_from: {warnings[0]}")
        return Restored(warnings=(*warnings, "the run started with an empty directory"))

    async def _restore_snapshot(
        self, command: StartRun, snapshot: Snapshot, root: Path, uid: int | None
    ) -> Restored:
        ranks = [decode_manifest(await self._blobs.get(m, MAX_BYTES)) for m in snapshot.manifests]
        # A smaller gang divides the removed ranks among the rest, so every file keeps an owner.
        own = merge_trees(rank.files for rank in ranks[command.rank :: command.nodes])
        files = merge_trees([own, *(rank.files for rank in ranks)])
        await self._fill(root, files, uid)
        return Restored(
            step=snapshot.step,
            own=tuple(own),
            borrowed=tuple(set(files) - set(own)),
            provisional=any(rank.provisional for rank in ranks),
        )

    async def _fill(self, root: Path, entries: Sequence[FileRef], uid: int | None) -> None:
        writer = TreeWriter(root, entries, uid)
        with self._cache.pin(ref.sha256 for ref in writer.files):
            for ref in writer.files:
                fetch = partial(self._blobs.download, ref.sha256, ref.size)
                await self._cache.get(ref.sha256, ref.size, fetch)
            await asyncio.to_thread(self._write, writer)

    def _write(self, writer: TreeWriter) -> None:
        for ref in writer.files:
            writer.copy(ref, self._cache.path(ref.sha256))
        writer.finish()
