"""Upload snapshots of checkpoint directories. `edge_agent.domain.snapshot` decides when."""

import asyncio
import json
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from edge_agent.data.checkpoints import S3Snapshots
from edge_agent.data.transfers import Transfers
from edge_agent.domain.events import RunKey, SavedCheckpoint, TakeSnapshot
from edge_agent.domain.snapshot import (
    FileSelection,
    ObservedFile,
    RunEnding,
    SnapshotPolicy,
    is_log,
)
from edge_agent.run_files.blobs import RegionBlobs
from edge_agent.run_files.chunks import ChunkReader
from edge_agent.run_files.directories import INSIDE, Directories, RunDirectories
from edge_agent.run_files.image_users import run_tree
from edge_agent.run_files.observer import DirectoryScan, Observer
from edge_agent.run_files.progress import report_blocked
from edge_agent.run_files.sources import Bytes, task_files
from edge_agent.staging.bulkhead import Bulkhead
from edge_agent.staging.home_save import HomeSaver
from edge_agent.supervisor.machine.process import NOTICE_FILE
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.logs import logger
from intertie.base.values import Value, changed
from intertie.errors import IntertieError
from intertie.model.agent_session import StartRun
from intertie.model.chunks import CHUNK_BYTES, digest_of_chunks
from intertie.model.manifest import (
    EMPTY_MANIFEST,
    MAX_BYTES,
    MAX_FILES,
    Manifest,
    count_directories,
    encode_manifest,
    tree_size,
)
from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated
from intertie.tree.bundle import Bundle, bundle_small_files
from intertie.tree.reader import RefusedError

POLL_S = 0.2
POLL_S_PER_FILE = 0.002
"""A large tree is scanned less often, so that polling takes a few percent of a core."""
_REST_FACTOR = 10
"""The pause after a scan is at least this multiple of its CPU time."""
_MIN_CORES = 0.1
_REPORT_AFTER = 3
"""A single attempt also fails if the task just deletes an old file."""
_REPORT_WAIT_NS = 600_000 * NS_PER_MS
"""The user is told when the directory has been incomplete for this long."""
_ERRORS = (RefusedError, IntertieError, OSError)

_log = logger(__name__)


class Restored(Value, frozen=True, kw_only=True):
    """What staging put into the directory; kept on disk to survive a restart of the agent.

    `borrowed` are files of other ranks. They stay out of this rank's snapshots unless it changes
    them, or its stale copies would hide the owner's newer versions. An added `last.ckpt` is
    borrowed for the same reason.
    """

    step: int = 0
    own: tuple[FileRef, ...] = ()
    borrowed: tuple[FileRef, ...] = ()
    provisional: bool = False
    warnings: tuple[str, ...] = ()

    @property
    def borrowed_bytes(self) -> int:
        """The most space that `borrowed` take. It does not count towards `resources.disk`."""
        entries = len(self.borrowed) + count_directories(self.borrowed)
        return tree_size(self.borrowed) + entries * ENTRY_BYTES

    def write(self, directories: RunDirectories) -> None:
        """Store it where the task cannot change it. Blocks."""
        Path(directories.restored).write_bytes(msgspec.json.encode(self))

    @staticmethod
    def read(directories: RunDirectories) -> "Restored":
        """Load it; empty if nothing was restored. Blocks."""
        try:
            return msgspec.json.decode(Path(directories.restored).read_bytes(), type=Restored)
        except (OSError, msgspec.DecodeError):
            return Restored()


