"""The node's cache of directories: image layers, environments, inputs and the caches of users.

An entry starts as a draft with one writer, and its commit makes it read-only and replaces the
previous version. An entry that no run uses is removed if it is stale (replaced, damaged, or its
owner is deleted), or if it is the least recently used one and the space is needed.

    ROOT/                 0711
      RANDOM/             0711   the random name keeps other users from finding the entry
        content/          what the writer made; runs get it read-only
        entry.json        its record
        synced            written when the committed content is on disk

A run pins an entry with a file in its own directory. The pin therefore survives a restart of the
agent, and disappears with the run.
"""

import asyncio
import ctypes
import hashlib
import itertools
import json
import math
import os
import secrets
import shutil
import threading
from array import array
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from weakref import WeakValueDictionary

import msgspec

from edge_agent.domain.events import RunKey
from edge_agent.node_disk.cache_merge import link_tree
from edge_agent.node_disk.chunk_cache import ChunkCache
from edge_agent.node_disk.directories import LOGS, PRIVATE, TRAVERSABLE, Directories
from edge_agent.node_disk.preparation import PREPARED_SHARE, Preparation
from edge_agent.node_disk.privileges import strip_privileges
from edge_agent.node_disk.steps import StagingContext
from edge_agent.node_disk.tree_scan import TreeScan, scan_tree
from edge_agent.node_disk.trees import remove_tree
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error
from intertie.model.names import project_of
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.units import format_size
from serverlib.model.agent_session import StartRun

NEEDED_BYTES = "needed_bytes"
"""The key of an entry's size in the metadata of a CACHE_FULL error."""
_PIN = "pin-"
_MAX_TAGS = 32
_MAX_OWNERS = 2_000
_MAX_UNUSED_LINKED = 8
"""The unused entries with hard links that a family keeps. Each `commit` must scan them."""
_NOT_RESUMED = frozenset({Reason.CACHE_FULL, Reason.INVALID_FIELD})

_log = logger(__name__)

_Links = tuple[tuple[tuple[str, ...], int], ...]
"""The files that an entry shares with older ones, in groups: the names of the entries that have a
group, and its bytes."""


@dataclass(frozen=True, slots=True)
class DirectorySpec:
    """Which directory a run asks for, and how to keep it.

    Attributes:
        field: The spec field that asks for it: `run.image`, `run.python`, `data[0]`. It appears in
            errors, and lets the scheduler prefer this node for similar tasks.
        identity: Everything that determines the content, such as a digest.
        family: Names the project's entries that may have equal files. The default is `identity`.
        owner: The name of the task that asks. If it writes the entry, its deletion makes it stale.
        is_shared: Other projects may use it. Only for public content that no tenant made.
        is_private: No run can reach it, so it may have setuid files.
        is_resumable: A draft that is not committed is kept for the next writer.
        is_checked: A change of its files is damage.
        is_sealed: Nothing links to its files, so the check for damage can use their change times.
    """

    field: str
    identity: Sequence[str]
    family: Sequence[str] = ()
    owner: str = ""
    is_shared: bool = False
    is_private: bool = False
    is_resumable: bool = False
    is_checked: bool = True
    is_sealed: bool = False


class _Record(msgspec.Struct, kw_only=True):
    key: str
    family: str
    boot_id: str
    owners: set[str] = set()
    tags: tuple[str, ...] = ()
    """The cache keys under which `summary` reports it."""
    size: int = 0
    linked: _Links = ()
    has_links: bool = False
    fingerprint: int | None = None
    """As in `TreeScan`. None turns the check for damage off."""
    is_committed: bool = False
    is_stale: bool = False


@dataclass(slots=True, eq=False)
class _Entry:
    path: Path
    record: _Record
    linked_inodes: Sequence[int] = ()
    """Its files that had several links at the last scan."""
    checked: int = 0
    """The sequence number at which the last scan began."""
    is_prepared: bool = False
    """Whether only preparations have used it."""

    @property
    def content(self) -> Path:
        return self.path / "content"

    def mark_stale(self) -> None:
        self.record.is_stale = True
        with suppress(OSError):  # The disk is full. The change lasts until a restart.
            _write_record(self.path, self.record)

    def measure_draft(self) -> None:
        """Set the size of a draft whose writer has failed. Blocks."""
        try:
            self.record.size = scan_tree(self.content).size
        except IntertieError:
            self.mark_stale()


