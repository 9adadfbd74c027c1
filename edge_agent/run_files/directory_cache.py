"""A bounded LRU cache of directories: unpacked images, Python environments and remote inputs.

    ROOT/                 0711
      KEY.RANDOM/         0711   the random part keeps other users from finding the entry
        content/          what the builder made; runs get it read-only
        boot-ID           the boot in which the build started
        entry.json        written when the build has finished
        synced            written when the content is on disk

A run pins an entry with a file in its own directory. The pin therefore survives a restart of the
agent, and disappears with the run.
"""

import asyncio
import ctypes
import glob
import hashlib
import itertools
import json
import math
import os
import secrets
import shutil
import stat
import threading
from collections import Counter
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Container,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path
from weakref import WeakValueDictionary

import msgspec

from edge_agent.run_files.cache_merge import link_tree
from edge_agent.run_files.directories import LOGS, PRIVATE, TRAVERSABLE, Directories, has_entries
from edge_agent.run_files.preparation import PREPARED_SHARE, Preparation
from edge_agent.run_files.privileges import SET_ID, strip_privileges
from edge_agent.run_files.steps import StagingContext
from edge_agent.run_files.trees import remove_tree
from edge_agent.supervisor.machine import project_quota
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES, ProjectQuota
from edge_agent.supervisor.machine.quota import MAX_FAILED_SCANS
from edge_agent.supervisor.machine.walk import WalkError, walk
from intertie.base.logs import logger
from intertie.base.values import Value, changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.agent_session import StartRun
from intertie.model.names import TaskName
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.units import format_size

NEEDED_BYTES = "needed_bytes"
"""The key of an entry's size in the metadata of a CACHE_FULL error."""
_PIN = "pin-"
_FAMILY_CHARS = 24
_MAX_TAGS = 4
_MIN_GROWTH = 1.25
_MAX_OWNERS = 2_000
_MAX_UNUSED_LINKED = 8
"""Unused entries that stay linked to a borrowed directory. Each build must scan them."""
_NOT_RESUMED = frozenset({Reason.CACHE_FULL, Reason.INVALID_FIELD})

_log = logger(__name__)

Build = Callable[[Path], Awaitable[None]]
"""Fills a directory. It raises if the content is incomplete."""
_Links = tuple[tuple[tuple[str, ...], int], ...]
"""The files that an entry shares with older ones, in groups: the directory names of the entries
that have a group, and its bytes."""


class _Record(Value, frozen=True, kw_only=True):
    size: int
    blob: str
    """The digest of the uploaded blob that it was made from, if any."""
    tags: tuple[str, ...] = ()
    owners: tuple[str, ...] = ()
    """The IDs of the tasks whose deletion removes it."""
    parts: tuple[str, ...] = ()
    """The keys of the entries that belong to it, such as the layers of an image."""
    linked: _Links = ()
    is_discarded: bool = False
    """It is damaged, or has files of a deleted task. It stays only for the runs that have it."""
    fingerprint: int | None = None
    """A hash of the sizes and times of its files, to detect damage. None turns the check off."""
    is_sealed: bool = False


@dataclass(frozen=True, slots=True)
class _Scan:
    size: int
    fingerprint: int
    """It changes when a file is written, added, renamed, removed or made setuid."""
    linked_files: Mapping[int, int]
    """The bytes of each file with several links, by inode."""


@dataclass(slots=True)
class _Entry:
    path: Path
    size: int = 0
    record: _Record | None = None
    """None until the build has finished."""
    linked: _Links = ()
    """As in the record. It is needed earlier, to make space."""
    scan: _Scan | None = None
    """Set from the end of `borrow` to the end of the build, which then need not scan again."""
    checked: int = 0
    """The sequence number at which the last successful check of its fingerprint began."""
    is_prepared: bool = False
    """Whether only preparations have used it."""
    preparation: Preparation | None = None
    """Its latest user, if that is a preparation. This limits the space that it may take."""


