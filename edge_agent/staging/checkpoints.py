"""Observe the files of each run, and store snapshots. `edge_agent.domain.snapshot` marks them."""

import asyncio
import json
import os
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, nullcontext, suppress
from pathlib import Path
from typing import BinaryIO

import msgspec

from edge_agent.data.transfers import Transfers
from edge_agent.domain.events import (
    EventSink,
    RunKey,
    SavedCheckpoint,
    SnapshotWanted,
    TakeSnapshot,
)
from edge_agent.domain.file_history import ObservedFile
from edge_agent.domain.save_timer import SaveTimer
from edge_agent.domain.snapshot import (
    MAX_PAUSE_MS,
    RunEnding,
    SnapshotMarks,
    SnapshotPolicy,
)
from edge_agent.run_files.blobs import RegionBlobs
from edge_agent.run_files.chunk_cache import ChunkCache
from edge_agent.run_files.directories import Directories
from edge_agent.run_files.image_users import run_tree
from edge_agent.run_files.observer import DirectoryScan, Observer
from edge_agent.run_files.progress import report_blocked
from edge_agent.run_files.results import FindWork, WorkDirectory
from edge_agent.run_files.snapshot_tree import SnapshotTree, without_outputs
from edge_agent.staging.bulkhead import Bulkhead
from edge_agent.staging.home_save import HomeSaver
from edge_agent.staging.last_save import LastSave
from edge_agent.staging.snapshot_cut import SnapshotCut
from edge_agent.staging.snapshot_restore import Restored
from edge_agent.staging.snapshot_timing import SnapshotTiming, UnsavedReporter
from edge_agent.staging.snapshot_upload import SnapshotUploader
from edge_agent.supervisor.machine.process import NOTICE_FILE
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.manifest import MAX_FILES, tree_size
from intertie.model.spec import FileRef
from intertie.model.task import KeepSnapshots, SaveState
from intertie.tree.packer import PackedTree
from intertie.tree.reader import RefusedError

POLL_S = 0.2
_REST_FACTOR = 10
"""The pause after work on a task's files is at least this multiple of its CPU time."""
_THAWED_FACTOR = 100
"""A failed attempt is repeated only after this multiple of the time for which it froze the task."""
_MAX_FROZEN_SCAN_S = 0.5
_MIN_CORES = 0.1
_REPORT_AFTER = 3
"""A single attempt also fails if the task just deletes an old file."""
_BUSY_MS = 10
_EARLY_SNAPSHOTS = 3
_ERRORS = (RefusedError, IntertieError, OSError)
_NO_FILES = DirectoryScan(at_ms=0)

Freeze = Callable[[RunKey], AbstractAsyncContextManager[Callable[[], bool]]]
"""See `TaskDriver.frozen`."""
_FinalResult = tuple[SavedCheckpoint | None, list[str]]

_log = logger(__name__)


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
        post: EventSink,
    ) -> None:
        self._bulkhead = bulkhead
        self._directories = directories
        self._transfers = transfers
        self._blobs = blobs
        self._cache = cache
        self._clock = clock
        self._find_work = find_work
        self._freeze = freeze
        self._post = post
        self._runs: dict[RunKey, Snapshotter] = {}
        self._homes: dict[RunKey, HomeSaver] = {}

    def for_run(self, request: TakeSnapshot) -> "Snapshotter":
        """Return the snapshotter of a staged run. It is kept until `release`."""
        if request.key not in self._runs:
            directories = self._directories.for_run(request.key)
            work = self._find_work(
                request.command, directories, self._directories.uid(request.slot)
            )
            uploader = SnapshotUploader(request.command, self._blobs, self._transfers, self._cache)
            self._runs[request.key] = Snapshotter(
                request, work, uploader, self._clock, self._bulkhead, self._freeze, self._post
            )
        return self._runs[request.key]

    def for_home(self, key: RunKey, slot: int) -> HomeSaver:
        """Like `for_run`, for a workspace."""
        if key not in self._homes:
            tree = run_tree(self._directories.for_run(key).checkpoint, self._directories.uid(slot))
            self._homes[key] = HomeSaver(tree, self._blobs, self._cache, self._clock)
        return self._homes[key]

    def on_keep_snapshots(self, message: KeepSnapshots) -> None:
        """Let a run delete its task's other snapshots before it takes the next one."""
        if snapshotter := self._runs.get(RunKey(message.task, message.token)):
            snapshotter.kept = message

    def release(self, key: RunKey) -> None:
        """Stop observing a run."""
        self._homes.pop(key, None)
        if snapshotter := self._runs.pop(key, None):
            snapshotter.close()

    def close(self) -> None:
        """Stop observing all runs."""
        for key in list(self._runs):
            self.release(key)


