"""Watch the disk of each run, and store snapshots of it (docs/reference/checkpoints.md)."""

import asyncio
import json
import math
import os
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, ExitStack, suppress
from dataclasses import asdict, dataclass
from functools import partial
from itertools import count
from pathlib import Path

import msgspec

from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.domain.events import (
    ConditionChanged,
    EventSink,
    RunKey,
    SavedCheckpoint,
    SnapshotAnnounced,
    SnapshotBehind,
    SnapshotBlocked,
    SnapshotTaken,
    SnapshotWanted,
    TakeSnapshot,
)
from edge_agent.domain.old_saves import old_saves_bytes
from edge_agent.domain.snapshot import (
    RunEnding,
    SnapshotPolicy,
    SnapshotStep,
    quoted,
)
from edge_agent.domain.snapshot_paths import prefix_of
from edge_agent.domain.torn import SaveVerdict, TornSnapshots
from edge_agent.node_disk.chunk_cache import ChunkCache
from edge_agent.node_disk.directories import Directories
from edge_agent.node_disk.image_users import run_tree
from edge_agent.node_disk.progress import report_blocked
from edge_agent.run_files.checkpoints.capture import DiskCapture, Freeze, in_thread_to_end
from edge_agent.run_files.checkpoints.disk import TaskDisk, TooManyFilesError
from edge_agent.run_files.checkpoints.disk_rules import setup_stamps, started_ns
from edge_agent.run_files.checkpoints.disk_scan import MAX_FOLLOWED, DiskScan, DiskScanner
from edge_agent.run_files.checkpoints.pinned_disks import PinnedDisks
from edge_agent.run_files.checkpoints.pins import PinnedFiles, Spool
from edge_agent.run_files.checkpoints.restore import Restored, may_start_again
from edge_agent.run_files.checkpoints.restore_observers import RestoreObservers
from edge_agent.run_files.checkpoints.restore_use import UNUSED_REMEDY, RestoreObserver
from edge_agent.run_files.checkpoints.restored_reads import may_be_read
from edge_agent.run_files.checkpoints.upload import SnapshotUploader
from edge_agent.run_files.contents.results import FindWork
from edge_agent.run_files.contents.shared import (
    has_shared_save,
    own_saves_checksum,
    shared_entries,
    sharing_status,
)
from edge_agent.run_files.contents.snapshot_tree import (
    SnapshotReader,
)
from edge_agent.run_files.transfer.blobs import RegionBlobs
from edge_agent.run_files.transfer.transfers import Transfers
from edge_agent.supervisor.machine.process import NOTICE_FILE
from edge_agent.supervisor.machine.project_quota import ProjectQuota
from intertie.base import lookup
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.manifest import OUTPUTS_PREFIX, DiskNotes
from intertie.model.outputs import MAX_MATCH_STEPS, OutputPatterns
from intertie.model.run_conditions import ConditionKind
from intertie.model.spec import FileRef
from intertie.model.task import KeepSnapshots
from intertie.model.texts import abbreviated
from intertie.model.units import format_millis
from intertie.tree.packer import PackedTree
from intertie.tree.reader import RefusedError

POLL_S = 0.2
_REST_FACTOR = 10
"""The pause after work on a task's files is at least this multiple of its CPU time."""
_IDLE_REST_FACTOR = 50
_THAWED_FACTOR = 110
"""A task runs for this multiple of a freeze before the next one, which keeps pauses under 1%."""
_MIN_CORES = 0.1
_MIN_READY_S = 3
_MAX_BACKOFF_S = 300
_REPORT_AFTER = 3
"""An attempt can fail once or twice before the agent knows which files the program overwrites."""
_MIN_REPORTED_MS = 30_000
_EARLY_SNAPSHOTS = 3
_MAX_LEFT_OUT = 8
_CUT_OFF = "it could not reach the shared directory, so a save may lack its part"
_MAX_NOTES = 3
_SOON_MS = 300_000
_HOME_RETRIES_S = (0, 5, 15, 45, 120)
_ERRORS = (RefusedError, IntertieError, OSError)

AwaitRanks = Callable[[RunKey, SnapshotStep, bool], Awaitable[int]]
"""See `edge_agent.adapters.region.saves.await_ranks`."""
_FinalResult = tuple[SavedCheckpoint | None, list[str]]
UploadSpace = Callable[[], AbstractAsyncContextManager[None]]
"""Returns the context that says how uploads behave in a full region."""

_log = logger(__name__)


@dataclass(slots=True)
class _Deadline:
    """From when on any moment will do (UTC). The wait starts with the first change."""

    at_ms: float = math.inf
    has_passed: bool = False
    allows_torn: bool = False
    """Whether the longer wait for the end of a save has passed too."""