class DirectoryCache:
    """The cache of one node. Call `load` before use. Not thread-safe.

    Args:
        directories: The agent's state directory.
        max_bytes: The size limit. 0 means half of the file system.
        boot_id: The current boot. Content that was not synced is valid only until a reboot.
    """

    def __init__(self, directories: Directories, max_bytes: int, boot_id: str) -> None:
        self._root = directories.trees
        self._runs = directories.runs
        self._boot_id = boot_id
        self.max_bytes = max_bytes
        self.capacity_bytes = max_bytes
        """The most that the cache could hold, given the disk's free space."""
        self.reserve_bytes = 0
        """The free space that a new entry of a known size must leave."""
        self._entries: dict[str, _Entry] = {}
        """By key, least recently used first."""
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._sequence = itertools.count(1)
        self._borrowed: dict[str, set[str]] = {}
        """The IDs of the tasks that have used each borrowed entry. Empty if one is deleted."""
        self.preparations: dict[str, Preparation] = {}
        """The active preparations, by task."""

    def load(self) -> None:
        """Index the entries on disk, and remove those that a crash may have damaged. Blocks."""
        self.max_bytes = self.max_bytes or shutil.disk_usage(self._root).total // 2
        for path in sorted(self._root.iterdir(), key=lambda path: path.stat().st_mtime_ns):
            key, record = path.name.partition(".")[0], None
            with suppress(OSError, msgspec.DecodeError):
                record = msgspec.json.decode((path / "entry.json").read_bytes(), type=_Record)
            is_intact = (path / "synced").exists() or (path / f"boot-{self._boot_id}").exists()
            if not is_intact or not key or key in self._entries:
                remove_tree(str(path))
            elif record:
                self._entries[key] = _Entry(path, record.size, record, record.linked)
            else:
                self._entries[key] = _Entry(path, _unfinished_size(path))
        used = self._total_bytes(self._entries)
        self.capacity_bytes = min(self.max_bytes, used + shutil.disk_usage(self._root).free)

    def grow_capacity(self, free_bytes: int) -> bool:
        """Raise `capacity_bytes` if the disk has much more space now. Return whether it has."""
        capacity = min(self.max_bytes, self.used_bytes() + free_bytes)
        if capacity <= self.capacity_bytes * _MIN_GROWTH:
            return False
        self.capacity_bytes = capacity
        return True

    def used_bytes(self) -> int:
        """Return the size of all entries."""
        return self._total_bytes(self._entries)

    def evictable_bytes(self) -> int:
        """Return the space that removing all unused entries would free."""
        return self.used_bytes() - self._total_bytes(self._entries.keys() - self._unused())

    async def evict_oldest(self) -> bool:
        """Remove the oldest unused entry. Return whether there was one."""
        oldest = self._unused()[:1]
        await self._evict(oldest)
        return bool(oldest)

    def _unused(self) -> list[str]:
        """Return the keys of the entries that may be evicted, least recently used first."""
        # A traceback can keep a lock that is free.
        locked = [key for key, lock in self._locks.items() if lock.locked()]
        in_use = self._pinned().union(self._borrowed, locked)
        return [key for key in self._entries if key not in in_use]

    def pinned_bytes(self, run: StagingContext) -> int:
        """Return the size of the complete entries that a run uses."""
        pins = Path(run.directories.root, LOGS).glob(f"{_PIN}*")
        entries = (self._entries.get(pin.name.removeprefix(_PIN)) for pin in pins)
        return sum(entry.size for entry in entries if entry and entry.record)

    def summary(self) -> Mapping[str, int]:
        """Return the cached bytes by cache key (`intertie.rules.residency.cache_keys`)."""
        records = (entry.record for entry in self._entries.values() if entry.record)
        sizes = {key: entry.size for key, entry in self._entries.items() if entry.record}
        return {
            tag: record.size + sum(sizes.get(key, 0) for key in record.parts)
            for record in records
            for tag in record.tags
        }

    def available_bytes(self, content: Path) -> int:
        """Return how large the directory that is being built may become."""
        entry = self._entries.get(_key_of(content))
        preparations = {each.directory for each in self.preparations.values()}
        pinned = self._pinned(() if entry and entry.preparation else preparations)
        return max(0, self.max_bytes - self._total_bytes(pinned - {_key_of(content)}))

    def _total_bytes(self, keys: Iterable[str]) -> int:
        """Return the size of some entries. Files that they share count once."""
        entries = [self._entries[key] for key in keys if key in self._entries]
        names = {entry.path.name for entry in entries}
        groups = (group for entry in entries for group in entry.linked)
        shared = sum(size for others, size in groups if not names.isdisjoint(others))
        return sum(entry.size for entry in entries) - shared

    def _linked_keys(self, entry: _Entry) -> set[str]:
        """Return the keys of the complete older entries with which an entry shares files."""
        keys = {name.partition(".")[0] for names, _ in entry.linked for name in names}
        return {key for key in keys if key in self._entries and self._entries[key].record}

    async def get(
        self,
        run: StagingContext,
        field: str,
        identity: Sequence[str],
        build: Build,
        *,
        shared: bool = False,
        size: int = 0,
        resume: bool = False,
        family: str = "",
        blob: str = "",
        owned: bool = False,
        sealed: bool = False,
        checked: bool = True,
    ) -> Path:
        """Return a directory that stays until the run is removed. Build it if it is not cached.

        A directory whose files have changed is built again.
        Concurrent calls share one build. The directory has the same path during and after it.

        Args:
            run: The run that uses the directory. It must get it read-only.
            field: The spec field that asks for it: `run.image`, `run.python`, `data[0]`. It appears
                in errors, and lets the scheduler prefer this node for similar tasks.
            identity: Everything that determines the content, such as a digest.
            build: Fills the directory. It should not write more than `max_bytes`.
            shared: Let other projects use the entry. Only for public content that no tenant made.
            size: The expected bytes, if known. That much space is freed before the build.
            resume: After a failed or cancelled build, keep the content for the next `build`.
            family: Names the project's entries that may have equal files; see `other_versions`.
            blob: The digest of an upload that the content comes from; see `discard`.
            owned: The content comes from the task that builds it, and is deleted with that task.
            sealed: Nothing links to its files, so the check for damage can use their change times.
            checked: Whether a change of the files is damage.

        Raises:
            IntertieError: CACHE_FULL, or the error of `build`.
        """
        task = TaskName.parse(run.command.task)
        key = _key("" if shared else task.project, identity)
        if family:
            key = _key(task.project, [family])[:_FAMILY_CHARS] + key
        asked = next(self._sequence)
        lock = self._locks.setdefault(key, asyncio.Lock())
        if lock.locked():
            run.progress(StagingProgress(ProgressStep.WAITING_FOR_CACHE, field))
        async with self._acquire(key, lock, run.command):
            key = await self._pin_intact(run, key, asked)
            entry = self._use(key, run.command)
            if entry.record is None:
                scan = await self._build(field, entry, build, size, resume=resume, sealed=sealed)
                entry.record = _Record(
                    size=entry.size,
                    blob=blob,
                    owners=(str(task.id),) if owned else (),
                    linked=entry.linked,
                    fingerprint=scan.fingerprint if checked else None,
                    is_sealed=sealed,
                )
                _write_record(entry)
                threading.Thread(target=_sync, args=(entry.path,), daemon=True).start()
            self._touch(entry, run.command.cache_keys.get(field, ""))
        return entry.path / "content"

    @asynccontextmanager
    async def _acquire(self, key: str, lock: asyncio.Lock, user: StartRun) -> AsyncIterator[None]:
        """Hold an entry's lock. The preparations that a real run waits for get its priority."""
        with ExitStack() as waiting:
            if own := self._preparation_of(user):
                own.keys.add(key)
            elif lock.locked():
                for preparation in self.preparations.values():
                    if key in preparation.keys:
                        waiting.enter_context(preparation.promoted())
            async with lock:
                waiting.close()
                yield

    def _preparation_of(self, command: StartRun) -> Preparation | None:
        return self.preparations.get(command.task) if command.is_preparation else None

    def _use(self, key: str, user: StartRun) -> _Entry:
        """Return an entry, which may be new, and make it the most recently used."""
        new = _Entry(self._root / f"{key}.{secrets.token_hex(12)}", is_prepared=True)
        entry = self._entries[key] = self._entries.pop(key, new)
        entry.is_prepared &= user.is_preparation
        entry.preparation = self._preparation_of(user)
        return entry

    async def _pin_intact(self, run: StagingContext, prefix: str, asked: int) -> str:
        """Pin and return the key of an entry that is intact or must still be built.

        Other runs may use a damaged entry, so its replacement gets a longer key. Waiters share a
        check that began after their sequence number, `asked`.
        """
        for key in [key for key in self._entries if key.startswith(prefix)]:
            entry = self._entries.get(key)
            if entry is None or (entry.record and entry.record.is_discarded):
                continue
            pin = Path(run.directories.root, LOGS, _PIN + key)
            pin.touch()
            if entry.checked > asked or await self._is_intact(entry):
                return key
            pin.unlink()
        key = prefix + secrets.token_hex(4) if prefix in self._entries else prefix
        Path(run.directories.root, LOGS, _PIN + key).touch()
        return key

    async def _is_intact(self, entry: _Entry) -> bool:
        """Compare an entry with its fingerprint, and mark it as discarded if it differs."""
        if entry.record is None or entry.record.fingerprint is None:
            return True
        began = next(self._sequence)
        with suppress(IntertieError):
            content = entry.path / "content"
            scan = await asyncio.to_thread(_scan, content, is_sealed=entry.record.is_sealed)
            if scan.fingerprint == entry.record.fingerprint:
                entry.checked = began
                return True
        _log.warning("replacing a damaged cache entry", key=entry.path.stem)
        entry.record = changed(entry.record, is_discarded=True, tags=())
        return False

    def other_versions(self, content: Path) -> list[Path]:
        """Return the other directories of a family, most recently used first.

        They may be unfinished, and may be evicted at any time.
        """
        family = content.parent.name[:_FAMILY_CHARS]
        paths = [e.path / "content" for key, e in self._entries.items() if key.startswith(family)]
        return [path for path in reversed(paths) if path != content]

    async def reserve(self, field: str, content: Path, size: int, missing: int) -> None:
        """Make space for a build that will have `size` bytes and must still write `missing`.

        Raises:
            IntertieError: CACHE_FULL.
        """
        entry = self._entries[content.parent.stem]
        entry.size = max(size, entry.size)
        await self._make_space(field, entry, missing)

    def remove_if_unused(self, content: Path) -> None:
        """Remove a directory that another has replaced, unless a run uses it."""
        key = content.parent.stem
        if key in self._entries and not self._pins(key):
            self._remove_later([key])

    @asynccontextmanager
    async def borrow(
        self, run: StagingContext, field: str, identity: Sequence[str], max_bytes: int, built: Path
    ) -> AsyncIterator[tuple[Path, int]]:
        """Yield a writable directory of the run's project and its bytes, and keep it for the next.

        One run has it at a time. Another gets an empty one that is not kept, so that it need not
        wait. The directory is deleted with any task that has had it, and if it has more than
        `max_bytes` at the end. The caller limits its growth. `built` is the directory that the
        caller fills for `get`. It may have hard links to these files, and must not change
        afterwards. For the other arguments, see `get`.
        """
        task = TaskName.parse(run.command.task)
        key = _key(task.project, identity)
        if key in self._borrowed:
            key = secrets.token_hex(20)
            max_bytes = 0
        owners = self._borrowed[key] = {str(task.id)}
        try:
            last = self._entries.get(key)
            # An entry has no record if the agent crashed while it was borrowed.
            if last is not None and (last.record is None or not await self._is_intact(last)):
                await self._evict(self._entries.keys() & {key})
            entry = self._use(key, run.command)
            owners.update(entry.record.owners if entry.record else ())
            entry.record = None
            for marker in ("entry.json", "synced"):
                (entry.path / marker).unlink(missing_ok=True)
            self._create(entry)
            entry.path.chmod(PRIVATE)  # No run needs it, and it may have setuid files.
            try:
                yield entry.path / "content", entry.size
            except IntertieError as exc:
                if exc.reason in (Reason.TOO_LARGE, Reason.CACHE_FULL):
                    max_bytes = 0
                raise
            finally:
                with suppress(IntertieError, OSError):  # The entry is then removed below.
                    older = await self._scan_linked(field, entry, self._entries[_key_of(built)])
                    await self._keep(field, entry, owners, max_bytes, older)
        finally:
            del self._borrowed[key]
            if key in self._entries and self._entries[key].record is None:
                await self._evict([key])

    async def _scan_linked(self, field: str, borrowed: _Entry, built: _Entry) -> dict[str, _Scan]:
        """Scan the entries that may share files with a borrowed one. Set the links of `built`."""
        keys = self._linked_keys(borrowed)
        self._remove_later([key for key in self._unused() if key in keys][:-_MAX_UNUSED_LINKED])
        older = await self._rescan(field, keys)
        built.scan = await self._finish(field, built)
        built.linked = _links(built.scan, older)
        return older | {built.path.name: built.scan}

    async def _finish(self, field: str, entry: _Entry, *, sealed: bool = False) -> _Scan:
        """Make the content of a build safe to keep, and measure it."""
        content = entry.path / "content"
        await asyncio.to_thread(strip_privileges, content, field)
        entry.checked = next(self._sequence)
        scan = await asyncio.to_thread(_scan, content, is_sealed=sealed)
        entry.size = scan.size
        return scan

    async def _rescan(self, field: str, keys: Iterable[str]) -> dict[str, _Scan]:
        """Measure entries that may have changed through links. Return scans by directory name."""
        scans = {}
        for entry in filter(None, map(self._entries.get, keys)):
            content = entry.path / "content"
            scan = scans[entry.path.name] = await asyncio.to_thread(_scan, content)
            entry.size = scan.size
            if entry.record and entry.record.fingerprint not in (None, scan.fingerprint):
                entry.linked = ()
                entry.record = changed(
                    entry.record, size=scan.size, linked=(), is_discarded=True, tags=()
                )
                with suppress(FileNotFoundError):  # It was evicted meanwhile.
                    _write_record(entry)
                    await asyncio.to_thread(strip_privileges, content, field)
        return scans

    async def find(
        self, run: StagingContext, identity: Sequence[str], *, shared: bool
    ) -> tuple[Path, int] | None:
        """Return a directory and its bytes, unless it is missing or has changed. See `get`."""
        key = _key("" if shared else TaskName.parse(run.command.task).project, identity)
        asked = next(self._sequence)
        async with self._locks.setdefault(key, asyncio.Lock()):
            key = await self._pin_intact(run, key, asked)
            entry = self._entries.get(key)
            if entry is None or entry.record is None:
                return None
            self._touch(self._use(key, run.command), "")
            return entry.path / "content", entry.size

    def set_parts(self, content: Path, parts: Iterable[Path]) -> None:
        """Let `summary` add the bytes of other entries to this one, while they are cached."""
        key = _key_of(content)
        keys = tuple(map(_key_of, parts))
        if (entry := self._entries.get(key)) and entry.record:
            self._entries[key] = self._entries.pop(key)
            if entry.record.parts != keys:
                entry.record = changed(entry.record, parts=keys)
                _write_record(entry)

    async def remove(self, content: Path) -> None:
        """Remove a directory from `get` that no run has mounted."""
        key = _key_of(content)
        async with self._locks.setdefault(key, asyncio.Lock()):
            entry = self._entries.get(key)
            if entry is not None and entry.path == content.parent:
                await self._evict([key])

    async def newest(self, run: StagingContext, identity: Sequence[str]) -> Path | None:
        """Return the last version that `update` has made, if any. It stays as with `get`."""
        series = _key(TaskName.parse(run.command.task).project, identity)
        async with self._locks.setdefault(series, asyncio.Lock()):
            self._remove_old_versions(series)
            if not (versions := self._versions(series)):
                return None
            key = versions[-1]
            Path(run.directories.root, LOGS, _PIN + key).touch()
            entry = self._use(key, run.command)
            if not await self._is_intact(entry):
                return None
            self._touch(entry, "")
            return entry.path / "content"

    async def update(
        self,
        run: StagingContext,
        field: str,
        identity: Sequence[str],
        change: Callable[[Path], None],
    ) -> None:
        """Make a new version of a directory for an ended run. Other runs keep their versions.

        `change` edits the newest content in a thread. It may replace files, but not write to them.
        The directory is deleted with any task that has changed it. All its versions together may
        fill half of the cache.

        Raises:
            IntertieError: CACHE_FULL, or the content is unusable. The directory may then be lost.
            OSError: As above.
        """
        task = TaskName.parse(run.command.task)
        series = _key(task.project, identity)
        async with self._locks.setdefault(series, asyncio.Lock()):
            for key in self._series_keys(series):
                Path(run.directories.root, LOGS, _PIN + key).unlink(missing_ok=True)
            self._remove_old_versions(series)
            versions = self._versions(series)
            number = int(versions[-1].split("-")[1]) + 1 if versions else 0
            key = f"{series}-{number:012}-{secrets.token_hex(4)}"
            entry = self._entries[key] = _Entry(self._root / f"{key}.{secrets.token_hex(12)}")
            owners = self._borrowed[key] = {str(task.id)}
            try:
                self._create(entry)
                if versions:
                    await self._inherit(versions[-1], entry.path / "content", owners)
                await asyncio.to_thread(change, entry.path / "content")
                await asyncio.to_thread(strip_privileges, entry.path / "content", field)
                older = await self._rescan(field, self._series_keys(series) - {key})
                await self._keep(field, entry, owners, self.max_bytes // 2, older)
                if entry.record is not None:
                    self._touch(entry, run.command.cache_keys.get(field, ""))
            finally:
                del self._borrowed[key]
                if entry.record is None:
                    await self._evict([key])

    def _versions(self, series: str) -> list[str]:
        """Return the keys of the versions that a new run may get, oldest first."""
        records = {key: self._entries[key].record for key in self._series_keys(series)}
        return sorted(key for key, record in records.items() if record and not record.is_discarded)

    def _series_keys(self, series: str) -> set[str]:
        return {key for key in self._entries if _series_of(key) == series}

    def _remove_old_versions(self, series: str) -> None:
        """Remove all but the newest version and those in use. The caller holds the series' lock."""
        if old := self._series_keys(series).difference(self._versions(series)[-1:]):
            self._remove_later(old - self._pinned())

    async def _inherit(self, key: str, content: Path, owners: set[str]) -> None:
        """Take over the content and owners of a version. Link its files if a run uses it."""
        last = self._entries[key]
        owners.update(last.record.owners if last.record else ())
        if not self._pins(key):
            (last.path / "entry.json").unlink()
            last.record = None
            (last.path / "content").rename(content)
            self._remove_later([key])
        else:
            await asyncio.to_thread(link_tree, last.path / "content", content)

    async def _keep(
        self,
        field: str,
        entry: _Entry,
        owners: set[str],
        max_bytes: int,
        older: Mapping[str, _Scan],
    ) -> None:
        """Complete an entry. Raises CACHE_FULL if it exceeds `max_bytes` with its versions."""
        scan = await asyncio.to_thread(_scan, entry.path / "content")
        entry.size = scan.size
        entry.linked = _links(scan, older)
        if not entry.size:
            return
        series = _series_of(entry.path.stem)
        total = self._total_bytes(self._series_keys(series)) if series else entry.size
        if total > max_bytes:
            raise cache_full_error(field, entry.size, max(0, max_bytes - total + entry.size))
        await self._make_space(field, entry, 0)
        if 0 < len(owners) <= _MAX_OWNERS:
            entry.record = _Record(
                size=entry.size,
                blob="",
                owners=tuple(sorted(owners)),
                linked=entry.linked,
                fingerprint=scan.fingerprint,
            )
            _write_record(entry)
            threading.Thread(target=_sync, args=(entry.path,), daemon=True).start()

    def _create(self, entry: _Entry) -> None:
        for path, mode in ((entry.path, TRAVERSABLE), (entry.path / "content", 0o755)):
            path.mkdir(exist_ok=True)
            path.chmod(mode)
        (entry.path / f"boot-{self._boot_id}").touch()

    async def _build(
        self, field: str, entry: _Entry, build: Build, size: int, *, resume: bool, sealed: bool
    ) -> _Scan:
        content = entry.path / "content"
        try:
            if not resume:
                await asyncio.to_thread(remove_tree, str(entry.path))
            missing, entry.size = max(0, size - entry.size), max(size, entry.size)
            await self._make_space(field, entry, missing)
            self._create(entry)
            await build(content)
            scan = entry.scan or await self._finish(field, entry, sealed=sealed)
            entry.scan = None
            await self._make_space(field, entry, 0)
        except BaseException as exc:
            is_refused = isinstance(exc, IntertieError) and exc.reason in _NOT_RESUMED
            if is_refused or not resume:
                await asyncio.to_thread(remove_tree, str(entry.path))
            entry.size = await asyncio.to_thread(_unfinished_size, content)
            if not entry.size:
                await self._evict([entry.path.name.partition(".")[0]])
            raise
        return scan

    def _touch(self, entry: _Entry, tag: str) -> None:
        assert entry.record is not None, "the entry is complete"
        if tag and tag not in entry.record.tags:
            entry.record = changed(entry.record, tags=(*entry.record.tags, tag)[-_MAX_TAGS:])
            _write_record(entry)
        os.utime(entry.path)

    async def _make_space(self, field: str, entry: _Entry, missing: int) -> None:
        """Evict entries until the cache is within its limit and the disk has `missing` bytes."""
        while True:
            try:
                victims = self._victims(field, entry, missing)
                break
            except IntertieError:
                if entry.preparation or not self.preparations:
                    raise
            newest = list(self.preparations.values())[-1]
            newest.cancelled.set()
            await newest.ended.wait()
        await self._evict(victims)

    def _protected(self) -> Iterator[str]:
        """Yield the keys of the newest entries of real runs, which no preparation may evict."""
        left_bytes = self.capacity_bytes * (1 - PREPARED_SHARE)
        for key, entry in reversed(self._entries.items()):
            if left_bytes > 0 and not entry.is_prepared:
                left_bytes -= entry.size
                yield key

    def _victims(self, field: str, entry: _Entry, missing: int) -> list[str]:
        if missing:
            missing += self.reserve_bytes
        if preparation := entry.preparation:
            missing += preparation.reserved_bytes()
        used = self._total_bytes(self._entries)
        excess = max(used - self.max_bytes, missing - shutil.disk_usage(self._root).free)
        if excess <= 0:
            return []
        kept = {entry.path.stem}
        if preparation:
            kept.update(self._protected())
        sharing = {key for key, each in self._entries.items() if each.linked}
        sharing.update(*map(self._linked_keys, self._entries.values()))
        victims: list[str] = []
        for key in self._unused():
            if excess > 0 and key not in kept:
                related = sharing.difference(victims) if key in sharing else {key}
                excess -= self._total_bytes(related) - self._total_bytes(related - {key})
                victims.append(key)
        if excess > 0:
            raise cache_full_error(field, entry.size, max(0, entry.size - excess))
        return victims

    def spare_bytes(self, reserved: int) -> int:
        """Return the space for a new entry, if `reserved` bytes of the disk must stay free."""
        return min(self.available_bytes(self._root), shutil.disk_usage(self._root).free - reserved)

    def unpacked_uploads(self) -> list[Path]:
        """Return the directories that were made from uploads, newest first. They are not pinned."""
        entries = reversed(self._entries.values())
        return [entry.path / "content" for entry in entries if entry.record and entry.record.blob]

    def task_directory(self, task: str) -> tuple[Path | None, int]:
        """Return the directory that the agent keeps for a task, if any, and its bytes.

        No run sees it. It is deleted with the task, and can be evicted at any time.
        """
        entry = self._entries.get(_key(task, ()))
        return (entry.path / "content", entry.size) if entry else (None, 0)

    def resize_task_directory(self, command: StartRun, size: int) -> Path:
        """Create the `task_directory`, and make space for `size` bytes. 0 removes it.

        Raises:
            IntertieError: CACHE_FULL.
        """
        task = command.task
        key = _key(task, ())
        entry = self._use(key, command)
        entry.size = size
        entry.record = _Record(size=size, blob="", owners=(str(TaskName.parse(task).id),))
        self._create(entry)
        entry.path.chmod(PRIVATE)
        _write_record(entry)
        if size:
            # A last save must not wait for the removal.
            self._remove_later(self._victims("checkpoint", entry, 0))
        else:
            self._remove_later([key])
        return entry.path / "content"

    def _pinned(self, except_by: Container[str] = ()) -> set[str]:
        pins = (pin for pin in self._pins("*") if pin.parts[0] not in except_by)
        return {pin.name.removeprefix(_PIN) for pin in pins}

    def _pins(self, key: str) -> list[Path]:
        """Return the pin files that mark an entry as in use, relative to the directory of runs.

        `key` is the entry's key, or "*" for all entries.
        """
        # Another thread may remove a run meanwhile, which makes `Path.glob` fail in Python 3.11.
        pattern = f"*/{LOGS}/{_PIN}{key}"
        pins = glob.glob(pattern, root_dir=self._runs)  # noqa: PTH207 - see above
        return [Path(pin) for pin in pins]

    def discard(self, blobs: Container[str], tasks: Iterable[str] = ()) -> None:
        """Remove the entries that were made from deleted blobs or by deleted tasks.

        An entry that a run of another task uses stays, and is removed when that task is deleted.
        If it is a version from `update`, no further run gets it.
        """
        deleted = {str(TaskName.parse(task).id) for task in tasks}
        for owners in self._borrowed.values():
            if not deleted.isdisjoint(owners):
                owners.clear()
        unused = []
        for key, entry in self._entries.items():
            record = entry.record
            if record is None or (record.blob not in blobs and deleted.isdisjoint(record.owners)):
                continue
            runs = (pin.parents[1].name for pin in self._pins(key))
            if users := {run.rpartition("-")[0] for run in runs} - deleted:
                entry.record = changed(record, owners=tuple(sorted(users)))
                if _series_of(key):
                    entry.record = changed(entry.record, is_discarded=True, tags=())
                with suppress(OSError):  # The disk is full. The change lasts until a restart.
                    _write_record(entry)
            else:
                unused.append(key)
        self._remove_later(unused)

    def _remove_later(self, keys: Iterable[str]) -> None:
        for path in self._detach(keys):
            threading.Thread(target=remove_tree, args=(str(path),), daemon=True).start()

    async def _evict(self, keys: Iterable[str]) -> None:
        for path in self._detach(keys):
            await asyncio.to_thread(remove_tree, str(path))

    def _detach(self, keys: Iterable[str]) -> list[Path]:
        """Rename entries, so that an interrupted removal cannot leave one that looks complete."""
        paths = [self._entries.pop(key).path for key in keys]
        return [path.rename(path.with_name(f".{path.name}")) for path in paths if path.exists()]


def cache_full_error(field: str, needed: int, available: int) -> IntertieError:
    """Return the error for an entry that does not fit. The sizes are in bytes."""
    return error(
        Reason.CACHE_FULL,
        f"{field}: needs {format_size(needed)}, but the node's cache has space for "
        f"only {format_size(available)}.",
        remedy="Try again later, or ask the operator to raise the agent's directory_cache.",
        metadata={NEEDED_BYTES: str(needed)},
    )


def _key(project: str, identity: Sequence[str]) -> str:
    # Unlike msgspec, json accepts the names of files that are not UTF-8.
    text = json.dumps([project, *identity], separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()[:40]


def _key_of(content: Path) -> str:
    return content.parent.stem


def _series_of(key: str) -> str:
    """Return what the keys of all versions of a directory start with, or "" for another entry."""
    return key.partition("-")[0] if "-" in key else ""


def _links(scan: _Scan, older: Mapping[str, _Scan]) -> _Links:
    """Return what an entry shares with older ones, given their scans by directory name."""
    groups: Counter[tuple[str, ...]] = Counter()
    for inode, size in scan.linked_files.items():
        if names := [name for name, other in older.items() if inode in other.linked_files]:
            groups[tuple(names)] += size
    return tuple(groups.items())


def _write_record(entry: _Entry) -> None:
    (entry.path / "entry.new").write_bytes(msgspec.json.encode(entry.record))
    (entry.path / "entry.new").replace(entry.path / "entry.json")


def _sync(path: Path) -> None:
    """Flush the file system with syncfs(2), which is much faster than an fsync of each file."""
    with suppress(OSError), (path / "entry.json").open("rb") as file:
        if ctypes.CDLL(None).syncfs(file.fileno()) == 0:
            (path / "synced").touch()


@contextmanager
def kernel_limit(content: Path, built: Path, max_bytes: int) -> Iterator[None]:
    """Limit the growth of two entries by a project quota, if the node has them.

    `content` is from `borrow`, and `built` is empty. Hard links need them to be in one project.
    """
    is_new = not has_entries(str(content))  # Existing files would stay in their project.
    if is_new and not project_quota.why_unavailable(str(content.parents[1])):
        project_quota.assign((str(content.parent), str(content)))
    quota = ProjectQuota.of(str(content.parent))
    if quota is not None:
        quota.add(str(built.parent))
        quota.add(str(built))
        quota.set_limit(quota.used_bytes() + max_bytes)
    try:
        yield
    finally:
        if quota is not None:
            quota.set_limit(None)


def disk_usage(root: Path, max_bytes: float = math.inf, skip: str = "") -> int:
    """Return the bytes of all files below a directory, counting hard links once. Blocks.

    Every entry counts as at least one block, so that a size limit also bounds the number of inodes.
    The scan ends as soon as it has found more than `max_bytes`. It omits the directory `skip`.

    Raises:
        IntertieError: TOO_LARGE if the scan cannot finish.
    """
    return _scan(root, max_bytes, skip).size


def _scan(
    root: Path, max_bytes: float = math.inf, skip: str = "", *, is_sealed: bool = False
) -> _Scan:
    for _ in range(MAX_FAILED_SCANS):
        try:
            return _scan_once(root, max_bytes, skip, is_sealed=is_sealed)
        except WalkError as exc:
            problem = str(exc)
    raise error(
        Reason.TOO_LARGE,
        f"The size of a build or download cannot be measured: {problem}.",
        remedy="Make it write fewer directories, and rename them less often.",
    )


def _scan_once(root: Path, max_bytes: float, skip: str, *, is_sealed: bool) -> _Scan:
    time_of = attrgetter("st_ctime_ns" if is_sealed else "st_mtime_ns")
    total = fingerprint = 0
    linked: dict[int, int] = {}
    with suppress(OSError):
        fingerprint = time_of(root.lstat())
    for status in filter(None, walk(str(root), skip)):
        fingerprint += time_of(status) + status.st_size + (status.st_mode & SET_ID)
        size = max(status.st_size, status.st_blocks * 512, ENTRY_BYTES)
        if status.st_ino not in linked:
            total += size
        if status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode):
            linked[status.st_ino] = size
        if total > max_bytes:
            break
    return _Scan(total, hash(fingerprint), linked)


def _unfinished_size(root: Path) -> int:
    """Return the bytes of an unfinished build. Remove it if it cannot be measured. Blocks."""
    try:
        return disk_usage(root)
    except IntertieError:
        remove_tree(str(root))
        return 0
