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
from pathlib import Path
from weakref import WeakValueDictionary

from edge_agent.domain.events import (
    EventSink,
    ImageResolved,
    RunKey,
    Stage,
    Staged,
    StagingAdvanced,
    StagingFailed,
)
from edge_agent.node_disk.chunk_cache import ChunkCache, ChunkOwner
from edge_agent.node_disk.directories import PRIVATE, Directories, RunDirectories
from edge_agent.node_disk.directory_cache import DirectoryCache
from edge_agent.node_disk.host_accounts import HostAccount
from edge_agent.node_disk.image_users import shared_mode
from edge_agent.node_disk.progress import (
    ProgressReporter,
    ProgressSink,
    TransferWatch,
    current_watch,
)
from edge_agent.node_disk.steps import DriverMismatchError, Prepared, StagingContext
from edge_agent.node_disk.trees import RunTrees, remove_tree
from edge_agent.run_files.checkpoints.bucket import SnapshotStager
from edge_agent.run_files.checkpoints.capture import in_thread_to_end
from edge_agent.run_files.checkpoints.disk_rules import record_upload, restores_after_setup
from edge_agent.run_files.checkpoints.disk_swap import DiskSwap
from edge_agent.run_files.checkpoints.home_restore import restore_home
from edge_agent.run_files.checkpoints.pinned_disks import PinnedDisks
from edge_agent.run_files.checkpoints.restore import (
    Restored,
    RestorePlan,
    collects_shared,
    own_manifests,
    plan_restore,
    store,
    upload_of,
)
from edge_agent.run_files.checkpoints.restore_observers import RestoreObservers
from edge_agent.run_files.contents.installed import installed_software
from edge_agent.run_files.contents.results import FindWork, mark_staged, mark_time
from edge_agent.run_files.inputs.overlap import Overlap, StagingSteps
from edge_agent.run_files.inputs.time_limit import with_time_limit
from edge_agent.run_files.inputs.uploads import write_uploads
from edge_agent.run_files.transfer.blobs import RegionBlobs
from edge_agent.run_files.transfer.secrets import RunSecrets
from edge_agent.run_files.transfer.transfers import Transfers
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES
from edge_agent.supervisor.machine.quota import scan
from edge_agent.supervisor.masking import mask_text
from intertie.base import lookup
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import CallerError, IntertieError, Reason, error
from intertie.model.checkpoint_rates import measured_rate
from intertie.model.manifest import (
    MAX_SNAPSHOT_FILES,
    Manifest,
    tree_size,
)
from intertie.model.names import TaskName
from intertie.model.run_conditions import CHECKPOINT_FIELD, ProgressStep, StagingProgress
from intertie.model.sharing import merged_gang_error
from intertie.model.spec import FileRef
from intertie.model.task import CheckpointRef, Snapshot
from intertie.model.units import format_size
from intertie.tree.reader import RefusedError
from serverlib.model.agent_session import StartRun
from serverlib.model.evidence import Evidence
from serverlib.rules.failure.remedies import more_disk_remedy

