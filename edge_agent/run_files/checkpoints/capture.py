"""Capture the disk of a running task at one instant.

The files are listed and pinned while the task runs. A second scan then pins what has changed since.
That scan shows one instant if the task was frozen throughout, or if it finds no change at all. The
ranks of a gang meet between their two scans, so that they share the instant. A rank that mounts
shared directories drains its writes before that, and stays frozen during rank 0's second scan.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, nullcontext, suppress

from edge_agent.domain.events import RunKey
from edge_agent.domain.snapshot import SnapshotStep, quoted
from edge_agent.node_disk.directories import RunDirectories
from edge_agent.run_files.checkpoints.disk_scan import DiskScan, DiskScanner
from edge_agent.run_files.checkpoints.pins import PinnedFiles
from edge_agent.run_files.checkpoints.writers import FileWriters
from edge_agent.run_files.contents.shared import drain_writes, shared_entries
from edge_agent.supervisor.machine.freezes import MAX_FREEZE_NS
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.spec import FileRef
from intertie.tree.packer import PackMemo, plan_tree
from intertie.tree.paths import ParentCache
from intertie.tree.reader import RefusedError
from serverlib.model.agent_session import StartRun

_IDLE_MS = 2_000
"""A program that has written nothing for this long is first tried without a pause."""
_ATTEMPTS_WITH_SHORT_PAUSE = 2
_GAP_SEARCH_MS = 2_000
_GAP_POLL_S = 0.05
_MIN_FREEZE_MS = 5_000
_MIN_COPY_BYTES_PER_MS = 20_000

Freeze = Callable[[RunKey, int], AbstractAsyncContextManager[Callable[[], bool]]]
"""See `TaskDriver.frozen`."""
Meet = Callable[[SnapshotStep], Awaitable[bool]]
"""Waits until all ranks have reached a step. Returns False if one has given up."""


class DiskCapture:
    """Captures the disk of one run.

    Attributes:
        paused_ms: How long the last attempt froze the run.
        attempts: The caller resets this when all ranks have an instant. Each repetition accepts a
            longer pause, so that one of them succeeds.
    """

    def __init__(
        self,
        key: RunKey,
        scanner: DiskScanner,
        clock: Clock,
        freeze: Freeze,
        meet: Meet,
        command: StartRun,
        directories: RunDirectories,
    ) -> None:
        self._key = key
        self._scanner = scanner
        self._clock = clock
        self._freeze = freeze
        self._meet = meet
        self._nodes = command.nodes
        self._directories = directories
        self._is_serving = bool(shared_entries(command)) and command.rank == 0
        self._has_mounts = bool(shared_entries(command)) and command.rank > 0
        self._holds_ranks = False
        self._has_freezer = True
        self.attempts = 0
        self.paused_ms = 0.0

    async def capture(self, first: DiskScan, memo: PackMemo, pins: PinnedFiles) -> DiskScan | None:
        """Return a scan of one instant, whose files `pins` then holds. None if a rank has given up.

        `first` is a recent scan. The files of the parts in `memo` are not read again.

        Raises:
            RefusedError: No exact snapshot was possible; the message says why.
            OSError: The disk cannot be read.
        """
        try:
            scan = await self._capture(first, memo, pins)
        except RefusedError, OSError:
            await self._release_ranks()
            raise
        return scan if await self._release_ranks() else None

    async def _release_ranks(self) -> bool:
        """Let the ranks that wait for rank 0 continue. Return False if one has not waited."""
        if not self._holds_ranks:
            return True
        return await self._meet(SnapshotStep.SCANNED)

    async def _capture(self, first: DiskScan, memo: PackMemo, pins: PinnedFiles) -> DiskScan | None:
        self._holds_ranks = False
        self.paused_ms = 0
        self.attempts += 1
        files = first.tracked.values()
        volatile_bytes = sum(file.entry.size for file in files if file.is_volatile)
        idle_ms = first.at_ms - first.newest_ns / NS_PER_MS
        is_busy = idle_ms < _IDLE_MS + 10_000 * first.cpu_s or volatile_bytes > CHUNK_BYTES
        must_freeze = is_busy or self.attempts > 1 or self._has_mounts
        will_freeze = must_freeze and self._has_freezer
        postponed = await in_thread_to_end(self._pin_new, first, memo, pins, will_freeze)
        if not self._has_freezer:  # The less time between the last two scans, the better.
            first = await in_thread_to_end(self._scan_and_pin, first, pins)
        if not await self._meet(SnapshotStep.PINNED):
            return None
        changed_bytes = sum(file.entry.size for file in files)
        max_ms = (
            _MIN_FREEZE_MS + int(10_000 * first.cpu_s) + changed_bytes // _MIN_COPY_BYTES_PER_MS
        )
        if self._has_mounts:  # Only rank 0 knows how long its files take.
            max_ms = MAX_FREEZE_NS // NS_PER_MS
        started_ns = self._clock.now().boot_ns
        frozen = self._freeze(self._key, max_ms) if must_freeze else nullcontext(lambda: False)
        async with frozen as is_frozen:
            if must_freeze:
                self._has_freezer = is_frozen()
            # A stalled link must not lengthen the interval. The failing rank backs off instead.
            is_counted = not (self._is_serving or self._has_mounts)
            try:
                if not await self._meet_frozen():
                    return None
                self._holds_ranks = self._is_serving
                if self._has_mounts:  # Rank 0 counts the time that this rank has waited.
                    started_ns = self._clock.now().boot_ns
                is_counted = True
                await in_thread_to_end(_pin, pins, first, postponed)
                # The scans of a gang's ranks must overlap, so one rank cannot repeat its own.
                if not self._has_freezer and self._nodes == 1:
                    return await self._finish_between_writes(first, pins)
                return await in_thread_to_end(self._finish, first, pins, is_frozen)
            finally:
                if must_freeze and self._has_freezer and is_counted:
                    self.paused_ms = (self._clock.now().boot_ns - started_ns) / NS_PER_MS

    async def _meet_frozen(self) -> bool:
        """A rank with mounts meets twice: before and after rank 0 has scanned them."""
        if self._has_mounts:
            await drain_writes(self._directories)
            return await self._meet(SnapshotStep.FROZEN) and await self._meet(SnapshotStep.SCANNED)
        return await self._meet(SnapshotStep.FROZEN)

    async def _finish_between_writes(self, first: DiskScan, pins: PinnedFiles) -> DiskScan:
        """Try several times, because the caller would first wait minutes for a quiet moment."""
        until_ns = self._clock.now().boot_ns + _GAP_SEARCH_MS * NS_PER_MS
        while self._clock.now().boot_ns < until_ns:
            with suppress(RefusedError):
                return await in_thread_to_end(self._finish, first, pins, lambda: False)
            await asyncio.sleep(_GAP_POLL_S)
            first = await in_thread_to_end(self._scan_and_pin, first, pins)
        return await in_thread_to_end(self._finish, first, pins, lambda: False)

    def _pin_new(
        self, scan: DiskScan, memo: PackMemo, pins: PinnedFiles, will_freeze: bool
    ) -> list[FileRef]:
        """Pin what the upload will read, and return the resting files to copy during the freeze."""
        plan = plan_tree(scan.listing(), memo)
        written = [
            scan.tracked[entry.path] for entry in plan.unpacked() if entry.path in scan.tracked
        ]
        now, postponed = list[FileRef](), list[FileRef]()
        for file in sorted(written, key=lambda file: -file.ctime_ns):  # New files may go soon.
            if will_freeze and file.is_volatile:
                continue
            # If a copy takes longer than the program rests, it always ends within the next save.
            is_slow = file.is_overwritten and file.entry.size > CHUNK_BYTES
            if will_freeze and is_slow and self.attempts > _ATTEMPTS_WITH_SHORT_PAUSE:
                postponed.append(file.entry)
            else:
                now.append(file.entry)
        _pin(pins, scan, now)
        _pin(pins, scan, (entry for entry in plan.unpacked() if entry.path not in scan.tracked))
        return postponed

    def _scan_and_pin(self, first: DiskScan, pins: PinnedFiles) -> DiskScan:
        second = self._scanner.scan(is_urgent=True)
        _pin(pins, second, _differences(first, second))
        return second

    def _finish(
        self, first: DiskScan, pins: PinnedFiles, is_frozen: Callable[[], bool]
    ) -> DiskScan:
        if is_frozen():
            second = self._scan_and_pin(first, pins)
            if self._is_serving and self._scanner.scan(is_urgent=True).digest != second.digest:
                raise RefusedError("a rank that its node cannot pause keeps changing shared files")
            if not is_frozen():
                raise RefusedError("the files could not be copied within one pause")
            return second
        second = self._scanner.scan(is_urgent=True)
        with ParentCache(pins.root) as parents:
            files = (each for each in _differences(first, second) if each.size)
            changing = [each.path for each in files if not pins.equals_disk(parents, each)]
        if changing or second.digest != first.digest:
            what = quoted(changing) or "a directory"
            raise RefusedError(f"{what} keeps changing, and this node cannot pause the task")
        return second


async def in_thread_to_end[**P, T](work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Like `asyncio.to_thread`, but a cancelled caller waits, as it then closes the descriptors."""
    running = asyncio.ensure_future(asyncio.to_thread(work, *args, **kwargs))
    try:
        return await asyncio.shield(running)
    finally:
        await asyncio.gather(running, return_exceptions=True)


def _differences(first: DiskScan, second: DiskScan) -> Iterable[FileRef]:
    """Yield the entries whose content may not be what it was at the first scan."""
    for path, file in second.tracked.items():
        before = first.tracked.get(path)
        if before is None or before.is_volatile or file.is_volatile or not file.is_same(before):
            yield file.entry


def _pin(pins: PinnedFiles, scan: DiskScan, entries: Iterable[FileRef]) -> None:
    writers, linked = FileWriters(pins), set[str]()
    with ParentCache(pins.root) as parents:
        for entry in entries:
            if entry.size and entry.hardlink not in linked:
                pins.pin(parents, entry, scan.tracked.get(entry.path), writers)
            if entry.hardlink:
                linked.add(entry.hardlink)