class CheckpointUploader:
    """The snapshotters of all runs of this node."""

    def __init__(
        self,
        directories: Directories,
        blobs: RegionBlobs,
        cache: ChunkCache,
        transfers: Transfers,
        clock: Clock,
        bulkhead: Bulkhead,
        find_work: FindWork,
        freeze: Freeze,
        await_ranks: AwaitRanks,
        post: EventSink,
        pinned: PinnedDisks,
        observers: RestoreObservers,
    ) -> None:
        self._pinned = pinned
        self._observers = observers
        self._bulkhead = bulkhead
        self._directories = directories
        self._transfers = transfers
        self._blobs = blobs
        self._cache = cache
        self._clock = clock
        self._find_work = find_work
        self._freeze = freeze
        self._await_ranks = await_ranks
        self._post = post
        self._runs: dict[RunKey, Snapshotter] = {}

    def for_run(self, request: TakeSnapshot) -> Snapshotter:
        """Return the snapshotter of a staged run. It is kept until `release`."""
        if request.key not in self._runs:
            directories = self._directories.for_run(request.key)
            work = self._find_work(
                request.command, directories, self._directories.uid(request.slot, request.command)
            )
            uploader = SnapshotUploader(request.command, self._blobs, self._transfers, self._cache)
            self._runs[request.key] = Snapshotter(
                request,
                TaskDisk(request.command, work),
                uploader,
                self._clock,
                self._bulkhead,
                self._freeze,
                self._await_ranks,
                self._post,
                self._pinned,
                self._observers,
            )
        return self._runs[request.key]

    def on_keep_snapshots(self, message: KeepSnapshots) -> None:
        """Let a run delete its task's other snapshots before it takes the next one."""
        if snapshotter := self._runs.get(RunKey(message.task, message.token)):
            snapshotter.kept = message

    def is_saving(self, key: RunKey) -> bool:
        """Return whether a run that has not been signalled was in a save at its last scan."""
        return key in self._runs and self._runs[key].is_saving()

    def release(self, key: RunKey) -> None:
        """Stop observing a run."""
        self._pinned.release(key)
        self._observers.release(key)
        if snapshotter := self._runs.pop(key, None):
            snapshotter.close()

    def close(self) -> None:
        """Stop observing all runs."""
        for key in list(self._runs):
            self.release(key)