_DAMAGED = frozenset({Reason.NOT_FOUND, Reason.DIGEST_MISMATCH, Reason.INVALID_FIELD})
_BAD_FILES = frozenset({Reason.INVALID_FIELD, Reason.SPEC_CONTRADICTION, Reason.TOO_LARGE})
_BAD_PATHS = frozenset({errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.EMLINK})
"""The content of a task's bundles can cause these errors, so they never count against the node."""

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
        pinned: PinnedDisks,
        observers: RestoreObservers,
        find_account: Callable[[StartRun], Awaitable[HostAccount | None]],
    ) -> None:
        self._find_account = find_account
        self._pinned = pinned
        self._observers = observers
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
        self._timed_out: WeakValueDictionary[RunKey, asyncio.Event] = WeakValueDictionary()

    def mark_timed_out(self, key: RunKey) -> None:
        """Set `StagingContext.timed_out`, if the run is being staged."""
        if event := self._timed_out.get(key):
            event.set()

    async def stage(self, request: Stage, post: EventSink) -> Staged | StagingFailed:
        """Stage a run and return the event that reports the result. `post` gets its progress."""
        reporter = ProgressReporter(
            lambda latest: post(StagingAdvanced(key=request.key, progress=latest))
        )
        try:
            with reporter as progress:
                waiting = StagingProgress(ProgressStep.WAITING_FOR_REGION)
                watch: TransferWatch = TransferWatch(
                    lambda why: watch.progress(changed(waiting, detail=why)), progress
                )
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
        run = replace(run, upload=await self._write_files(run))
        await Overlap(replace(run, secrets=await self._secrets.get(run.command))).run(self._steps)

    async def prefetch_snapshot(self, run: StagingContext) -> None:
        """Cache the snapshot that a run would restore. Raises IntertieError or OSError."""
        start = run.command
        snapshots = start.checkpoint.restorable(start.nodes) if start.checkpoint else ()
        snapshot = next(iter(snapshots), None)
        if snapshot is None or start.pinned_token is not None:
            return
        async with aclosing(self._snapshot_stager(run)) as files:
            ranks = await _fetch_manifests(files, snapshot, start)
            await files.prefetch(await asyncio.to_thread(_blobs_to_restore, snapshot, ranks, start))

    def _snapshot_stager(self, run: StagingContext) -> SnapshotStager:
        scratch = self._directories.trees
        return SnapshotStager(self._cache, self._blobs, self._transfers, run, scratch, self._pinned)

    async def _stage(
        self, request: Stage, progress: ProgressSink, post: EventSink
    ) -> Staged | StagingFailed:
        if request.command.is_merged_gang:
            message = str(merged_gang_error(TaskName.parse(request.command.task).id))
            return StagingFailed(key=request.key, message=message, evidence=Evidence.STAGING_USER)
        try:
            account = await self._find_account(request.command)
        except CallerError as exc:
            return StagingFailed(key=request.key, message=str(exc), evidence=Evidence.STAGING_USER)
        directories = self._trees.create(request.key, request.slot, request.command, account)
        return await self._fill(request, directories, progress, post)

    async def _fill(
        self, request: Stage, directories: RunDirectories, progress: ProgressSink, post: EventSink
    ) -> Staged | StagingFailed:
        uid = self._directories.uid(request.slot, request.command)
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
        self._timed_out[request.key] = context.timed_out
        if start.checkpoint is not None:
            await asyncio.to_thread(_undo_restore, directories)
        files = await self._write_files(context)
        prefetch = partial(self.prefetch_snapshot, replace(context, progress=lambda _: None))
        overlap = Overlap(replace(context, upload=files))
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
        upload = await asyncio.to_thread(self._record_upload, context, files)
        await asyncio.to_thread(mark_staged, directories)
        software = await asyncio.to_thread(installed_software, start, directories, secrets.values())
        staged = Staged(
            key=request.key,
            resumed_step=0,
            software=software,
            fetch_rates=context.fetch_rates,
            pins=context.pins,
        )
        if start.checkpoint is None:
            return staged
        try:
            restored = await self._restore(context, start.checkpoint, upload)
        except OSError as exc:
            if exc.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            return _out_of_space(request, "checkpoint: the node's disk filled up.")
        except IntertieError as exc:
            if exc.reason in _BAD_FILES:
                raise
            if exc.reason is Reason.CACHE_FULL:
                return _out_of_space(request, exc.message)
            # The federation decides whether the task waits for it or starts without it.
            why = mask_text(exc.message, secrets.values())
            message = f"the checkpoint could not be restored; {why}"
            return StagingFailed(key=request.key, message=message, evidence=Evidence.CHECKPOINT)
        await in_thread_to_end(self._finish_restore, context, restored)
        return changed(staged, resumed_step=restored.step, restore_bytes_per_s=restored.bytes_per_s)

    def _record_upload(self, run: StagingContext, files: Sequence[FileRef]) -> list[FileRef]:
        """Return what the user has put on the disk, and remember it for snapshots. Blocks."""
        work = self._find_work(run.command, run.directories, run.uid)
        if upload := upload_of(run.command, work, files):
            record_upload(run.directories, upload)
        return upload

    def _finish_restore(self, run: StagingContext, restored: Restored) -> None:
        """Put a downloaded snapshot in place, unless it must wait for the setup. Blocks."""
        restored.write(run.directories)
        if not lookup.exists(Path(run.directories.restore_plan)):  # A home is written in place.
            mark_time(run.directories.started)
        elif not restores_after_setup(run.command):
            work = self._find_work(run.command, run.directories, run.uid)
            try:
                DiskSwap(run.command, work).apply()
            except RefusedError as exc:
                raise error(Reason.TOO_LARGE, f"checkpoint: {exc}.") from None
            self._observers.start(run.command, work)

    async def _restore(
        self, run: StagingContext, ref: CheckpointRef, upload: Sequence[FileRef]
    ) -> Restored:
        """Download the newest snapshot that is complete. Raise NOT_FOUND if there is none."""
        if watch := current_watch.get():  # The region bills a restore differently.
            watch.progress = lambda latest: run.progress(changed(latest, field=CHECKPOINT_FIELD))
        warnings: list[str] = []
        for snapshot in ref.restorable(run.command.nodes):
            try:
                restored = await self._restore_snapshot(run, snapshot, upload)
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

    async def _restore_snapshot(
        self, run: StagingContext, snapshot: Snapshot, upload: Sequence[FileRef]
    ) -> Restored:
        start = run.command
        async with aclosing(self._snapshot_stager(run)) as files:
            ranks = await _fetch_manifests(files, snapshot, start)
            digests = {digest for rank in ranks for digest in rank.blobs}
            self._cache.discard({ChunkOwner(start.task, is_snapshot=True)}, keep=digests)
            if start.workspace is None:
                now_s = asyncio.get_running_loop().time
                started_s = now_s()
                restored = await self._download(run, snapshot, ranks, files, upload)
                rate = measured_rate(files.fetched_bytes, files.written_bytes, now_s() - started_s)
                return changed(restored, bytes_per_s=rate)
            await restore_home(run, ranks, files)
        home_bytes = await asyncio.to_thread(lambda: max(scan((run.directories.checkpoint,))))
        return Restored(step=snapshot.step, home_bytes=home_bytes)

    async def _download(
        self,
        run: StagingContext,
        snapshot: Snapshot,
        ranks: Sequence[Manifest],
        stager: SnapshotStager,
        upload: Sequence[FileRef],
    ) -> Restored:
        """Write a snapshot to the run's private `incoming` directory, and store its plan."""
        start = run.command
        ranks = [changed(r, files=tuple(await stager.add(r, MAX_SNAPSHOT_FILES))) for r in ranks]
        work = await asyncio.to_thread(self._find_work, start, run.directories, run.uid)
        plan, restored = await asyncio.to_thread(plan_restore, start, work, upload, ranks, snapshot)
        if any(rank.disk.has_other_users for rank in ranks):
            plan = await asyncio.to_thread(_for_all_users, plan, run.directories)
        # Only the snapshot's own size leaves holes out.
        size = min(snapshot.size, await asyncio.to_thread(tree_size, plan.files))
        incoming = Path(run.directories.incoming)
        await asyncio.to_thread(remove_tree, str(incoming))  # Another snapshot was damaged.
        await asyncio.to_thread(incoming.mkdir, PRIVATE)
        cached = self._cache.used_bytes
        max_bytes = await asyncio.to_thread(_space_for, run, size, cached)
        await self._cache.trim(free_bytes=min(size, max_bytes))
        # Directories get their modes later, because files cannot leave a read-only one.
        entries = [changed(f, mtime_ns=0) if f.directory else f for f in plan.files]
        try:
            await stager.write(incoming, entries, run.uid, max_bytes)
        except IntertieError as exc:
            if exc.reason is not Reason.TOO_LARGE:
                raise
            remedy = more_disk_remedy(
                start.task, max(start.disk, size + len(entries) * ENTRY_BYTES)
            )
            raise error(exc.reason, f"{exc.message} The snapshot is kept.", remedy=remedy) from None
        await stager.confirm()
        await asyncio.to_thread(store, run.directories.restore_plan, plan)
        return changed(restored, step=snapshot.step)