class CheckpointUploader:
    """The snapshotters of all runs of this node."""

    def __init__(
        self,
        directories: Directories,
        blobs: RegionBlobs,
        transfers: Transfers,
        clock: Clock,
        bulkhead: Bulkhead,
    ) -> None:
        self._bulkhead = bulkhead
        self._directories = directories
        self._transfers = transfers
        self._blobs = blobs
        self._clock = clock
        self._runs: dict[RunKey, Snapshotter] = {}
        self._homes: dict[RunKey, HomeSaver] = {}

    def for_run(self, key: RunKey, slot: int) -> "Snapshotter":
        """Return the snapshotter of a staged run. It is kept until `release`."""
        if key not in self._runs:
            directories, uid = self._directories.for_run(key), self._directories.uid(slot)
            self._runs[key] = Snapshotter(
                directories, uid, self._blobs, self._transfers, self._clock, self._bulkhead
            )
        return self._runs[key]

    def for_home(self, key: RunKey, slot: int) -> HomeSaver:
        """Like `for_run`, for a workspace."""
        if key not in self._homes:
            tree = run_tree(self._directories.for_run(key).checkpoint, self._directories.uid(slot))
            self._homes[key] = HomeSaver(tree, self._blobs, self._clock)
        return self._homes[key]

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
    """Observes one run's checkpoint directory and uploads snapshots of it."""

    def __init__(
        self,
        directories: RunDirectories,
        uid: int | None,
        blobs: RegionBlobs,
        transfers: Transfers,
        clock: Clock,
        bulkhead: Bulkhead,
    ) -> None:
        self._bulkhead = bulkhead
        self._blobs = blobs
        self._clock = clock
        self._notice = Path(directories.control, NOTICE_FILE)
        self._tree = run_tree(directories.checkpoint, uid, INSIDE.checkpoint)
        self._s3 = S3Snapshots(transfers, self._tree)
        self._restored = restored = Restored.read(directories)
        self._borrowed = {entry.path for entry in restored.borrowed}
        self._observer = Observer(
            self._tree,
            (*restored.own, *restored.borrowed),
            clock,
            MAX_FILES + len(restored.borrowed),
        )
        self._digests: dict[ObservedFile, FileRef] = {}
        self._chunks: dict[str, tuple[str, ...]] = {}
        self._hashing_s = 0.0
        """The CPU time of the hashing for the current attempt."""
        self._uploaded = restored.own
        self._packed: tuple[Sequence[FileRef], Sequence[FileRef], Sequence[Bundle]] = ((), (), ())
        self._scans: asyncio.Queue[DirectoryScan] = asyncio.Queue(1)
        self._polling: asyncio.Task[None] | None = None

    def close(self) -> None:
        """Stop polling."""
        if self._polling is not None:
            self._polling.cancel()

    async def upload_next(self, request: TakeSnapshot) -> SavedCheckpoint:
        """Wait until the running task has a new complete state, and upload it."""
        self._polling = self._polling or asyncio.create_task(self._watch(request.key))
        policy, failures = self._policy(request), 0
        self._hashing_s, cores = 0.0, max(request.command.cpu / 1000, _MIN_CORES)
        usable_ns = self._clock.now().boot_ns
        while True:
            # A task can make every attempt useless, so they get a fraction of the run's own CPU.
            await asyncio.sleep(self._hashing_s * _REST_FACTOR / cores)
            self._hashing_s = 0.0
            observation = await self._scans.get()
            if os.path.lexists(self._notice):
                continue  # A writer may just have been killed. `upload_final` handles that.
            try:
                own = self._own(observation)
                select = partial(
                    policy.while_running, own, observation.at_ms, observation.removed_ms
                )
                # Most tasks write no checkpoint, and a thread would cost more than the work.
                selection = await asyncio.to_thread(select) if own else select()
                if saved := await self._upload(request, selection, observation):
                    return saved
                if selection.files is not None:
                    usable_ns = observation.at_ns
                elif observation.at_ns - usable_ns > _REPORT_WAIT_NS:
                    usable_ns = observation.at_ns
                    report_blocked(selection.warning)
            except _ERRORS as exc:
                _log.warning("snapshot failed", run=str(request.key), why=str(exc))
                failures += 1
                if failures >= _REPORT_AFTER:
                    report_blocked(str(exc))
                await asyncio.sleep(min(failures * POLL_S, 60))

    async def upload_final(
        self, request: TakeSnapshot, end: RunEnding
    ) -> tuple[SavedCheckpoint | None, list[str]]:
        """Upload what an ended run left, if it is complete. Also returns warnings for the user."""
        self.close()
        saved, warnings = None, list(self._restored.warnings)
        try:
            observation = await asyncio.to_thread(self._observer.scan)
            policy, end = self._policy(request), self._with_notice(end)
            selection = await asyncio.to_thread(
                policy.after_exit, self._own(observation), end, observation.removed_ms
            )
            if selection.files is None:
                raise RefusedError(selection.warning)
            saved = await self._upload(request, selection, observation)
            warnings += filter(None, [selection.warning])
            if observation.skipped:
                warnings.append(f"not saved: {abbreviated(observation.skipped)}")
        except _ERRORS as exc:
            warnings.append(f"the last changes were not saved: {exc}")
        return saved, [f"checkpoint: {warning}" for warning in warnings]

    async def _watch(self, key: RunKey) -> None:
        with self._bulkhead.catch(key, "snapshot"):
            await self._poll()

    async def _poll(self) -> None:
        files = 0
        while True:
            rest_s = max(files * POLL_S_PER_FILE, self._observer.last_cpu_s * _REST_FACTOR)
            await asyncio.sleep(max(POLL_S, rest_s))
            try:
                observation = await asyncio.to_thread(self._observer.scan)
            except RefusedError as exc:
                files = MAX_FILES
                report_blocked(str(exc))
            except OSError:
                pass  # Files can vanish during a scan. `upload_final` reports a lasting error.
            else:
                files = len(observation.files) + len(observation.skipped)
                if self._scans.full():
                    self._scans.get_nowait()
                self._scans.put_nowait(observation)

    def _policy(self, request: TakeSnapshot) -> SnapshotPolicy:
        restored = self._restored
        restored_good = bool(restored.step) and not restored.provisional
        return SnapshotPolicy(
            settle_ms=request.command.checkpoint_settle_ms,
            has_good=restored_good or request.offered not in ("", EMPTY_MANIFEST),
            in_gang=request.command.nodes > 1,
            rank=request.command.rank,
        )

    def _own(self, observation: DirectoryScan) -> list[ObservedFile]:
        return [f for f in observation.files if f.changed_ms or f.entry.path not in self._borrowed]

    def _with_notice(self, end: RunEnding) -> RunEnding:
        """Add the stop time from the supervisor's notice file, which the task may have replaced."""
        control = run_tree(self._notice.parent, self._tree.uid)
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

    async def _upload(
        self, request: TakeSnapshot, selection: FileSelection, scan: DirectoryScan
    ) -> SavedCheckpoint | None:
        """Upload a selection if it has changed. A rank always uploads, because its gang waits."""
        in_gang = request.command.nodes > 1
        if selection.files is None or not (selection.files or in_gang):
            return None
        if len(selection.files) > MAX_FILES:
            raise RefusedError(f"there are more than {MAX_FILES} files")
        files = await self._hash(selection.files, request.command)
        if not in_gang and not request.offered and files == self._restored.own:
            return None
        if files != self._packed[0]:
            self._packed = files, *await asyncio.to_thread(bundle_small_files, self._tree, files)
        _, listed, bundles = self._packed
        snapshot = Manifest(
            files=tuple(listed), provisional=selection.provisional, chunks=self._chunks
        )
        manifest = Bytes(await asyncio.to_thread(encode_manifest, snapshot))
        if not in_gang and manifest.sha256 == request.offered:
            return None
        if manifest.size > MAX_BYTES:
            raise RefusedError(f"the list of files exceeds {MAX_BYTES} bytes")
        # Uploads verify digests, so a file that changes from here on fails the upload.
        # The chunks that `_hash` has sent are read again only if the region has lost them.
        separate = await asyncio.to_thread(
            task_files, self._tree, listed[len(bundles) :], self._chunks
        )
        logs_only = await asyncio.to_thread(self._only_logs_changed, files)
        state = (f.changed_ms for f in selection.files if not is_log(f.entry.path))
        newest_ms = await asyncio.to_thread(lambda: int(max(state, default=0)))
        if request.command.checkpoint_uri:
            now_ms = self._clock.now().utc_ms
            await self._s3.upload(
                request.command, manifest, separate, bundles, now_ms, logs_only=logs_only
            )
        else:
            await self._blobs.upload([*bundles, *separate, manifest])
        self._uploaded = files
        now = self._clock.now()
        age_ms = max(0, now.utc_ms - newest_ms)
        return SavedCheckpoint(
            step=request.above_step + 1,
            manifest=manifest.sha256,
            size=tree_size(files),
            written_ns=now.boot_ns - age_ms * NS_PER_MS,
            logs_only=logs_only,
            valid_from_ns=scan.boot_ns(max(newest_ms, scan.removed_ms)),
            valid_until_ns=scan.at_ns,
        )

    def _only_logs_changed(self, files: Sequence[FileRef]) -> bool:
        return all(is_log(entry.path) for entry in set(files) ^ set(self._uploaded))

    async def _hash(self, files: Sequence[ObservedFile], command: StartRun) -> tuple[FileRef, ...]:
        """Return the entries with digests, reading only files that changed.

        The chunks of large files go to the region while they are read.
        """
        digests, small, large = await asyncio.to_thread(self._split, files, command.disk)
        digests.update(await asyncio.to_thread(self._hash_small, small))
        reader = ChunkReader(self._tree, None if command.checkpoint_uri else self._blobs.send_chunk)
        inodes: dict[str, str] = {}
        try:
            for file in large:
                entry = file.entry
                if (inode := entry.hardlink or entry.path) not in inodes:
                    chunks = await reader.digests(entry, may_grow=is_log(entry.path))
                    inodes[inode] = digest_of_chunks(chunks)
                    self._chunks[inodes[inode]] = chunks
                digests[file] = changed(entry, sha256=inodes[inode])
        finally:
            self._hashing_s += reader.cpu_s
        self._digests, stale = await asyncio.to_thread(self._unchanged, digests, [*small, *large])
        in_use = {entry.sha256 for entry in self._digests.values()}
        self._chunks = {key: chunks for key, chunks in self._chunks.items() if key in in_use}
        if stale:
            raise RefusedError(f"{stale[0]!r} changed while it was read")
        return await asyncio.to_thread(tuple, map(digests.__getitem__, files))

    def _split(
        self, files: Sequence[ObservedFile], max_bytes: int
    ) -> tuple[dict[ObservedFile, FileRef], list[ObservedFile], list[ObservedFile]]:
        """Return the known digests, and the small and the large files that are new. Blocks."""
        if (size := tree_size(file.entry for file in files)) > max_bytes:
            raise RefusedError(f"the files have {size} bytes; resources.disk allows {max_bytes}")
        digests = {file: entry for file in files if (entry := self._digests.get(file))}
        new = [file for file in files if file not in digests]
        small = [file for file in new if file.entry.size <= CHUNK_BYTES]
        return digests, small, [file for file in new if file.entry.size > CHUNK_BYTES]

    def _hash_small(self, files: Sequence[ObservedFile]) -> dict[ObservedFile, FileRef]:
        started_s = time.thread_time()
        try:
            hashed = self._tree.with_digests(self._relocatable(file.entry) for file in files)
        finally:
            if files:
                self._hashing_s = time.thread_time() - started_s
        return dict(zip(files, hashed, strict=True))

    def _unchanged(
        self, digests: dict[ObservedFile, FileRef], new: Sequence[ObservedFile]
    ) -> tuple[dict[ObservedFile, FileRef], list[str]]:
        """Return the digests that still hold, and the paths that have changed meanwhile. Blocks."""
        stale = set(new) - set(self._observer.scan().files) if new else set()
        stale = {file for file in stale if not is_log(file.entry.path)}
        kept = {file: entry for file, entry in digests.items() if file not in stale}
        return kept, sorted(file.entry.path for file in stale)

    def _relocatable(self, entry: FileRef) -> FileRef:
        """Make an absolute link into the directory relative: the next attempt has another path."""
        if not Path(entry.symlink).is_relative_to(self._tree.root):
            return entry
        parent = (self._tree.root / entry.path).parent
        return changed(entry, symlink=os.path.relpath(entry.symlink, parent))
