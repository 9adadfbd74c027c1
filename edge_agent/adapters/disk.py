"""Measure the disk of the state directory, free space on it, and find out who has filled it.

`edge_agent.domain.disk_space` has the rules.
"""

import asyncio
import errno
import math
import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from edge_agent.domain.disk_space import (
    DiskAmount,
    DiskReading,
    guests_to_stop,
    is_filled_by_tasks,
    reserve_of,
)
from edge_agent.domain.events import DiskReserveUsed, EventSink, RunKey
from edge_agent.drivers import translate
from edge_agent.drivers.start_spec import disk_limit_bytes
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.node_disk.chunk_cache import ChunkCache
from edge_agent.node_disk.directories import LOGS, PRIVATE, Directories, has_entries
from edge_agent.node_disk.directory_cache import DirectoryCache
from edge_agent.supervisor.machine.quota import scan
from edge_agent.supervisor.machine.walk import WalkError, walk
from edge_agent.supervisor.protocol import Body
from intertie.base.logs import logger
from intertie.errors import IntertieError
from intertie.model.names import project_of
from intertie.model.telemetry import DiskProblem
from serverlib.model.agent_session import StartRun

_MIN_CACHE_GROWTH = 1.25
_INTERVAL_S = 1.0
_USAGE_INTERVAL_S = 5.0
_BLAME_INTERVAL_S = 30.0
_RECENT_S = 5.0
"""A run can take this long to exit after a failed write, and may delete its file meanwhile."""
_STALLED_CHECKS = 10
_MAX_HEADROOM_BYTES = 8 << 30
"""Caches make this much space ahead of the runs' writes. Most runs never use all of their limit."""
_BALLAST_FILES = 64
_BALLAST_STEP = 8
_MAX_BALLAST_BYTES = 8 << 20
_PREPARATIONS = ""
"""Stands for a project in the set of those that filled the disk."""

_log = logger(__name__)


def read_disk(directories: Directories, reserve_bytes: int) -> DiskReading:
    """Measure the disk of the state directory. `reserve_bytes` is 0 for the default. Blocks."""
    try:
        status = os.statvfs(directories.state)
        # After an error, ext4 can refuse writes without setting ST_RDONLY.
        with suppress(FileNotFoundError):
            os.close(os.open(directories.crashes, os.O_WRONLY))
    except OSError:
        return DiskReading(is_writable=False)
    total = DiskAmount(status.f_blocks * status.f_frsize, status.f_files)
    return DiskReading(
        free=DiskAmount(status.f_bavail * status.f_frsize, status.f_favail),
        reserve=reserve_of(total, reserve_bytes),
        is_writable=not status.f_flag & os.ST_RDONLY,
    )