class Snapshotter:
    """Observes one run's files and uploads snapshots of them."""

    def __init__(
        self,
        request: TakeSnapshot,
        work: WorkDirectory,
        uploader: SnapshotUploader,
        clock: Clock,
        bulkhead: Bulkhead,
        freeze: Freeze,
        post: EventSink,
    ) -> None:
        self._key = request.key
        self._command = command = request.command
        self._work = work
        self._directories = work.directories
        self._uploader = uploader
        self._clock = clock
        self._bulkhead = bulkhead
        self._freeze = freeze
        self._post = post
        self._notice = Path(work.directories.control, NOTICE_FILE)
        self._stored = stored = Restored.read(work.directories)
        tree = SnapshotTree(command, work, MAX_FILES + len(stored.borrowed))
        saves = without_outputs(stored.own, command)
        history = stored.history((*stored.borrowed, *saves))
        outputs = stored.history(set(stored.own).difference(saves))
        borrowed = {entry.path for entry in stored.borrowed}
        self._reader = tree.reader
        self._saves = Observer(tree.saves, tree.reader, history, borrowed, clock)
        self._outputs = Observer(tree.outputs, tree.reader, outputs, borrowed, clock)
        self._policy = SnapshotPolicy(
            settle_ms=command.checkpoint_settle_ms,
            stored=[f for f in stored.history(saves or stored.own) if not f.is_log],
            in_gang=command.nodes > 1,
            rank=command.rank,
        )
        self._safe: set[ObservedFile] = set()
        """The files that the last snapshot has, as they were observed."""
        self._early_left = 0 if command.nodes > 1 else _EARLY_SNAPSHOTS
        self._inexact: set[str] = set()
        self._is_doubtful = False
        self._stored_ms = 0.0
        self._last_save = LastSave(command.disk)
        self._behind = UnsavedReporter(request.key, post)
        self._save_timer = SaveTimer(clock.now().utc_ms)
        self._is_requested = False
        self._frozen_s = 0.0
        self._cuts: asyncio.Queue[tuple[SnapshotCut, list[ObservedFile]]] = asyncio.Queue(1)
        """The last poll, with the files that the last snapshot lacks."""
        self.kept: KeepSnapshots | None = None
        self._delete_error = ""
        self._polling: asyncio.Task[None] | None = None

    def close(self) -> None:
        """Stop polling, and delete the node's copy of the last save."""
        self._stop_polling()
        self._last_save.close()

    def _stop_polling(self) -> None:
        if self._polling is not None:
            self._polling.cancel()

    # -- observing ---------------------------------------------------------------------------------

    async def _watch(self) -> None:
        with self._bulkhead.catch(self._key, "snapshot"):
            await self._poll()

    async def _poll(self) -> None:
        rest_s, failures = 0.0, 0
        while True:
            await asyncio.sleep(max(POLL_S, rest_s))
            try:
                cut, unsaved, rest_s = await asyncio.to_thread(self._look)
            except _ERRORS as exc:
                failures += 1
                rest_s = (self._saves.last_cpu_s + self._outputs.last_cpu_s) * _REST_FACTOR
                if failures == _REPORT_AFTER:
                    report_blocked(_with_remedy(exc))
                continue
            if failures >= _REPORT_AFTER:
                report_blocked("")
            failures = 0
            if self._cuts.full():
                self._cuts.get_nowait()
            self._cuts.put_nowait((cut, unsaved))
            if not self._is_requested and self._early_left and cut.has_new_save(self._policy):
                self._early_left -= 1
                self._is_requested = True
                self._post(SnapshotWanted(self._key))
            self._behind.update(cut, unsaved)
            if unsaved and not self._policy.in_gang:  # Ranks could keep different saves.
                await self._keep_last_save(cut)

    async def _keep_last_save(self, poll: SnapshotCut) -> None:
        if not await asyncio.to_thread(self._last_save.is_due, poll):
            return
        started_ms = self._clock.now().utc_ms
        # An idle database can be copied and checked without a pause.
        busy = (f for f in poll.files() if f.is_open and f.changed_ms > poll.saves.at_ms - _BUSY_MS)
        has_database = any(not file.only_grows for file in busy)
        # After an error, the earlier copy or the last snapshot is used.
        with suppress(*_ERRORS), ExitStack() as stack:
            spool = stack.enter_context(self._new_spool())
            cut = await self._capture(poll, spool, may_freeze=has_database)
            is_whole = cut.marks.is_settled and not cut.is_writing_output(started_ms - MAX_PAUSE_MS)
            fits = spool.tell() <= self._last_save.max_bytes  # Files can grow after the poll.
            if is_whole and fits and not os.path.lexists(self._notice):
                self._last_save.replace(cut, spool)
                stack.pop_all()
        factor = _THAWED_FACTOR if has_database else _REST_FACTOR
        self._last_save.not_before_ms = started_ms + factor * (
            self._clock.now().utc_ms - started_ms
        )

    def _new_spool(self) -> BinaryIO:
        """The run's own directory would count the copies against its `resources.disk`."""
        return tempfile.TemporaryFile(dir=Path(self._directories.root).parent)

    def _look(self) -> tuple[SnapshotCut, list[ObservedFile], float]:
        """Return the files, those that are unsaved, and the seconds until the next poll. Blocks."""
        saves = self._saves.scan()
        outputs = self._outputs.recent_scan() if self._has_snapshots(saves) else _NO_FILES
        started_s = time.thread_time()
        cut = self._cut(saves, outputs)
        # The placeholder has no time, and the first save counts from the last empty scan.
        self._save_timer.on_scan(saves if outputs is _NO_FILES else cut.primary, cut.marks)
        unsaved = [file for file in cut.files() if file.changed_ms and file not in self._safe]
        rest_s = (time.thread_time() - started_s) * _REST_FACTOR
        return cut, unsaved, max(rest_s, self._saves.rest_s)

    def _has_snapshots(self, saves: DirectoryScan) -> bool:
        """A task without a checkpoint starts in empty directories. Another rank may have one."""
        return bool(saves.files) or self._command.has_checkpoint_section or self._policy.in_gang

    def _cut(
        self, saves: DirectoryScan, outputs: DirectoryScan, end: RunEnding | None = None
    ) -> SnapshotCut:
        cut = SnapshotCut(self._reader.without_copies(), saves, outputs, SnapshotMarks())
        if end is None:
            cut.marks = self._policy.while_running(cut.primary)
        else:
            cut.marks = self._policy.after_exit(cut.primary, end)
        return cut

    # -- while the task runs -----------------------------------------------------------------------

    async def upload_next(self, request: TakeSnapshot) -> SavedCheckpoint | None:
        """Wait for a good instant with new files, and upload a snapshot.

        Returns None only if the request is forced and the task has nothing to save.
        """
        self._polling = self._polling or asyncio.create_task(self._watch())
        self._is_requested = True
        timing = SnapshotTiming(request, self._clock.now().utc_ms)
        cores = max(self._command.cpu / 1000, _MIN_CORES)
        failures = 0
        while True:
            await self._delete_superseded(request)
            poll, unsaved = await self._cuts.get()
            if os.path.lexists(self._notice):
                continue  # A writer may just have been killed. `upload_final` handles that.
            if not timing.is_due(poll, has_changes=bool(unsaved or failures)):
                continue
            hashed_s, self._frozen_s = self._uploader.cpu_s, 0.0
            try:
                with self._new_spool() as spool:
                    cut = await self._capture(poll, spool)
                    if timing.accepts(cut) and not os.path.lexists(self._notice):
                        saved = await self._upload(request, cut)
                        if saved is not None or request.is_forced:
                            self._is_requested = False
                            return saved
                        failures = 0
                        report_blocked("")
            except _ERRORS as exc:
                _log.warning("snapshot failed", run=str(request.key), why=str(exc))
                failures += 1
                if failures >= _REPORT_AFTER:
                    report_blocked(_with_remedy(exc))
            # A task can make every attempt useless, so they get a fraction of the run's own CPU.
            rest_s = (self._uploader.cpu_s - hashed_s) * _REST_FACTOR / cores
            await asyncio.sleep(
                max(rest_s, self._frozen_s * _THAWED_FACTOR, min(failures * POLL_S, 60))
            )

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

    async def _capture(
        self, poll: SnapshotCut, spool: BinaryIO, *, may_freeze: bool = True
    ) -> SnapshotCut:
        """Scan and copy, with the task frozen if it is using its files.

        Very many outputs are listed after the thaw. They are then newer than the checkpoint, so a
        resumed program may repeat some, but misses none.
        """
        is_quick = self._outputs.last_cpu_s < _MAX_FROZEN_SCAN_S
        may_freeze &= self._saves.last_cpu_s < 2 * _MAX_FROZEN_SCAN_S
        changing = await asyncio.to_thread(lambda: poll.changing(poll.files()))
        must_freeze = may_freeze and bool(changing)

        def scan_and_copy(is_frozen: Callable[[], bool]) -> SnapshotCut:
            saves = self._saves.scan()
            outputs = poll.outputs
            if is_quick and self._has_snapshots(saves):
                outputs = self._outputs.scan()
            cut = self._cut(saves, outputs)
            cut.copy(cut.files() if is_quick else saves.files, spool, is_frozen)
            return cut

        started_ns = self._clock.now().boot_ns
        try:
            async with (
                self._freeze(self._key) if must_freeze else nullcontext(lambda: False) as is_frozen
            ):
                cut = await asyncio.to_thread(scan_and_copy, is_frozen)
        finally:
            if must_freeze:
                self._frozen_s = (self._clock.now().boot_ns - started_ns) / 1e9
        if not is_quick:
            cut.outputs = await asyncio.to_thread(self._outputs.scan)
            cut.marks = await asyncio.to_thread(self._policy.while_running, cut.primary)
            await asyncio.to_thread(cut.copy, cut.outputs.files, spool, lambda: False)
        return cut

    # -- after its end -----------------------------------------------------------------------------

    async def upload_final(
        self, request: TakeSnapshot, end: RunEnding, *, is_moving: bool = False
    ) -> _FinalResult:
        """Upload everything that an ended run left. Also returns warnings for the user."""
        self._stop_polling()
        self._uploader.is_final = True
        self._uploader.fills_cache = not is_moving  # It would only slow the owner and the move.
        # Collecting then adds to the output directory, so a restarted agent must not look again.
        record = Path(self._directories.final_snapshot)
        with suppress(OSError, msgspec.DecodeError):
            return msgspec.json.decode(
                await asyncio.to_thread(record.read_bytes), type=_FinalResult
            )
        saved, warnings = None, list(self._stored.warnings)
        if self._delete_error:
            warnings.append(f"old snapshots were not deleted: {self._delete_error}")
        try:
            end = self._with_notice(end)
            cut = await asyncio.to_thread(self._final_cut, end)
            # The earlier save is offered even if the last files cannot be stored.
            saved = await self._upload_last_save(request, cut, end)
            saved = _final_offer(saved, await self._upload(request, cut, is_final=True))
            if end.is_success and self._stored.own:
                self._uploader.keep_cached(())
            if not end.is_success:
                warnings += await asyncio.to_thread(self._work.unsaved_settings, self._command)
            warnings += await asyncio.to_thread(
                cut.warnings, () if self._command.rank else self._command.checkpoint_paths
            )
        except _ERRORS as exc:
            warnings.append(f"the last changes were not saved: {_with_remedy(exc)}")
        result = saved, [f"checkpoint: {warning}" for warning in warnings]
        if self._stored.own:
            with suppress(OSError):
                await asyncio.to_thread(record.write_bytes, msgspec.json.encode(result))
        return result

    async def _upload_last_save(
        self, request: TakeSnapshot, cut: SnapshotCut, end: RunEnding
    ) -> SavedCheckpoint | None:
        """If the run ended within a save, upload the node's copy of the one before it."""
        last = await asyncio.to_thread(
            self._last_save.instead_of, cut, end, self._policy, self._stored_ms
        )
        if last is not None:
            # A file that was not copied may have changed since.
            with suppress(*_ERRORS):
                saved = await self._upload(request, last)
                if saved is not None and saved.state is SaveState.COMPLETE:
                    return saved
        return None

    def _final_cut(self, end: RunEnding) -> SnapshotCut:
        saves = self._saves.scan()
        # Nothing continues from the outputs alone of a run that has finished.
        is_done = end.is_success and not saves.files and not self._policy.in_gang
        has_outputs = self._has_snapshots(saves) and not is_done
        return self._cut(saves, self._outputs.scan() if has_outputs else _NO_FILES, end)

    def _with_notice(self, end: RunEnding) -> RunEnding:
        """Add the stop time from the supervisor's notice file, which the task may have replaced."""
        control = run_tree(self._notice.parent, self._reader.uid)
        with suppress(*_ERRORS, ValueError, LookupError, TypeError, OverflowError, RecursionError):
            status = self._notice.lstat()
            notice = json.loads(
                control.read(FileRef(path=NOTICE_FILE, size=status.st_size), 0, 8192)
            )
            stopped_ms = status.st_mtime_ns / NS_PER_MS
            kill_ms = stopped_ms + (notice["kill_boot_ns"] - notice["term_boot_ns"]) / NS_PER_MS
            out_of_time = end.at_ms >= kill_ms - 100  # The notice is written a little late.
            return changed(end, stopped_ms=stopped_ms, forced=end.forced or out_of_time)
        return end

    # -- storing -----------------------------------------------------------------------------------

    async def _upload(
        self, request: TakeSnapshot, cut: SnapshotCut, *, is_final: bool = False
    ) -> SavedCheckpoint | None:
        """Upload a cut if it has changed. A rank always uploads, because its gang waits."""
        uploader, in_gang = self._uploader, self._policy.in_gang
        files = await asyncio.to_thread(cut.files)
        if not is_final:  # The task is still writing these.
            files = [file for file in files if file.path not in cut.marks.unfinished]
        if not (files or in_gang):
            return None
        started_ns = self._clock.now().boot_ns
        full = snapshot = await self._pack(cut, files)
        entries = tuple(await asyncio.to_thread(full.entries))
        marks = cut.marks
        usable = tuple(entry for entry in entries if entry.path not in marks.unfinished)
        must_offer = in_gang or request.is_forced or self._stored.step > request.above_step
        if entries == self._stored.own and not must_offer and not self._is_confirmed(marks):
            self._safe = set(files)
            return None
        logs_only = await asyncio.to_thread(self._has_same_saves, cut, usable)
        await uploader.upload(cut.tree, full)
        if len(usable) < len(entries):
            snapshot = await self._pack(cut, [f for f in files if f.path not in marks.unfinished])
            await uploader.upload(cut.tree, snapshot)
        uploader.keep_cached(snapshot.blobs)
        newest_ms = await asyncio.to_thread(cut.saved_ms)
        saved = SavedCheckpoint(
            step=request.above_step + 1,
            manifest=snapshot.manifest.sha256,
            size=await asyncio.to_thread(tree_size, usable),
            written_ns=cut.saves.boot_ns(min(newest_ms, cut.saves.at_ms)),
            logs_only=logs_only,
            valid_from_ns=cut.saves.boot_ns(newest_ms) if cut.has_save() else 0,
            valid_until_ns=cut.saves.at_ns,
            state=marks.state,
            outputs_only=not (cut.saves.files or self._command.has_checkpoint_section),
            save_period_ms=marks.period_ms,
            write_ms=self._save_timer.longest_ms,
            upload_ms=1 + (self._clock.now().boot_ns - started_ns) // NS_PER_MS,
        )
        if len(usable) < len(entries):
            saved = changed(saved, full_manifest=full.manifest.sha256, full_size=tree_size(entries))
        await asyncio.to_thread(self._remember, saved.step, cut, usable)
        self._safe = set(files)
        self._behind.clear()
        return saved

    async def _pack(self, cut: SnapshotCut, files: Sequence[ObservedFile]) -> PackedTree:
        """Pack the files. Those in use that were too large to copy are read as they are.

        If one changes in place meanwhile, the snapshot is doubtful. That is better than none, but
        must not replace a snapshot with an exact copy.
        """
        exact = {entry.path for entry in self._stored.own} - self._inexact
        in_use = [
            f for f in files if (f.is_open or f.path in cut.marks.live) and f.path not in exact
        ]
        may_change = {file.path for file in files if file.only_grows} | {f.path for f in in_use}
        packed = await self._uploader.pack(cut, files, may_change)
        await asyncio.to_thread(cut.find_inexact, in_use, cut.tree)
        return packed

    def _is_confirmed(self, marks: SnapshotMarks) -> bool:
        return self._is_doubtful and marks.state is SaveState.COMPLETE

    def _has_same_saves(self, cut: SnapshotCut, entries: Sequence[FileRef]) -> bool:
        """Whether only logs and outputs are new. Without any save, those are the progress."""
        saves = {file.path for file in cut.state_files()}
        if self._policy.in_gang and not cut.has_save():
            return True
        stored = {(entry.path, entry.sha256, entry.symlink) for entry in self._stored.own}
        compared = (entry for entry in entries if entry.path in saves or not saves)
        return all((entry.path, entry.sha256, entry.symlink) in stored for entry in compared)

    def _remember(self, step: int, cut: SnapshotCut, entries: tuple[FileRef, ...]) -> None:
        """Make a snapshot the one that later ones are compared with. Blocks."""
        own = {entry.path for entry in entries}
        borrowed = tuple(entry for entry in self._stored.borrowed if entry.path not in own)
        self._stored = changed(
            self._stored, step=step, own=entries, borrowed=borrowed, live=tuple(cut.marks.live)
        )
        self._policy = changed(self._policy, stored=cut.state_files())
        self._inexact = cut.inexact
        self._stored_ms = cut.saves.at_ms
        self._is_doubtful = cut.marks.state is SaveState.DOUBTFUL
        with suppress(OSError):  # After a restart, the agent then compares with an older one.
            self._stored.write(self._directories)


def _final_offer(
    last_save: SavedCheckpoint | None, final: SavedCheckpoint | None
) -> SavedCheckpoint | None:
    """Prefer the node's copy of the last save. The run's last files are then passed over."""
    if last_save is None or final is None:
        return last_save or final
    manifest = final.full_manifest or final.manifest
    return changed(last_save, full_manifest=manifest, full_size=final.full_size or final.size)


def _with_remedy(error: Exception) -> str:
    if isinstance(error, RefusedError):
        return f"{error} (checkpoint.ignore leaves files out)"
    return str(error)
