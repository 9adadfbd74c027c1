"""Download a run's files, and the checkpoint to resume from, into its directories.

All content is verified by digest, and paths are validated again on the node. Downloads wait while
the region is unreachable, because the run has already been accepted.
"""

import asyncio
import errno
import shutil
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from functools import partial

from edge_agent.data.checkpoints import SnapshotStager
from edge_agent.data.transfers import Transfers
from edge_agent.domain.events import (
    EventSink,
    ImageResolved,
    Stage,
    Staged,
    StagingAdvanced,
    StagingFailed,
)
from edge_agent.run_files.blobs import RegionBlobs
from edge_agent.run_files.chunk_cache import ChunkCache, ChunkOwner
from edge_agent.run_files.directories import Directories
from edge_agent.run_files.directory_cache import DirectoryCache
from edge_agent.run_files.files import FileStager
from edge_agent.run_files.image_users import share_checkpoint
from edge_agent.run_files.progress import (
    ProgressReporter,
    ProgressSink,
    TransferWatch,
    current_watch,
)
from edge_agent.run_files.results import FindWork, mark_staged
from edge_agent.run_files.secrets import RunSecrets
from edge_agent.run_files.snapshot_tree import moved, prefix_of, without_outputs
from edge_agent.run_files.steps import DriverMismatchError, Prepared, StagingContext
from edge_agent.run_files.trees import RunTrees
from edge_agent.staging.home_restore import restore_home
from edge_agent.staging.overlap import Overlap, StagingSteps
from edge_agent.staging.snapshot_restore import Restored, SnapshotWriter
from edge_agent.staging.time_limit import with_time_limit
from edge_agent.staging.uploads import write_uploads
from edge_agent.supervisor.machine.quota import scan
from edge_agent.supervisor.masking import mask_text
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import CallerError, IntertieError, Reason, error
from intertie.model.agent_session import StartRun
from intertie.model.evidence import Evidence
from intertie.model.manifest import (
    MAX_SNAPSHOT_FILES,
    OUTPUTS_PREFIX,
    WORK_PREFIX,
    Manifest,
    merge_trees,
    tree_size,
)
from intertie.model.outputs import OutputPatterns
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.spec import FileRef
from intertie.model.task import CheckpointRef, Snapshot
from intertie.model.units import format_size

_DAMAGED = frozenset({Reason.NOT_FOUND, Reason.DIGEST_MISMATCH, Reason.INVALID_FIELD})
_BAD_FILES = frozenset({Reason.INVALID_FIELD, Reason.TOO_LARGE})
_BAD_PATHS = frozenset({errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.EMLINK})
"""The content of a task's bundles can cause these errors, so they never count against the node."""
_MAX_MATCH_STEPS = 20_000_000

_log = logger(__name__)