def read_with_ballast(directories: Directories, reserve_bytes: int) -> DiskReading:
    """Measure the disk, and hold some of its space until it is exhausted. Blocks.

    Nothing keeps the owner out of the reserve. The released space lets the journals record how the
    runs ended. It is released in steps, because a process that still writes takes the first ones.
    """
    reading = read_disk(directories, reserve_bytes)
    ballast = directories.ballast
    size = min(reading.reserve.size // 4, _MAX_BALLAST_BYTES)
    with suppress(OSError):  # The next call tries again.
        if reading.is_exhausted:
            (ballast / "complete").unlink(missing_ok=True)
            for path in list(ballast.iterdir())[:_BALLAST_STEP]:
                path.unlink()
        elif reading.spare.size > size and reading.free.inodes >= 2 * reading.reserve.inodes:
            _create_ballast(ballast, size)
    return reading


def _create_ballast(directory: Path, size: int) -> None:
    if (directory / "complete").exists():
        return
    directory.mkdir(PRIVATE, exist_ok=True)
    for number in range(_BALLAST_FILES):
        with (directory / str(number)).open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, size // _BALLAST_FILES)
    (directory / "complete").touch()


@dataclass(eq=False, kw_only=True)
class DiskMonitor:
    """Keeps `capacity_bytes` and `problem` up to date. Call `check` before reading them."""

    directories: Directories
    reserve_bytes: int
    """The setting `capacity.disk_reserve`."""
    chunks: ChunkCache
    max_chunk_bytes: int
    """The setting `cache`."""
    trees: DirectoryCache
    supervisor: SupervisorSession
    commands: Callable[[], Sequence[StartRun]]
    """Returns the start commands of all runs that have files on the node."""
    has_journal: Callable[[], bool]
    post: EventSink

    def __post_init__(self) -> None:
        self.capacity_bytes = 0
        """The space for all runs together, including what they have already written."""
        self.problem: DiskProblem | None = None
        """What the operator must fix. A disk that tasks have filled has no problem."""
        self._lock = asyncio.Lock()
        self._time = asyncio.get_running_loop().time
        self._used: dict[RunKey, int] = {}
        self._used_at = -math.inf
        self._used_before_shortage: dict[RunKey, int] = {}
        self._available = DiskAmount()
        """The most that tasks and caches could have had since the node was last idle."""
        self._blamed: set[str] = set()
        """The projects that caused the latest shortage."""
        self._blame_at = -math.inf
        self._exhaustion: DiskProblem | None = None
        self._exhausted_at = -math.inf
        self._checks_without_journal = 0

    def is_stalled(self) -> bool:
        """Return whether a journal has been unwritable for several seconds."""
        return self._checks_without_journal >= _STALLED_CHECKS

    async def run(self, on_cache_growth: Callable[[], None]) -> None:
        """Check the disk until cancelled."""
        while True:
            await asyncio.sleep(_INTERVAL_S)
            # A supervisor refuses connections while it cannot write its own journal.
            if not self.has_journal() or (self.problem and not self.supervisor.is_up.is_set()):
                self._checks_without_journal += 1
            else:
                self._checks_without_journal = 0
            reading = await self.check()
            free_bytes = reading.free.size + self.chunks.used_bytes
            capacity = min(self.trees.max_bytes, self.trees.used_bytes() + free_bytes)
            if capacity > self.trees.capacity_bytes * _MIN_CACHE_GROWTH:
                self.trees.capacity_bytes = capacity
                on_cache_growth()

    async def explain_failure(self, key: RunKey) -> DiskProblem | None:
        """Return the problem that has just made writes fail, unless the run's project caused it."""
        if self._lock.locked() or (await self._read()).is_exhausted:
            await self.check(must_blame=True)
        is_recent = self._time() - self._exhausted_at < _RECENT_S
        return self._exhaustion if is_recent and project_of(key.task) not in self._blamed else None

    async def check(self, *, must_blame: bool = False) -> DiskReading:
        """Measure the disk and shrink the caches. Return the reading after that."""
        async with self._lock:
            commands = {RunKey(each.task, each.token): each for each in self.commands()}
            used = await self._used_bytes(commands)
            promised = sum(command.disk for command in commands.values()) - used
            before = await asyncio.to_thread(
                read_with_ballast, self.directories, self.reserve_bytes
            )
            self.trees.reserve_bytes = before.reserve.size
            reading = await self._shrink_caches(before, min(promised, _MAX_HEADROOM_BYTES))
            evictable = self.trees.used_bytes() - self.trees.pinned_bytes()
            evictable += self.chunks.used_bytes
            self.capacity_bytes = reading.capacity_bytes(used + evictable)
            self._update_available(reading, used + self.chunks.used_bytes + self.trees.used_bytes())
            shortage = before.problem if before.is_exhausted else reading.problem
            if shortage is None:
                self._blame_at = -math.inf
            elif self._time() >= self._blame_at or (must_blame and before.is_exhausted):
                await self._blame(shortage, commands)
                if reading.problem is not None:  # A task may have deleted its files meanwhile.
                    before = reading = await self._read()
            if before.is_exhausted:
                self._exhaustion = before.problem
                self._exhausted_at = self._time()
            self._set_problem(None if self._blamed and reading.is_writable else reading.problem)
            self._protect_reserve(reading, commands)
            return reading

    def _protect_reserve(self, reading: DiskReading, commands: dict[RunKey, StartRun]) -> None:
        """Stop the guests that keep writing. The owner may have taken space promised to them."""
        if reading.problem is not DiskProblem.NO_SPACE:
            self._used_before_shortage = dict(self._used)
            return
        written = {
            key: size - self._used_before_shortage.setdefault(key, size)
            for key, size in self._used.items()
            if commands[key].is_guest
        }
        for key in guests_to_stop(written, reading.reserve.size):
            self.post(DiskReserveUsed(key=key, is_blamed=project_of(key.task) in self._blamed))

    def _set_problem(self, problem: DiskProblem | None) -> None:
        if problem is None and self._checks_without_journal >= _STALLED_CHECKS // 2:
            problem = DiskProblem.NOT_WRITABLE  # statvfs shows neither I/O errors nor user quotas.
        if problem is not None and problem is not self.problem:
            # A support bundle keeps the system's text.
            code = errno.EROFS if problem is DiskProblem.NOT_WRITABLE else errno.ENOSPC
            _log.warning("the disk can take no runs", problem=problem, error=os.strerror(code))
        self.problem = problem

    async def _read(self) -> DiskReading:
        return await asyncio.to_thread(read_disk, self.directories, self.reserve_bytes)

    async def _ask(self, operation: str, key: RunKey, command: StartRun) -> Body:
        """Return the supervisor's reply about a run, or nothing if the run has no process."""
        with suppress(IntertieError):
            return await self.supervisor.call(operation, translate.run_fields(key, command.run))
        return {}

    async def _used_bytes(self, commands: dict[RunKey, StartRun]) -> int:
        """Return what the runs have written within their limits."""
        self._used = {key: self._used.get(key, 0) for key in commands}
        if self._time() - self._used_at >= _USAGE_INTERVAL_S:
            self._used_at = self._time()
            for key, command in commands.items():
                if reply := await self._ask("usage", key, command):
                    self._used[key] = min(reply["usage"]["disk_bytes"] or 0, command.disk)
        return sum(self._used.values())

    async def _shrink_caches(self, reading: DiskReading, headroom_bytes: int) -> DiskReading:
        # Chunks take half of what the runs leave, so they have gone before any directory goes.
        share = (reading.spare.size + self.chunks.used_bytes - headroom_bytes) // 2
        self.chunks.max_bytes = 0 if reading.problem else min(share, self.max_chunk_bytes or share)
        if self.chunks.used_bytes > max(self.chunks.max_bytes, 0):
            await self.chunks.trim()
            reading = await self._read()
        try:
            self.trees.discard()  # The last run of a stale entry may have ended.
            while reading.is_writable and (reading.problem or reading.spare.size < headroom_bytes):
                if not await self.trees.evict():
                    break
                reading = await self._read()
        except OSError as exc:
            _log.warning("cannot shrink the caches", error=str(exc))
        return reading

    def _update_available(self, reading: DiskReading, held_bytes: int) -> None:
        if reading.is_writable and not has_entries(str(self.directories.runs)):
            self._available = DiskAmount()
        if reading.problem is None:
            self._available = DiskAmount(
                max(self._available.size, reading.spare.size + held_bytes),
                max(self._available.inodes, reading.spare.inodes),
            )

    async def _blame(self, problem: DiskProblem, commands: dict[RunKey, StartRun]) -> None:
        """Scan the files now, because a task can fill a disk between the supervisor's scans."""
        directories = self.directories
        # The files of a run that was stopped for its disk use take a while to disappear.
        blamed = set(self._blamed) if self._time() < self._blame_at else set()
        try:
            for key, command in commands.items():
                pids = (await self._ask("processes", key, command)).get("pids", ())
                if await asyncio.to_thread(self._exceeds_limit, key, command, pids):
                    blamed.add(project_of(key.task))
            roots = (directories.runs, directories.trees, directories.cache)
            is_shared = not blamed and is_filled_by_tasks(
                problem, await asyncio.to_thread(_allocated, roots), self._available
            )
        except WalkError, OSError:  # A task can make a scan fail.
            is_shared = True
        if is_shared:
            blamed = {_PREPARATIONS, *(project_of(key.task) for key in commands)}
        self._blamed = blamed
        self._blame_at = self._time() + _BLAME_INTERVAL_S if blamed else math.inf
        if blamed:
            _log.warning("tasks have filled the disk", projects=sorted(blamed - {_PREPARATIONS}))

    def _exceeds_limit(self, key: RunKey, command: StartRun, pids: Iterable[int]) -> bool:
        run = self.directories.for_run(key)
        limit = disk_limit_bytes(command, run) or math.inf
        return any(total > limit for total in scan((run.root,), f"{run.root}/{LOGS}", pids))


def _allocated(roots: Iterable[Path]) -> DiskAmount:
    """Return what the files below some directories occupy. Blocks, and raises WalkError."""
    size = 0
    inodes = 0
    for root in roots:
        for status in filter(None, walk(str(root))):
            size += status.st_blocks * 512 // max(1, status.st_nlink)
            inodes += 1
    return DiskAmount(size, inodes)