class DirectoryCache:
    """The cache of one node. Call `load` before use. Not thread-safe.

    Args:
        directories: The agent's state directory.
        max_bytes: The size limit. 0 means half of the file system.
        boot_id: The current boot. Content that was not synced is valid only until a reboot.
    """

    def __init__(self, directories: Directories, max_bytes: int, boot_id: str) -> None:
        self.root = directories.trees
        self._directories = directories
        self._boot_id = boot_id
        self.max_bytes = max_bytes
        self.capacity_bytes = max_bytes
        """The most that the cache could hold, given the disk's free space."""
        self.reserve_bytes = 0
        """The free space that a new entry of a known size must leave."""
        self.chunks: ChunkCache | None = None
        """It shares the disk and is evicted first, because chunks are cheaper to replace."""
        self.preparations: dict[str, Preparation] = {}
        """The active preparations, by task."""
        self._entries: dict[str, _Entry] = {}
        """By name, least recently used first."""
        self._writers: dict[_Entry, tuple[StartRun, DirectorySpec]] = {}
        """The open drafts, and the versions that they start from."""
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._sequence = itertools.count(1)

    def load(self) -> None:
        """Index the entries on disk, and remove those that a crash may have damaged. Blocks."""
        self.max_bytes = self.max_bytes or shutil.disk_usage(self.root).total // 2
        for path in sorted(self.root.iterdir(), key=lambda path: path.stat().st_mtime_ns):
            record = None
            with suppress(OSError, msgspec.DecodeError):
                record = msgspec.json.decode((path / "entry.json").read_bytes(), type=_Record)
            if record and (record.boot_id == self._boot_id or (path / "synced").exists()):
                entry = self._entries[path.name] = _Entry(path, record)
                if not record.is_committed:
                    entry.measure_draft()
            else:
                remove_tree(str(path))
        free = shutil.disk_usage(self.root).free
        self.capacity_bytes = min(self.max_bytes, self.used_bytes() + free)

    async def find(self, run: StagingContext, spec: DirectorySpec) -> tuple[Path, int] | None:
        """Return a committed, intact directory and its bytes. It stays until the run is removed."""
        asked = next(self._sequence)
        async with self._lock(run.command, spec, run.progress) as key:
            entry = await self._pin_current(run.command, spec, key, asked)
        return (entry.content, entry.record.size) if entry else None

    async def get(
        self, run: StagingContext, spec: DirectorySpec, build: Callable[[Path], Awaitable[None]]
    ) -> Path:
        """Return a directory as `find` does, or else let `build` fill a draft and commit it.

        Concurrent calls share one build. The directory has the same path during and after it.

        Raises:
            IntertieError: CACHE_FULL, or the error of `build`.
        """
        asked = next(self._sequence)
        async with self._lock(run.command, spec, run.progress) as key:
            if found := await self._pin_current(run.command, spec, key, asked):
                return found.content
            async with self._draft(run.command, spec, key) as entry:
                self._pin_path(run.command, entry).touch()
                await build(entry.content)
                await self._commit(entry, math.inf)
            return entry.content

    @asynccontextmanager
    async def write(
        self,
        command: StartRun,
        spec: DirectorySpec,
        progress: Callable[[StagingProgress], None] = lambda _: None,
    ) -> AsyncIterator[tuple[Path, int]]:
        """Wait for other writers, then yield a draft and its bytes. Call `commit` to keep it.

        The draft has the files and owners of the current version, which the run must no longer
        use. If other runs use that version, the files are hard links, which the caller may replace
        but not write to. Otherwise they are moved, and are lost without a commit.
        """
        async with (
            self._lock(command, spec, progress) as key,
            self._draft(command, spec, key) as entry,
        ):
            yield entry.content, entry.record.size

    async def reserve(self, draft: Path, size: int, missing: int) -> int:
        """Make space for a draft that will have `size` bytes and must still write `missing`.

        Returns:
            How large the draft may become, in bytes.

        Raises:
            IntertieError: CACHE_FULL.
        """
        entry = self._entries[draft.parent.name]
        entry.record.size = size
        await self._make_space(entry, missing)
        command, _ = self._writers[entry]
        yielding = () if command.is_preparation else self.preparations.values()
        pinned = self._pinned(except_by={each.directory for each in yielding})
        return max(0, self.max_bytes - _total_bytes(pinned - {entry}))

    async def commit(self, draft: Path, max_bytes: int) -> None:
        """Make a draft from `write` the current version. Other runs keep the ones that they use.

        Raises:
            IntertieError: CACHE_FULL, also if these versions together reach `max_bytes`. Or the
                content is unusable.
        """
        entry = self._entries[draft.parent.name]
        _, spec = self._writers[entry]
        # The writer could change other entries through hard links, so they are checked again.
        linked = [each for each in self._relatives(entry) if each.record.has_links]
        self._remove([each for each in self._unused() if each in linked][:-_MAX_UNUSED_LINKED])
        for other in self._relatives(entry):
            if other in linked or other.record.key == entry.record.key:
                await self._check(other, spec)
        await self._commit(entry, max_bytes)

    def list_family(self, task: str, family: Sequence[str]) -> dict[Path, int]:
        """Return the bytes of each directory of a family in a task's project, last used first.

        They may be drafts or damaged, and may be removed at any time.
        """
        key = _key(project_of(task), family)
        entries = reversed(self._entries.values())
        return {each.content: each.record.size for each in entries if each.record.family == key}

    def discard(self, owners: Iterable[str] = ()) -> None:
        """Make the entries of deleted owners stale, and remove all unused stale entries."""
        deleted = set(owners)
        for entry in self._entries.values():
            if not deleted.isdisjoint(entry.record.owners):
                entry.mark_stale()
        if any(each.record.is_stale for each in self._entries.values()):
            self._remove([each for each in self._unused() if each.record.is_stale])

    async def evict(self, content: Path | None = None) -> bool:
        """Remove a directory if it is unused, by default the oldest. Return whether one went."""
        victims = [each for each in self._unused() if content in (None, each.content)][:1]
        await _wait_for(self._remove(victims))
        return bool(victims)

    def used_bytes(self) -> int:
        """Return the size of all entries."""
        return _total_bytes(self._entries.values())

    def pinned_bytes(self, run: StartRun | None = None) -> int:
        """Return the size of the entries that cannot be evicted, or of those that one run reads."""
        if run is None:
            return _total_bytes(self._pinned().union(self._writers))
        committed = (each for each in self._pinned() if each.record.is_committed)
        return _total_bytes([each for each in committed if self._pin_path(run, each).exists()])

    def summary(self) -> dict[str, int]:
        """Return the cached bytes by cache key (`intertie.rules.residency.cache_keys`)."""
        sizes: Counter[str] = Counter()
        for entry in self._entries.values():
            if not entry.record.is_stale:
                sizes.update(dict.fromkeys(entry.record.tags, entry.record.size))
        return dict(sizes)

    @asynccontextmanager
    async def _lock(
        self, command: StartRun, spec: DirectorySpec, progress: Callable[[StagingProgress], None]
    ) -> AsyncIterator[str]:
        """Lock and yield a key. The preparations that a real run waits for get its priority."""
        key = _key("" if spec.is_shared else project_of(command.task), spec.identity)
        lock = self._locks.setdefault(key, asyncio.Lock())
        with ExitStack() as waiting:
            if own := self._preparation_of(command):
                own.keys.add(key)
            elif lock.locked():
                progress(StagingProgress(ProgressStep.WAITING_FOR_CACHE, spec.field))
                for preparation in self.preparations.values():
                    if key in preparation.keys:
                        waiting.enter_context(preparation.promoted())
            async with lock:
                waiting.close()
                yield key

    def _preparation_of(self, command: StartRun) -> Preparation | None:
        return self.preparations.get(command.task) if command.is_preparation else None

    def _current(self, key: str) -> _Entry | None:
        """Return the version that is not stale. Only a key that is being written can have two."""
        versions = (each for each in self._entries.values() if each.record.key == key)
        return next((each for each in versions if not each.record.is_stale), None)

    def _relatives(self, entry: _Entry) -> list[_Entry]:
        """Return the other committed entries of an entry's family."""
        family = (e for e in self._entries.values() if e.record.family == entry.record.family)
        return [each for each in family if each.record.is_committed and each is not entry]

    async def _pin_current(
        self, command: StartRun, spec: DirectorySpec, key: str, asked: int
    ) -> _Entry | None:
        """Waiters share a check for damage that began after their sequence number, `asked`."""
        entry = self._current(key)
        if entry is None or not entry.record.is_committed:
            return None
        self._pin_path(command, entry).touch()
        if entry.checked < asked:
            await self._check(entry, spec)
        if entry.record.is_stale:
            self._pin_path(command, entry).unlink()
            return None
        self._touch(entry, command, command.cache_keys.get(spec.field, ""))
        return entry

    async def _check(self, entry: _Entry, spec: DirectorySpec) -> None:
        """Compare an entry with its fingerprint, and make it stale if it differs."""
        if entry.record.fingerprint is None:
            return
        with suppress(IntertieError, OSError):
            if (await self._scan(entry, spec)).fingerprint == entry.record.fingerprint:
                return
        _log.warning("replacing a damaged cache entry", key=entry.record.key)
        entry.record.linked = ()
        entry.mark_stale()
        with suppress(IntertieError, OSError):  # Runs may still use it.
            await asyncio.to_thread(strip_privileges, entry.content, spec.field)

    async def _scan(self, entry: _Entry, spec: DirectorySpec) -> TreeScan:
        began = next(self._sequence)
        scan = await asyncio.to_thread(scan_tree, entry.content, is_sealed=spec.is_sealed)
        entry.checked = began
        entry.record.size = scan.size
        entry.linked_inodes = array("Q", scan.linked_files)
        return scan

    def _touch(self, entry: _Entry, command: StartRun, tag: str = "") -> None:
        """Make an entry the most recently used."""
        self._entries[entry.path.name] = self._entries.pop(entry.path.name)
        entry.is_prepared &= command.is_preparation
        if tag and tag not in entry.record.tags:
            entry.record.tags = (*entry.record.tags, tag)[-_MAX_TAGS:]
            _write_record(entry.path, entry.record)
        os.utime(entry.path)

    @asynccontextmanager
    async def _draft(
        self, command: StartRun, spec: DirectorySpec, key: str
    ) -> AsyncIterator[_Entry]:
        """Open a draft. Afterwards, remove it unless it is committed or can be resumed."""
        self.discard()
        entry = previous = self._current(key)
        if entry is None or entry.record.is_committed:
            family = _key(project_of(command.task), spec.family or spec.identity)
            record = _Record(key=key, family=family, boot_id=self._boot_id)
            entry = _Entry(self.root / secrets.token_hex(20), record, is_prepared=True)
            self._entries[entry.path.name] = entry
        if spec.owner:
            entry.record.owners.add(spec.owner)
        held = {entry, previous or entry}
        self._writers.update(dict.fromkeys(held, (command, spec)))
        is_resumable = spec.is_resumable
        try:
            if previous and previous.record.is_committed:
                await self._inherit(entry, previous)
            mode = PRIVATE if spec.is_private else TRAVERSABLE
            for path, path_mode in ((entry.path, mode), (entry.content, 0o755)):
                path.mkdir(exist_ok=True)
                path.chmod(path_mode)
            if is_resumable:  # A restart removes a draft that has no record.
                _write_record(entry.path, entry.record)
            self._touch(entry, command)
            yield entry
        except BaseException as exc:
            if isinstance(exc, IntertieError) and exc.reason in _NOT_RESUMED:
                is_resumable = False
            if is_resumable:
                await asyncio.to_thread(entry.measure_draft)
            raise
        finally:
            for each in held:
                self._writers.pop(each, None)
            if not entry.record.is_committed and not (is_resumable and entry.record.size):
                await _wait_for(self._remove([entry]))
            self.discard()

    async def _inherit(self, draft: _Entry, previous: _Entry) -> None:
        """Give a new draft the files and owners of the previous version, if that is intact."""
        command, spec = self._writers[draft]
        self._pin_path(command, previous).unlink(missing_ok=True)
        await self._check(previous, spec)
        if previous.record.is_stale or len(previous.record.owners) >= _MAX_OWNERS:
            return
        draft.record.owners |= previous.record.owners
        draft.is_prepared = previous.is_prepared
        shared_bytes = previous.record.size
        if previous in self._pinned():
            draft.path.mkdir(PRIVATE)
            await asyncio.to_thread(link_tree, previous.content, draft.content)
        else:
            shared_bytes -= self._exclusive_bytes(previous)
            self._detach(previous, draft.path)
        draft.record.size = previous.record.size
        names = tuple(each.path.name for each in self._relatives(draft))
        draft.record.linked = ((names, shared_bytes),)

    async def _commit(self, entry: _Entry, max_bytes: float) -> None:
        command, spec = self._writers[entry]
        record = entry.record
        if not spec.is_private:
            await asyncio.to_thread(strip_privileges, entry.content, spec.field)
        scan = await self._scan(entry, spec)
        record.linked = _links(scan, self._relatives(entry)) if scan.linked_files else ()
        record.has_links = bool(scan.linked_files)
        record.fingerprint = scan.fingerprint if spec.is_checked else None
        older = [each for each in self._relatives(entry) if each.record.key == record.key]
        in_use = self._pinned().intersection(older) if older else set()
        if (excess := _total_bytes([entry, *in_use]) - max_bytes) >= 0:
            raise _cache_full(spec.field, record.size, int(excess))
        await self._make_space(entry, 0)
        for other in older:
            other.mark_stale()
        _write_record(entry.path, msgspec.structs.replace(record, is_committed=True))
        record.is_committed = True
        threading.Thread(target=_sync, args=(entry.path,), daemon=True).start()
        if not spec.is_private and (tag := command.cache_keys.get(spec.field)):
            # A name such as `image:latest` now means other content: what this run uses.
            for other in self._entries.values():
                if tag in other.record.tags and not self._pin_path(command, other).exists():
                    other.record.tags = tuple(each for each in other.record.tags if each != tag)
            self._touch(entry, command, tag)

    async def _make_space(self, draft: _Entry, missing: int) -> None:
        """Evict entries until the cache is within its limit and the disk has `missing` bytes."""
        command, spec = self._writers[draft]
        if missing:
            missing += self.reserve_bytes
        if preparation := self._preparation_of(command):
            missing += preparation.reserved_bytes()
        self._check_can_fit(draft, missing, is_preparation=preparation is not None)
        if missing and self.chunks is not None:
            await self.chunks.trim(missing)
        while True:
            used = self.used_bytes()
            excess = max(used - self.max_bytes, missing - shutil.disk_usage(self.root).free)
            if excess <= 0:
                return
            kept = self._pinned().union(self._writers, self._protected() if preparation else ())
            evictable = used - _total_bytes(kept)
            if excess <= evictable:
                break
            if preparation or not self.preparations:
                raise _cache_full(spec.field, draft.record.size, excess - evictable)
            newest = list(self.preparations.values())[-1]
            newest.cancelled.set()
            await newest.ended.wait()
        removals = []
        for entry in list(self._entries.values()):
            if excess > 0 and entry not in kept:
                excess -= self._exclusive_bytes(entry)
                removals += self._remove([entry])
        if missing:
            await _wait_for(removals)

    def _check_can_fit(self, draft: _Entry, missing: int, *, is_preparation: bool) -> None:
        """Raise CACHE_FULL before anything is evicted or cancelled, if that would not be enough."""
        used = self.used_bytes()
        free = shutil.disk_usage(self.root).free + (self.chunks.used_bytes if self.chunks else 0)
        excess = max(used - self.max_bytes, missing - free)
        if excess <= 0:
            return
        if is_preparation:
            kept = self._pinned().union(self._writers, self._protected())
        else:
            kept = self._pinned(except_by={each.directory for each in self.preparations.values()})
            for entry, (command, _) in self._writers.items():
                if self._preparation_of(command) is None:
                    kept.add(entry)
        evictable = used - _total_bytes(kept)
        if excess > evictable:
            _, spec = self._writers[draft]
            raise _cache_full(spec.field, draft.record.size, excess - evictable)

    def _protected(self) -> Iterable[_Entry]:
        """Yield the newest entries of real runs, which no preparation may evict."""
        left_bytes = self.capacity_bytes * (1 - PREPARED_SHARE)
        for entry in reversed(self._entries.values()):
            if left_bytes > 0 and not entry.is_prepared:
                left_bytes -= entry.record.size
                yield entry

    def _exclusive_bytes(self, entry: _Entry) -> int:
        """Return the space that removing an entry would free."""
        family = {e for e in self._entries.values() if e.record.family == entry.record.family}
        return _total_bytes(family) - _total_bytes(family - {entry})

    def _pin_path(self, command: StartRun, entry: _Entry) -> Path:
        run = self._directories.for_run(RunKey(command.task, command.token))
        return Path(run.root, LOGS, _PIN + entry.path.name)

    def _pinned(self, except_by: Collection[str] = ()) -> set[_Entry]:
        """Return the entries that runs have pinned. `except_by` names directories of runs."""
        pins = self._directories.runs.glob(f"*/{LOGS}/{_PIN}*")
        names = {pin.name.removeprefix(_PIN) for pin in pins if pin.parts[-3] not in except_by}
        return {self._entries[name] for name in names if name in self._entries}

    def _unused(self) -> list[_Entry]:
        """Return the entries that may be removed, least recently used first."""
        in_use = self._pinned().union(self._writers)
        return [each for each in self._entries.values() if each not in in_use]

    def _remove(self, entries: Iterable[_Entry]) -> list[threading.Thread]:
        """Remove entries, and return the threads that delete their files."""
        threads = []
        for entry in entries:
            trash = entry.path.with_name(f".{entry.path.name}")
            self._detach(entry, trash)
            threads.append(threading.Thread(target=remove_tree, args=(str(trash),), daemon=True))
            threads[-1].start()
        return threads

    def _detach(self, entry: _Entry, target: Path) -> None:
        """Move an entry away without its record, so that it cannot look complete after a crash."""
        del self._entries[entry.path.name]
        self._writers.pop(entry, None)
        with suppress(FileNotFoundError):
            (entry.path / "entry.json").unlink(missing_ok=True)
            entry.path.rename(target)
            (target / "synced").unlink()