def _undo_restore(directories: RunDirectories) -> None:
    """A restarted agent stages the run again, and needs a fresh disk for that. Blocks."""
    if lookup.exists(Path(directories.restore_plan)):
        disk = (directories.work, directories.out, directories.checkpoint)
        entries = [str(path) for directory in disk for path in Path(directory).iterdir()]
        for path in (directories.started, directories.sandbox, *entries):
            remove_tree(path)


def _for_all_users(plan: RestorePlan, directories: RunDirectories) -> RestorePlan:
    """Give an image's users the owner's access, because a snapshot records no owners. Blocks."""
    image = Prepared.read(directories).image
    if image is None or image.user.partition(":")[0] not in ("", "0", "root"):
        return plan  # Only root can change its user.
    return changed(plan, files=tuple(changed(f, mode=shared_mode(f.mode)) for f in plan.files))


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


async def _fetch_manifests(
    files: SnapshotStager, snapshot: Snapshot, start: StartRun
) -> list[Manifest]:
    """Return the rank's own manifests, followed by those from which it gets any files."""
    first = own_manifests(snapshot, start) or snapshot.manifests[:1]
    ranks = list(await files.manifests(first))
    if not collects_shared(start, ranks[0]):
        return ranks
    missing = [digest for digest in dict.fromkeys(snapshot.manifests) if digest not in first]
    return [*ranks, *await files.manifests(missing)] if missing else ranks


def _blobs_to_restore(
    snapshot: Snapshot, ranks: Sequence[Manifest], start: StartRun
) -> dict[str, int]:
    """Return the sizes of the blobs that a rank needs, by digest. Blocks."""
    own = len(own_manifests(snapshot, start))
    sizes: dict[str, int] = {}
    for number, rank in enumerate(ranks):
        if number < own or collects_shared(start, rank):
            sizes |= rank.blobs
    return sizes


def _space_for(run: StagingContext, size: int, evictable_bytes: int) -> int:
    """Return the most bytes that a restore of about `size` bytes may write. Blocks.

    Raises:
        IntertieError: CACHE_FULL if the node cannot hold the files. Filling its disk would also
            harm its other runs.
    """
    needed = min(size, run.command.disk)
    if (free := shutil.disk_usage(run.directories.root).free + evictable_bytes) < needed:
        message = (
            f"checkpoint: the node's disk has {format_size(free)} free, and the files need "
            f"{format_size(needed)}."
        )
        raise error(Reason.CACHE_FULL, message)
    return run.command.disk