class Stager:
    """Handles `Stage` effects. For `limit_ms` and `is_attached`, see `with_time_limit`."""

    def __init__(
        self,
        directories: Directories,
        trees: RunTrees,
        cache: ChunkCache,
        directory_cache: DirectoryCache,
        blobs: RegionBlobs,
        secrets: RunSecrets,
        transfers: Transfers,
        steps: StagingSteps,
        limit_ms: int,
        is_attached: Callable[[], bool],
        find_work: FindWork,
        find_outage: Callable[[set[str], IntertieError], Awaitable[str]],
    ) -> None:
        self._find_outage = find_outage
        self._find_work = find_work
        self._limit_ms = limit_ms
        self._is_attached = is_attached
        self._steps = steps
        self._secrets = secrets
        self._transfers = transfers
        self._directories = directories
        self._trees = trees
        self._cache = cache
        self._blobs = blobs
        self._write_files = partial(write_uploads, cache, directory_cache, blobs)

    async def stage(self, request: Stage, post: EventSink) -> Staged | StagingFailed:
        """Stage a run and return the event that reports the result. `post` gets its progress."""
        reporter = ProgressReporter(
            lambda latest: post(StagingAdvanced(key=request.key, progress=latest))
        )
        try:
            with reporter as progress:
                waiting = StagingProgress(ProgressStep.WAITING_FOR_REGION)
                watch = TransferWatch(lambda why: progress(changed(waiting, detail=why)), progress)
                current_watch.set(watch)
                return await with_time_limit(
                    self._stage(request, progress, post),
                    self._limit_ms,
                    # The size of the region's blobs is bounded, so time spent on them is free.
                    lambda: not watch.take_progress() and self._is_attached(),
                    reporter.latest,
                )
        except IntertieError as exc:
            evidence = Evidence.STAGING_USER if exc.reason in _BAD_FILES else Evidence.STAGING
            return StagingFailed(key=request.key, message=str(exc), evidence=evidence)
        except OSError as exc:
            if exc.errno in _BAD_PATHS:
                message = f"a path of the task's files or inputs is unusable: {exc.strerror}"
                return StagingFailed(
                    key=request.key, message=message, evidence=Evidence.STAGING_USER
                )
            is_full = exc.errno in (errno.ENOSPC, errno.EDQUOT)
            evidence = Evidence.STAGING_SPACE if is_full else Evidence.STAGING
            message = f"error on the node: {exc.strerror}"
            return StagingFailed(key=request.key, message=message, evidence=evidence)

    async def fill_caches(self, run: StagingContext) -> None:
        """Cache the files, image, inputs and environment of a preparation. See `StagingStep`."""
        await self._write_files(run)
        await Overlap(replace(run, secrets=await self._secrets.get(run.command))).run(self._steps)

    async def prefetch_snapshot(self, run: StagingContext) -> None:
        """Cache the snapshot that a run would restore. Raises IntertieError or OSError."""
        start = run.command
        snapshots = start.checkpoint.restorable(start.nodes) if start.checkpoint else ()
        snapshot = next(iter(snapshots), None)
        if snapshot is None:
            return
        async with aclosing(self._snapshot_stager(run)) as files:
            ranks = await files.manifests(_manifests_to_restore(snapshot, start))
            await files.prefetch(await asyncio.to_thread(_blobs_to_restore, snapshot, ranks, start))

    def _snapshot_stager(self, run: StagingContext) -> SnapshotStager:
        scratch = self._directories.trees
        return SnapshotStager(self._cache, self._blobs, self._transfers, run, scratch)

    async def _stage(
        self, request: Stage, progress: ProgressSink, post: EventSink
    ) -> Staged | StagingFailed:
        directories = self._trees.create(request.key, request.slot)
        uid = self._directories.uid(request.slot)
        start = request.command
        secrets: dict[str, str] = {}
        context = StagingContext(
            command=start,
            directories=directories,
            uid=uid,
            progress=progress,
            secrets=secrets,
            pin_image=lambda digest: post(ImageResolved(key=request.key, digest=digest)),
        )
        await self._write_files(context)
        # A restore must come last, because it can replace files of the work directory.
        prefetch = partial(self.prefetch_snapshot, replace(context, progress=lambda _: None))
        overlap = Overlap(context)
        try:
            secrets.update(await self._secrets.get(start, progress))
            prepared = await overlap.run(self._steps, prefetch)
            prepared = await self._steps.last.prepare(context, prepared)
            prepared = await self._steps.client.prepare(context, prepared)
        except DriverMismatchError as exc:
            message = mask_text(str(exc), secrets.values())
            return StagingFailed(
                key=request.key, message=message, evidence=Evidence.DRIVER, runtime=exc.runtime
            )
        except IntertieError as exc:
            message = mask_text(str(exc), secrets.values())
            failed = StagingFailed(key=request.key, message=message, evidence=_step_evidence(exc))
            if failed.evidence not in (Evidence.INPUT, Evidence.VOLUME) and (
                why := await self._find_outage(overlap.failed_sources(), exc)
            ):
                failed = changed(failed, evidence=Evidence.SITE_NETWORK, build_ms=overlap.build_ms)
                return changed(failed, message=f"{why}. {message}")
            return failed
        if prepared != Prepared():
            await asyncio.to_thread(prepared.write, directories)
        await asyncio.to_thread(mark_staged, directories)
        if start.checkpoint is None:
            return Staged(key=request.key, resumed_step=0)
        try:
            restored = await self._restore(context, start.checkpoint)
        except OSError as exc:
            if exc.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            return _out_of_space(request, "checkpoint: the node's disk filled up.")
        except IntertieError as exc:
            if exc.reason is Reason.TOO_LARGE:
                raise
            if exc.reason is Reason.CACHE_FULL:
                return _out_of_space(request, exc.message)
            # The federation decides whether the task waits for it or starts without it.
            why = mask_text(exc.message, secrets.values())
            message = f"the checkpoint could not be restored; {why}"
            return StagingFailed(key=request.key, message=message, evidence=Evidence.CHECKPOINT)
        await asyncio.to_thread(restored.write, directories)
        return Staged(key=request.key, resumed_step=restored.step)

    async def _restore(self, run: StagingContext, ref: CheckpointRef) -> Restored:
        """Restore the newest snapshot that is complete. Raise NOT_FOUND if there is none."""
        warnings: list[str] = []
        for snapshot in ref.restorable(run.command.nodes):
            try:
                restored = await self._restore_snapshot(run, snapshot)
            except IntertieError as exc:
                if exc.reason not in _DAMAGED:
                    raise
                _log.warning("snapshot not restored", task=run.command.task, why=exc.message)
                warnings.append(f"snapshot {snapshot.step} could not be restored: {exc.message}")
                if run.command.has_other_copy:
                    break  # The federation tries that copy before any work is given up.
            else:
                return changed(restored, warnings=(*warnings, *restored.warnings))
        raise error(Reason.NOT_FOUND, " ".join(warnings))

    async def _restore_snapshot(self, run: StagingContext, snapshot: Snapshot) -> Restored:
        start = run.command
        async with aclosing(self._snapshot_stager(run)) as files:
            ranks = await files.manifests(_manifests_to_restore(snapshot, start))
            digests = {digest for rank in ranks for digest in rank.blobs}
            self._cache.discard({ChunkOwner(start.task, is_snapshot=True)}, keep=digests)
            if start.workspace is None:
                return await self._write_snapshot(run, snapshot, ranks, files)
            await restore_home(run, ranks, files)
        home_bytes = await asyncio.to_thread(lambda: max(scan((run.directories.checkpoint,))))
        return Restored(step=snapshot.step, home_bytes=home_bytes)

    async def _write_snapshot(
        self, run: StagingContext, snapshot: Snapshot, ranks: Sequence[Manifest], stager: FileStager
    ) -> Restored:
        trees = [await stager.add(rank, MAX_SNAPSHOT_FILES) for rank in ranks]
        own_trees = trees[: len(_own_manifests(snapshot, run.command))]
        own = await asyncio.to_thread(_merge_own, own_trees, run.command)
        files = own
        if len(trees) > 1 or not own:
            shared = await asyncio.to_thread(_shared_files, trees, run.command)
            files = await asyncio.to_thread(merge_trees, [own, *shared])
        restored = Restored(
            step=snapshot.step,
            own=tuple(own),
            borrowed=tuple(set(files) - set(own)),
        )
        await self._cache.trim(free_bytes=await asyncio.to_thread(tree_size, files))
        max_bytes = await asyncio.to_thread(_space_for, run, restored, len(trees))
        work = await asyncio.to_thread(self._find_work, run.command, run.directories, run.uid)
        writer = SnapshotWriter(work, stager, max_bytes)
        if run.command.checkpoint is not None and run.command.checkpoint.is_inherited:
            warnings = await asyncio.to_thread(writer.replaced_uploads, files)
            restored = changed(restored, warnings=warnings)
        await writer.write(files)
        image = (await asyncio.to_thread(Prepared.read, run.directories)).image
        if run.uid is not None and image is not None and image.has_owners:
            await asyncio.to_thread(share_checkpoint, run.directories, run.uid)
        await asyncio.to_thread(writer.restore_order, ranks[0].order)
        return restored