async def _wait_for(threads: Iterable[threading.Thread]) -> None:
    for thread in threads:
        await asyncio.to_thread(thread.join)


def _cache_full(field: str, needed: int, excess: int) -> IntertieError:
    return error(
        Reason.CACHE_FULL,
        f"{field}: needs {format_size(needed)}, but the node's cache has space for "
        f"only {format_size(max(0, needed - excess))}.",
        remedy="Try again later, or ask the operator to raise the agent's directory_cache.",
        metadata={NEEDED_BYTES: str(needed)},
    )


def _key(project: str, identity: Sequence[str]) -> str:
    # Unlike msgspec, json accepts the names of files that are not UTF-8.
    text = json.dumps([project, *identity], separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()[:40]


def _total_bytes(entries: Collection[_Entry]) -> int:
    """Return the size of some entries. Files that they share count once."""
    names = {entry.path.name for entry in entries}
    groups = (group for entry in entries for group in entry.record.linked)
    shared = sum(size for others, size in groups if not names.isdisjoint(others))
    return sum(entry.record.size for entry in entries) - shared


def _links(scan: TreeScan, older: Iterable[_Entry]) -> _Links:
    """Return what a scanned entry shares with older ones."""
    inodes = {each.path.name: set(each.linked_inodes) for each in older if each.linked_inodes}
    groups: Counter[tuple[str, ...]] = Counter()
    for inode, size in scan.linked_files.items():
        if names := [name for name, others in inodes.items() if inode in others]:
            groups[tuple(names)] += size
    return tuple(groups.items())


def _write_record(path: Path, record: _Record) -> None:
    (path / "entry.new").write_bytes(msgspec.json.encode(record))
    (path / "entry.new").replace(path / "entry.json")


def _sync(path: Path) -> None:
    """Flush the file system with syncfs(2), which is much faster than an fsync of each file."""
    with suppress(OSError), (path / "entry.json").open("rb") as file:
        if ctypes.CDLL(None).syncfs(file.fileno()) == 0:
            (path / "synced").touch()