class Snapshotter:
    """Watches one run's disk or home, and uploads snapshots of it.

    Attributes:
        policy: What the scans have shown of the program's saves.
        kept: The snapshots below `checkpoint.uri` that the federation still needs, if it has said.
        has_lost_disk: Whether `upload_final` has failed.
        cut_outputs: See `SavedCheckpoint`. They are also known if its upload has failed.
        unused_restore: After `upload_final`, why the program does not seem to have resumed, or "".
        added_gap: What `upload_final` has added to `Restored.gaps`, also if the disk is full.
    """

    def __init__(
        self,
        request: TakeSnapshot,
        disk: TaskDisk,
        uploader: SnapshotUploader,
        clock: Clock,
        bulkhead: Bulkhead,
        freeze: Freeze,
        await_ranks: AwaitRanks,
        post: EventSink,
        pinned: PinnedDisks,
        observers: RestoreObservers,
    ) -> None:
        self._pinned = pinned
        self._observers = observers
        self._key = request.key
        self._command = command = request.command
        self._disk = disk
        self._uploader = uploader
        self._clock = clock
        self._bulkhead = bulkhead
        self._freeze = freeze
        self._await_ranks = await_ranks
        self._post = post
        self._notice = Path(disk.directories.control, NOTICE_FILE)
        self.policy = SnapshotPolicy(
            settle_ms=command.checkpoint_settle_ms,
            interval_ms=command.checkpoint_interval_ms,
            rank=command.rank,
            now_ms=clock.now().utc_ms,
        )
        self._torn = TornSnapshots(self.policy, command.checkpoint_interval_ms, command.checkpoint)
        self.cut_outputs: tuple[str, ...] = ()
        self.unused_restore = ""
        self.added_gap = ""
        self.kept: KeepSnapshots | None = None
        self.has_lost_disk = False
        self._delete_error = ""
        self._scanner: DiskScanner | None = None
        self._capture: DiskCapture | None = None
        self._restore_use: RestoreObserver | None = None
        self._watching: asyncio.Task[None] | None = None
        self._scanning = asyncio.Lock()
        self._following = threading.Lock()
        """The thread of a cancelled scan can overlap the next one."""
        self._is_requested = False
        self._rest_s = 0.0
        self._not_before_ms = 0.0
        self._instant_ms = 0
        self._copies_all = False
        self._gang_saves = False
        self._created_ms = clock.now().utc_ms
        self._stored_ms = 0.0
        self._stored_digest: bytes | None = None
        self._stored_names: set[str] = set()

    def has_checkpoint(self) -> bool:
        """Return whether the task gets its disk back. Blocks."""
        return self._disk.has_checkpoint()

    def close(self) -> None:
        """Stop watching."""
        if self._watching is not None:
            self._watching.cancel()

    def is_saving(self) -> bool:
        """See `CheckpointUploader.is_saving`."""
        is_watched = self._watching is not None and not self._watching.done()
        is_saving = self.policy.is_saving or sharing_status(self._disk.directories).is_saving
        return is_watched and is_saving and not os.path.lexists(self._notice)

    # -- watching ----------------------------------------------------------------------------------

    def _open_scanner(self) -> DiskScanner | None:
        """Return None until the setup has ended and the last snapshot is in place. Blocks."""
        directories = self._disk.directories
        if (
            self._scanner is None
            and (since_ns := started_ns(self._command, directories)) is not None
        ):
            restored = Restored.read(directories)
            self._restore_use = self._observers.get(self._command, self._disk)
            self._scanner = DiskScanner(self._disk, since_ns, self._clock, set(restored.cut))
            self._capture = DiskCapture(
                self._key,
                self._scanner,
                self._clock,
                self._freeze,
                self._meet,
                self._command,
                directories,
            )
        return self._scanner

    def _poll(self) -> DiskScan | None:
        """Scan the disk, if it gets snapshots. Another rank may have a checkpoint. Blocks."""
        started_s = time.thread_time()
        try:
            is_saved = self._gang_saves or self._disk.has_checkpoint()
            scanner = self._open_scanner() if is_saved else None
            return None if scanner is None else self._follow(scanner.scan())
        finally:
            self._rest_s = time.thread_time() - started_s

    def _follow(self, scan: DiskScan) -> DiskScan:
        """A home is never torn, and waits for no quiet moment. Blocks."""
        if not self._disk.is_home:
            with self._following:
                self.policy.on_scan(scan.at_ms, scan.files, scan.finished)
                cut = {path for path in self.policy.cut if _is_cut_file(scan, path)}
            scan.notes = changed(scan.notes, cut=tuple(sorted(cut | scan.still_cut)))
        return scan

    def _check_restore_use(self, scan: DiskScan, *, has_ended: bool) -> str:
        """Return once why the restored files are unused, and keep that for the result. Blocks."""
        if self._restore_use is None or self._disk.is_home:
            return ""
        has_saved = has_ended or bool(self.policy.completed_ms)
        unused = self._restore_use.check(scan.files, has_saved=has_saved)
        if unused:
            self._note_unused_restore(unused)
        return unused

    def _note_unused_restore(self, reason: str) -> None:
        self.unused_restore = reason
        restored = changed(Restored.read(self._disk.directories), watched=(), unused=reason)
        with suppress(OSError):  # A full disk must not cost the last snapshot.
            restored.write(self._disk.directories)

    def _check_additions(self, scan: DiskScan) -> None:
        """Evaluate a run that has succeeded. Blocks.

        Unless the program has clearly started again, it may keep its progress elsewhere. It would
        then skip work on an empty disk, so its user must decide.
        """
        if self._restore_use is None or self._disk.is_home or self.unused_restore:
            return
        additions = self._restore_use.additions(scan.files)
        self._restore_use.close()
        if additions.is_repeated and may_start_again(self._command):
            self._note_unused_restore(f"{additions.reason}; {UNUSED_REMEDY}")
        elif additions.reason:
            restored = Restored.read(self._disk.directories)
            self.added_gap = additions.reason
            with suppress(OSError):
                gaps = (*restored.gaps, additions.reason)
                changed(restored, gaps=gaps, files=()).write(self._disk.directories)

    async def _watch(self) -> None:
        """Follow the program between snapshots, and store its first saves without waiting."""
        early_left = 0 if self._command.nodes > 1 else _EARLY_SNAPSHOTS
        with self._bulkhead.catch(self._key, "snapshot"):
            while not self._disk.is_home:
                await asyncio.sleep(max(POLL_S, self._rest_s * _IDLE_REST_FACTOR))
                async with self._scanning:
                    try:
                        if scan := await asyncio.to_thread(self._poll):
                            await self._report_unused_restore(scan)
                    except TooManyFilesError as exc:
                        self._post(SnapshotBlocked(key=self._key, reason=self._with_remedy(exc)))
                    except _ERRORS:
                        pass  # It may not last, and the next snapshot reports it.
                is_new = self.policy.is_quiet and not self.policy.names <= self._stored_names
                if is_new and early_left and not self._is_requested:
                    early_left -= 1
                    self._is_requested = True
                    self._post(SnapshotWanted(self._key))

    async def _report_unused_restore(self, scan: DiskScan) -> None:
        if unused := await in_thread_to_end(self._check_restore_use, scan, has_ended=False):
            kind = ConditionKind.RESTORE_UNUSED
            self._post(ConditionChanged(key=self._key, kind=kind, detail=unused))

    # -- while the task runs -----------------------------------------------------------------------

    async def upload_next(self, request: TakeSnapshot) -> SnapshotTaken:
        """Wait for a change and for a good moment, and upload a snapshot.

        For a home or a forced request, the result has none if there is nothing to save, or if
        several attempts have failed.
        """
        self._watching = self._watching or asyncio.create_task(self._watch())
        self._is_requested = True
        await self._pinned.wait_for_upload(self._command)
        result = SnapshotTaken(key=self._key, saved=None, is_forced=request.is_forced)
        cores = max(self._command.cpu / 1000, _MIN_CORES)
        backoff_s = POLL_S
        for failures in count(1):
            hashed_s = self._uploader.cpu_s
            try:
                saved, problem = await self._attempt(request)
            except _ERRORS as exc:
                _log.warning("snapshot failed", run=str(request.key), why=str(exc))
                saved, problem = None, self._with_remedy(exc)
                if isinstance(exc, TooManyFilesError):
                    report_blocked(problem)
            if saved is not None or not problem or (failures > _REPORT_AFTER and request.is_forced):
                break
            if failures >= _REPORT_AFTER:
                report_blocked(problem)
            # A task can make every attempt useless, so they get a fraction of the run's own CPU.
            rest_s = (self._uploader.cpu_s - hashed_s) / cores if failures > 1 else 0
            await asyncio.sleep(max((rest_s + self._rest_s) * _REST_FACTOR, backoff_s))
            backoff_s = min(2 * backoff_s, _MAX_BACKOFF_S)  # Each attempt may copy gigabytes.
        self._is_requested = False
        return changed(result, saved=saved, problem=problem)

    async def _attempt(self, request: TakeSnapshot) -> tuple[SavedCheckpoint | None, str]:
        """Return a snapshot, and what it lacks."""
        replace = self._uploader.begin()
        deadline = _Deadline()
        while (first := await self._wait_for_moment(request, deadline)) is not None:
            cleanup = ExitStack()
            try:
                pins = await in_thread_to_end(self._open_pins, cleanup)
                if (scan := await self._take(first, pins, deadline)) is None:
                    continue
                verdict = self._torn.verdict()
                saved = self._describe(request, scan, verdict)
                self.policy.on_captured()
                try:
                    saved = await self._upload(saved, scan, pins, replace=replace)
                    self._torn.on_stored(verdict, scan.at_ms)
                except _ERRORS as exc:
                    # The S3 helper reports a blob with a wrong digest like any other error.
                    if self._command.checkpoint_uri or not isinstance(exc, IntertieError):
                        self._copies_all = True
                    raise
            finally:
                await in_thread_to_end(cleanup.close)  # Freeing large files can take seconds.
            is_needed = request.is_forced or self._command.nodes > 1
            if is_needed or scan.problems or saved.manifest != request.offered:
                return saved, abbreviated(scan.problems)
            break
        return None, ""

    def _open_pins(self, cleanup: ExitStack) -> PinnedFiles:
        pins = PinnedFiles(
            **asdict(self._disk.reader),
            spool=Spool(self._disk.reader.root.parent),
            copies_all=self._copies_all,
            has_quota=ProjectQuota.of(self._disk.directories.checkpoint) is not None,
        )
        cleanup.callback(pins.close)
        return pins

    async def _wait_for_moment(self, request: TakeSnapshot, deadline: _Deadline) -> DiskScan | None:
        """Return the scan of a good moment, or None if there is nothing to wait for."""
        policy, in_gang = self.policy, self._command.nodes > 1
        max_wait_ms = (
            2 * self._command.checkpoint_settle_ms if request.is_forced else policy.max_wait_ms
        )
        self._gang_saves |= in_gang and request.is_forced
        while True:
            wait_ms = 0 if request.is_forced else self._not_before_ms - self._clock.now().utc_ms
            await asyncio.sleep(max(POLL_S, wait_ms / 1000))
            await self._delete_superseded(request)
            async with self._scanning:
                scan = await asyncio.to_thread(self._poll)
            is_wanted = scan is not None and (request.is_forced or self._has_changed(scan))
            if not is_wanted and (request.is_forced or self._disk.is_home):
                return None
            if scan is None and in_gang and not self._gang_saves:
                self._gang_saves = await self._meet_ready(is_wanted=False)
            # After the notice, a writer may just have been killed. `upload_final` handles that.
            if scan is not None and (is_wanted or in_gang) and not os.path.lexists(self._notice):
                deadline.at_ms = min(deadline.at_ms, scan.at_ms + max_wait_ms)
                if policy.is_quiet and not is_wanted:
                    deadline.at_ms = math.inf
                deadline.has_passed = scan.at_ms >= deadline.at_ms
                save_wait_ms = policy.max_wait_ms if request.is_forced else self._torn.recent_ms
                deadline.allows_torn = scan.at_ms >= deadline.at_ms + save_wait_ms
                if self._is_good_moment(deadline) and await self._meet_ready(is_wanted=is_wanted):
                    return scan
            rest_s = self._rest_s * _REST_FACTOR
            # With many files, a rest takes minutes.
            if scan is not None and scan.at_ms < deadline.at_ms:
                rest_s = min(rest_s, (deadline.at_ms - scan.at_ms) / 1000)
            await asyncio.sleep(rest_s)

    def _is_good_moment(self, deadline: _Deadline) -> bool:
        """While a whole snapshot is recent, a torn one would not be restored, so it can wait."""
        if self._torn.verdict().is_skipped:
            return deadline.allows_torn
        return self.policy.is_quiet or deadline.has_passed

    def _has_changed(self, scan: DiskScan) -> bool:
        if self._stored_digest is None and not (scan.files or self._disk.is_home):
            self._stored_digest = scan.digest  # The run has started with these files.
        is_volatile = any(file.is_volatile for file in scan.tracked.values())
        return self._disk.has_checkpoint() and (is_volatile or scan.digest != self._stored_digest)

    async def _take(
        self, first: DiskScan, pins: PinnedFiles, deadline: _Deadline
    ) -> DiskScan | None:
        """Capture an instant. Return None if a save has begun meanwhile, on any rank."""
        capture = self._capture
        assert capture is not None, "the disk was scanned"
        async with self._scanning:
            try:
                scan = await capture.capture(first, self._uploader.memo, pins)
            finally:
                self._limit_pauses(capture.paused_ms)
            if scan is None:
                return None
            await asyncio.to_thread(self._follow, scan)
            if not self._is_good_moment(deadline) or os.path.lexists(self._notice):
                return None
            if not await self._meet(SnapshotStep.CAPTURED):
                return None
            capture.attempts = 0
            return scan

    def _limit_pauses(self, paused_ms: float) -> None:
        interval_ms = int(paused_ms * _THAWED_FACTOR)
        self._not_before_ms = self._clock.now().utc_ms + interval_ms
        detail = ""
        if interval_ms > max(1.5 * self._command.checkpoint_interval_ms, _MIN_REPORTED_MS):
            detail = self._with_remedy(
                RefusedError(
                    f"each pauses the task for {paused_ms / 1000:.1f}s, so one is taken only every "
                    f"{format_millis(interval_ms // 1000 * 1000)}"
                )
            )
        self._post(SnapshotBehind(key=self._key, detail=detail))

    async def _meet_ready(self, *, is_wanted: bool) -> bool:
        """A rank leaves to rest and scan. If it stays N times as long, N ranks must all meet."""
        away_s = POLL_S + self._rest_s * (_REST_FACTOR + 2)
        with suppress(TimeoutError):
            async with asyncio.timeout(_MIN_READY_S + self._command.nodes * away_s):
                return await self._meet(SnapshotStep.READY, is_wanted=is_wanted)
        return False

    async def _meet(self, step: SnapshotStep, *, is_wanted: bool = True) -> bool:
        if self._command.nodes == 1:
            return True
        self._instant_ms = await self._await_ranks(self._key, step, is_wanted)
        return bool(self._instant_ms)

    async def _delete_superseded(self, request: TakeSnapshot) -> None:
        """Deleting never overlaps an upload, whose objects no manifest would protect yet."""
        kept = self.kept
        self.kept = None
        if kept is None or (request.offered and kept.offered_step < request.above_step):
            return
        try:
            await self._uploader.delete_superseded(kept)
        except _ERRORS as exc:
            _log.warning("old snapshots not deleted", run=str(request.key), why=str(exc))
            self._delete_error = str(exc)
        else:
            self._delete_error = ""

    # -- after its end -----------------------------------------------------------------------------

    async def upload_final(
        self,
        request: TakeSnapshot,
        end: RunEnding,
        space: UploadSpace,
        *,
        is_moving: bool = False,
        is_evicted: bool = False,
    ) -> _FinalResult:
        """Upload the disk that an ended run left. Also returns warnings for the user.

        `space` is entered only if there is something to upload.
        """
        self.close()
        self.policy.on_end(end)
        await self._pinned.wait_for_upload(self._command)
        self._uploader.fills_cache = not is_moving  # It would only slow the owner and the move.
        self._uploader.waits_for_cache = not is_evicted
        # Collecting then adds to the output directory, so a restarted agent must not look again.
        record = Path(self._disk.directories.final_snapshot)
        restored, earlier = await asyncio.to_thread(
            lambda: (Restored.read(self._disk.directories), _read_final_result(record))
        )
        self.unused_restore = self.unused_restore or restored.unused
        if earlier is not None:
            return earlier
        saved, warnings = None, list[str]()
        for delay_s in _HOME_RETRIES_S if self._disk.is_home else (0,):
            await asyncio.sleep(delay_s)
            try:
                saved, warnings = await self._upload_last(
                    request, self._with_notice(end), space, is_evicted=is_evicted
                )
                break
            except _ERRORS as exc:
                warnings = [f"the last changes were not saved: {self._with_remedy(exc)}"]
                if not lookup.exists(self._disk.reader.root):
                    break
                # A full region refuses a home only if its workspace is being deleted.
                if isinstance(exc, IntertieError) and exc.reason is Reason.QUOTA_EXCEEDED:
                    self.has_lost_disk = True
                    break
        else:
            self.has_lost_disk = True
        if saved is not None and is_evicted and sharing_status(self._disk.directories).is_cut_off:
            # The others may have saved without this rank. Only rank 0 knows when the gang last
            # saved, so going back counts as losing the whole run.
            run_ms = max(0, int(end.at_ms - self._created_ms))
            saved = changed(saved, has_cut_save=True, going_back_ms=saved.going_back_ms + run_ms)
            warnings.append(_CUT_OFF)
        if self._delete_error:
            warnings.append(f"old snapshots were not deleted: {self._delete_error}")
        if saved is not None:
            with suppress(OSError):
                await asyncio.to_thread(record.write_bytes, msgspec.json.encode((saved, warnings)))
        return saved, warnings

    async def _upload_last(
        self, request: TakeSnapshot, end: RunEnding, space: UploadSpace, *, is_evicted: bool
    ) -> _FinalResult:
        """No process is left, so nothing needs a pin."""

        def look() -> tuple[DiskScan, bool, list[str]]:
            scanner = self._open_scanner()
            scan = self._scan_what_fits(scanner or DiskScanner(self._disk, 0, self._clock))
            is_restorable = scanner is not None and self._disk.has_checkpoint()
            self._check_restore_use(scan, has_ended=True)
            if end.is_success:
                self._check_additions(scan)
            restored = Restored.read(self._disk.directories)
            warnings = [] if self._disk.is_home else [*restored.warnings, *restored.gaps]
            if end.is_success and not self._disk.is_home and (restored.cut or end.has_leftovers):
                self._note_cut_outputs(scan)
            return self._follow(scan), is_restorable, warnings

        scan, is_restorable, warnings = await asyncio.to_thread(look)
        in_gang = self._command.nodes > 1
        outputs = OutputPatterns(
            [OUTPUTS_PREFIX + each for each in self._command.outputs or ["*"]], MAX_MATCH_STEPS
        )
        has_written = not await asyncio.to_thread(all, map(outputs.selects, scan.files))
        if not (
            in_gang or has_written or (is_restorable and self._is_not_as_started(scan, request))
        ):
            return None, warnings
        sharing = sharing_status(self._disk.directories)
        if is_evicted and sharing.is_cut_off:
            scan.notes = changed(scan.notes, gaps=(f"in an earlier run, {_CUT_OFF}",))
        is_unfinished = is_evicted or sharing.has_unfinished_rank
        if is_unfinished and end.is_success and shared_entries(self._command) and self.policy.cut:
            # Rank 0 may have finished before another rank ended within a save on this disk.
            end = changed(end, stopped_ms=end.at_ms)
        saved = self._describe_last(request, scan, end, is_restorable=is_restorable)
        may_be_torn = saved.has_cut_save or in_gang
        will_resume = is_evicted and is_restorable and not end.is_success
        announces = will_resume and self._command.announces_snapshot
        async with space():
            saved = await self._upload(
                saved, scan, self._disk.reader, may_be_torn=may_be_torn, announces=announces
            )
        if not is_restorable or (end.is_success and not self._disk.is_home):
            self._uploader.keep_cached(())
        if is_restorable and saved.has_cut_save:
            warnings.append(f"the run ended while it was writing {quoted(self.policy.cut)}")
        if left_out := self._disk.left_out:
            warnings.append(f"too many files to save in {quoted(left_out)} (use checkpoint.ignore)")
        if is_restorable:
            warnings += _omissions(scan)
        is_offered = saved.manifest == request.offered and not (in_gang or self._disk.is_home)
        return None if is_offered and not saved.is_partial else saved, warnings

    def _note_cut_outputs(self, scan: DiskScan) -> None:
        """Find the files that were restored cut, or whose writer was killed at the command's end.

        The program may have copied or moved one, so every truncated output counts. A retry must
        then lack the original too, or the program would copy it again. One that it has read counts
        as well, because an output such as an archive can contain it.
        """
        cut = scan.still_cut | {path for path, file in scan.files.items() if file.is_truncated}
        if self._command.checkpoint is not None and self._command.checkpoint.is_inherited:
            cut = set(filter(prefix_of, cut))  # The user has chosen this checkpoint directory.
        since_ns = started_ns(self._command, self._disk.directories) or 0
        restored = cut & scan.still_cut
        read = (path for path in restored if may_be_read(self._disk.reader, path, since_ns))
        self.cut_outputs = tuple(sorted({*self._disk.outputs_among(cut), *read}))
        has_copies = not scan.still_cut.issuperset(self.cut_outputs)
        removed = tuple(sorted(cut)) if has_copies else self.cut_outputs
        scan.notes = changed(scan.notes, removed=removed)

    def _scan_what_fits(self, scanner: DiskScanner) -> DiskScan:
        """A data set with too many files must not cost the saves beside it. Blocks."""
        while True:
            try:
                return scanner.scan(is_urgent=True)
            except TooManyFilesError as exc:
                if not exc.directory or len(self._disk.left_out) >= _MAX_LEFT_OUT:
                    raise
                self._disk.left_out.add(exc.directory)

    def _describe_last(
        self, request: TakeSnapshot, scan: DiskScan, end: RunEnding, *, is_restorable: bool
    ) -> SavedCheckpoint:
        is_whole = end.is_success or self._disk.is_home
        verdict = SaveVerdict() if is_whole else self._torn.verdict()
        is_partial = is_restorable and bool(self._disk.left_out)
        # The other ranks must not resume beside one that never got its disk, or lacks a part of it.
        spoils_gang = self._command.nodes > 1 and (self._scanner is None or is_partial)
        is_soon = not request.offered and scan.at_ms < self._created_ms + _SOON_MS
        has_failed = not is_whole and end.stopped_ms is None
        return changed(
            self._describe(request, scan, verdict),
            is_torn=verdict.is_skipped or spoils_gang,
            is_partial=is_partial,
            starts_clean=is_partial or not is_restorable,
            has_failed_early=has_failed and (is_soon or not self.policy.completed_ms),
            cut_outputs=self.cut_outputs,
            final_save_ms=self.policy.saving_after_ms(end.stopped_ms),
        )

    def _is_not_as_started(self, scan: DiskScan, request: TakeSnapshot) -> bool:
        """A deletion at the top of a directory changes no entry, only the digest."""
        has_history = self._disk.is_home or request.offered or self._command.checkpoint
        return bool(has_history or scan.tracked or self._stored_digest not in (None, scan.digest))

    def _with_notice(self, end: RunEnding) -> RunEnding:
        """Add the stop time from the supervisor's notice file, which the task may have replaced."""
        control = run_tree(self._notice.parent, self._disk.reader.uid)
        with suppress(*_ERRORS, ValueError, LookupError, TypeError, OverflowError, RecursionError):
            status = self._notice.lstat()
            notice = json.loads(
                control.read(FileRef(path=NOTICE_FILE, size=status.st_size), 0, 8192)
            )
            stopped_ms = status.st_mtime_ns / NS_PER_MS
            kill_ms = stopped_ms + (notice["kill_boot_ns"] - notice["term_boot_ns"]) / NS_PER_MS
            out_of_time = end.at_ms >= kill_ms - 100  # The notice is written a little late.
            # A killed process writes nothing more, however long its GPU's driver delays the exit.
            now = self._clock.now()
            killed_ms = now.utc_ms - (now.boot_ns - notice["kill_boot_ns"]) / NS_PER_MS
            at_ms = min(end.at_ms, max(kill_ms, killed_ms))
            forced = end.forced or out_of_time
            return changed(end, at_ms=at_ms, stopped_ms=stopped_ms, forced=forced)
        return end

    # -- storing -----------------------------------------------------------------------------------

    def _describe(
        self, request: TakeSnapshot, scan: DiskScan, verdict: SaveVerdict
    ) -> SavedCheckpoint:
        """Return the snapshot of the last scan, without its manifest."""
        policy = self.policy
        has_saved = max(policy.saved_ms, scan.top_changed_ms) > self._stored_ms
        # A program that saves loses the work since its last save, whatever it has logged since.
        written_ms = policy.saved_ms if policy.write_ms else policy.changed_ms
        if self._disk.is_home:
            has_saved = scan.digest != self._stored_digest
            written_ms = scan.at_ms
        if not verdict.has_cut_save and len(self._stored_names) < MAX_FOLLOWED:
            self._stored_names |= policy.names
        return SavedCheckpoint(
            step=request.above_step + 1,
            manifest="",
            size=scan.disk_bytes if self._disk.is_home else scan.size,
            written_ns=max(0, scan.at_ns - int((scan.at_ms - written_ms) * NS_PER_MS)),
            logs_only=not has_saved,
            instant_ms=self._instant_ms,
            starts_clean=not self._disk.has_checkpoint(),
            write_ms=policy.write_ms,
            own_saves_checksum=own_saves_checksum(self._command, scan.files),
            has_cut_save=verdict.has_cut_save,
            is_on_trial=verdict.is_on_trial,
            going_back_ms=verdict.going_back_ms,
        )

    async def _upload(
        self,
        saved: SavedCheckpoint,
        scan: DiskScan,
        files: SnapshotReader,
        *,
        replace: bool = False,
        may_be_torn: bool = False,
        announces: bool = False,
    ) -> SavedCheckpoint:
        started_ns = self._clock.now().boot_ns
        scan.notes = await asyncio.to_thread(self._with_history, scan)
        entries = (listed.entry for listed in scan.listing())
        is_shared = await asyncio.to_thread(has_shared_save, self._command, entries, files)
        saved = changed(saved, has_shared_save=is_shared)
        announce = partial(self._announce, saved) if announces else None
        tree = await self._uploader.upload(scan, files, replace=replace, announce=announce)
        # After a torn snapshot, which may be another rank's, the next run restores the one before.
        if not may_be_torn:
            self._uploader.keep_cached(tree.blobs)
        self._stored_ms = scan.at_ms
        self._stored_digest = scan.digest
        if self._scanner is not None:
            self._scanner.on_stored(scan)
        upload_ms = 1 + (self._clock.now().boot_ns - started_ns) // NS_PER_MS
        saved = changed(saved, upload_ms=upload_ms, upload_bytes_per_s=self._uploader.bytes_per_s)
        if not self._disk.is_home:
            entries = (listed.entry for listed in scan.listing())
            old_bytes = await asyncio.to_thread(old_saves_bytes, entries)
            saved = changed(saved, old_saves_bytes=min(old_bytes, saved.size))
        return changed(saved, manifest=tree.manifest.sha256)

    async def _announce(self, saved: SavedCheckpoint, tree: PackedTree) -> None:
        is_pinned = self._command.nodes == 1 and await self._pinned.pin(self._key, tree, saved.size)
        saved = changed(saved, manifest=tree.manifest.sha256)
        self._post(SnapshotAnnounced(key=self._key, saved=saved, is_pinned=is_pinned))

    def _with_history(self, scan: DiskScan) -> DiskNotes:
        """Later saves build on doubtful and incomplete ones, so those notes stay. Blocks."""
        directories = self._disk.directories
        restored = Restored.read(directories)
        gaps = [*restored.gaps, *scan.notes.gaps]
        if scan.problems and not self._disk.is_home:
            gaps.append(f"an earlier run has not saved all files: {abbreviated(scan.problems)}")
        setup = setup_stamps(self._command, directories, scan.listing(), set(restored.setup))
        return changed(scan.notes, doubts=restored.doubts, gaps=_first_notes(gaps), setup=setup)

    def _with_remedy(self, error: Exception) -> str:
        if isinstance(error, RefusedError) and not self._disk.is_home:
            return f"{error} (checkpoint.ignore leaves files out)"
        return str(error) or type(error).__name__


def _first_notes(notes: list[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(filter(None, notes)))[:_MAX_NOTES]


def _is_cut_file(scan: DiskScan, path: str) -> bool:
    return path in scan.files and scan.files[path].is_truncated


def _omissions(scan: DiskScan) -> list[str]:
    """Return a warning for each kind of thing that the snapshot of a scan lacks."""
    warnings = []
    if scan.problems:
        warnings.append(f"not saved: {abbreviated(scan.problems)}")
    if scan.notes.withheld:
        warnings.append(
            f"not saved, to protect a credential: {quoted(scan.notes.withheld)} "
            "(a resumed run has such a file only if run.setup creates it)"
        )
    if stripped := [path for path, file in scan.files.items() if file.loses_attributes]:
        warnings.append(f"saved without extended attributes or set-ID bits: {quoted(stripped)}")
    return warnings


def _read_final_result(record: Path) -> _FinalResult | None:
    """Return what an earlier start of the agent has uploaded, if anything. Blocks."""
    with suppress(OSError, msgspec.DecodeError):
        return msgspec.json.decode(record.read_bytes(), type=_FinalResult)
    return None