def _step_evidence(exc: IntertieError) -> Evidence:
    if Evidence.INPUT in exc.metadata:
        return Evidence.INPUT
    if Evidence.VOLUME in exc.metadata:
        return Evidence.VOLUME
    return Evidence.STAGING_USER if isinstance(exc, CallerError) else Evidence.STAGING_TRANSIENT


def _out_of_space(request: Stage, why: str) -> StagingFailed:
    """The snapshot is intact, so the task must neither give it up nor use an older one."""
    message = f"{why} The snapshot was not restored, and is kept"
    return StagingFailed(key=request.key, message=message, evidence=Evidence.STAGING_SPACE)


def _own_manifests(snapshot: Snapshot, start: StartRun) -> Sequence[str]:
    """A smaller gang divides the removed ranks among the rest, so every file keeps an owner."""
    return snapshot.manifests[start.rank :: start.nodes]


def _manifests_to_restore(snapshot: Snapshot, start: StartRun) -> list[str]:
    """Return the rank's own manifests, followed by those whose files it borrows."""
    own = _own_manifests(snapshot, start)
    others = snapshot.manifests[:1] if start.restores_own else snapshot.manifests
    return [*own, *(digest for digest in dict.fromkeys(others) if digest not in own)]


def _blobs_to_restore(
    snapshot: Snapshot, ranks: Sequence[Manifest], start: StartRun
) -> dict[str, int]:
    """Return the sizes of the blobs that a rank needs, by digest. Blocks."""
    own = len(_own_manifests(snapshot, start))
    trees = [list(rank.files) for rank in ranks]
    trees[own:] = _shared_files(trees[own:], start)
    sizes: dict[str, int] = {}
    for rank, files in zip(ranks, trees, strict=True):
        sizes |= changed(rank, files=tuple(files)).blobs
    return sizes


def _merge_own(trees: list[list[FileRef]], start: StartRun) -> list[FileRef]:
    """Where the outputs of a removed rank conflict, they move to `rank-N/`, as in a download."""
    merged = merge_trees(trees)
    kept = {(entry.path, entry.sha256) for entry in merged}
    renamed = []
    for number, tree in enumerate(trees[1:], 1):
        saves = set(without_outputs(tree, start))
        for entry in tree:
            if entry.is_file and entry not in saves and (entry.path, entry.sha256) not in kept:
                prefix = prefix_of(entry.path)
                rank = start.rank + number * start.nodes
                renamed.append(moved(entry, prefix, f"{OUTPUTS_PREFIX}rank-{rank}/"))
    return merge_trees([merged, renamed]) if renamed else merged


def _shared_files(trees: list[list[FileRef]], start: StartRun) -> list[list[FileRef]]:
    """Return the files of each rank that other ranks may need. Blocks.

    Names do not tell: `torch.distributed.checkpoint` puts shared tensors into any rank's file.
    """
    trees = [without_outputs(tree, start) for tree in trees]
    if not start.checkpoint_shards:
        return trees
    shards = OutputPatterns(start.checkpoint_shards, _MAX_MATCH_STEPS)
    try:
        return [
            [f for f in tree if not shards.selects(f.path.removeprefix(WORK_PREFIX))]
            for tree in trees
        ]
    except IntertieError:  # Matching takes too long, and restoring more files is always correct.
        _log.warning("checkpoint.shards has too many globs for this snapshot", task=start.task)
        return trees


def _space_for(run: StagingContext, restored: Restored, ranks: int) -> int:
    """Return the most bytes that a restore may write. Blocks.

    Raises:
        IntertieError: CACHE_FULL if the node cannot hold the files. Filling its disk would also
            harm its other runs.
    """
    borrowed = min(restored.borrowed_bytes, run.command.disk * ranks)
    needed = borrowed + min(tree_size(restored.own), run.command.disk)
    if (free := shutil.disk_usage(run.directories.root).free) < needed:
        message = (
            f"checkpoint: the node's disk has {format_size(free)} free, and the files need "
            f"{format_size(needed)}."
        )
        if borrowed and not run.command.restores_own:
            message += f" They are those of {ranks} ranks; `checkpoint.restore: own` needs less."
        raise error(Reason.CACHE_FULL, message)
    return run.command.disk + borrowed
