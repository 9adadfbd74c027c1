"""An in-memory store with an append-only journal on disk, for processes with few rows.

An agent has a few hundred rows, and an SQL engine would take a quarter of its memory. The
guarantees are those of every store: a commit is durable when it returns.

    DIR/journal    a header line, then one line per commit: CRC-32, a space, the body
    DIR/lock       allows one process at a time

A crash can leave an incomplete last line. That commit was never acknowledged, so the line is
dropped. Any other invalid line is corruption, and the store refuses to open. The journal is
compacted into a snapshot at startup, and whenever it is much larger than the live data. An older
journal is migrated in memory, so it stays unchanged until that first snapshot replaces it.
"""

import asyncio
import os
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from intertie.base.interfaces import StoreUnavailableError
from intertie.errors import Reason, error
from serverlib.migrations import Migrations
from serverlib.model.store import Change, Delete, Event, NameClaim, Put, ShardCommit, ShardHead
from serverlib.store.commit import claims_of, last_changes
from serverlib.store.durable import sync_directory, write_all
from serverlib.store.lock import StateDirLock
from serverlib.store.memory import MemoryStore, _Shard

JournalStep = Callable[[str, Any], None]
"""Gets the kind of a row and its JSON, which it changes in place."""

MIGRATIONS = Migrations[JournalStep](oldest=4)
"""The version covers the JSON in row bodies too, and the rest of an agent's state directory."""
COMPACT_FROM_BYTES = 4 << 20
COMPACT_FACTOR = 4
"""Compact when the journal is this many times the size of the last snapshot."""

_NAME = "journal"


class _Entry(msgspec.Struct, array_like=True, omit_defaults=True):
    """One shard's part of a commit or snapshot. An acquire is an entry with a new epoch."""

    shard: int
    epoch: int
    puts: Sequence[Put] = ()
    deletes: Sequence[Delete] = ()
    claims: Sequence[NameClaim] = ()
    events: Sequence[Event] = ()
    purged: int = 0


_encode = msgspec.json.Encoder().encode
_decoder: msgspec.json.Decoder[list[_Entry]] = msgspec.json.Decoder(list[_Entry])


class JournalStore(MemoryStore):
    """A `MemoryStore` that writes every commit to a journal file first.

    The constructor blocks, so call it before the event loop starts serving.

    Args:
        directory: Created with mode 0700 if missing, and locked until `close`.

    Raises:
        IntertieError: STATE_DIR_IN_USE, STATE_DIR_OLDER, STATE_DIR_NEWER, or CONFIG_INVALID if the
            journal is corrupt.
        StoreUnavailableError: A disk operation failed.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._writing = asyncio.Lock()
        check_journal_format(directory)
        with _translate_os_errors():
            self._lock = StateDirLock(directory)
            self._path = directory / _NAME
            self._live_bytes = 0
            self._length = 0
            self._fd = -1
            self._is_intact = True
            self._thread = ThreadPoolExecutor(1, "journal")
            try:
                self._load()
                self._compact()
            except BaseException:
                self._lock.release()
                raise

    async def acquire(self, shard: int, expected_epoch: int = 0) -> ShardHead:
        """See `Store.acquire`."""
        self._open()
        await self._repair()
        head = await super().acquire(shard, expected_epoch)
        entry = _Entry(shard, head.epoch)
        await self._on_thread(partial(self._append, [entry]))
        return head

    async def commit(self, commits: Sequence[ShardCommit]) -> None:
        """See `Store.commit`. Writes to disk first, then to memory."""
        contents = self._open()
        await self._repair()
        self._validate(contents, commits)
        async with self._writing:
            await self._on_thread(partial(self._append, [_entry(commit) for commit in commits]))
            await super().commit(commits)
            if self._length > max(COMPACT_FROM_BYTES, COMPACT_FACTOR * self._live_bytes):
                await self._on_thread(self._compact)

    async def compact(self) -> None:
        """Rewrite the journal now, so that it no longer contains deleted rows."""
        async with self._writing:
            await self._on_thread(self._compact)

    async def purge_claims(self, space: str, before_utc_ms: int, *, limit: int) -> int:
        """See `Store.purge_claims`. Compacts the journal to make the purge durable."""
        purged = await super().purge_claims(space, before_utc_ms, limit=limit)
        if purged:
            await self._on_thread(self._compact)
        return purged

    async def purge_events(self, shard: int, through: int, *, limit: int) -> int:
        """See `Store.purge_events`. Compacts the journal to make the purge durable."""
        purged = await super().purge_events(shard, through, limit=limit)
        if purged:
            await self._on_thread(self._compact)
        return purged

    async def close(self) -> None:
        """See `Store.close`."""
        await super().close()
        if self._fd >= 0:
            self._thread.shutdown()
            os.close(self._fd)
            self._fd = -1
            self._lock.release()

    async def _on_thread(self, call: Callable[[], None]) -> None:
        """Run on a dedicated thread, so that commits do not queue behind other blocking work."""
        await asyncio.get_running_loop().run_in_executor(self._thread, call)

    def _append(self, entries: Sequence[_Entry]) -> None:
        line = _line(_encode(entries))
        with _translate_os_errors():
            try:
                write_all(self._fd, line)
                os.fdatasync(self._fd)
            except OSError:
                # After a failed write or sync, the file's content is unknown. See `_repair`.
                self._is_intact = False
                raise
        self._length += len(line)

    async def _repair(self) -> None:
        """After a failed write, rebuild the journal from memory before the next write."""
        if not self._is_intact:
            await self._on_thread(self._compact)

    def _compact(self) -> None:
        """Atomically replace the journal with a snapshot of the committed state."""
        temporary = self._path.with_suffix(".new")
        with _translate_os_errors():
            fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
            try:
                data = _line(_header()) + _line(_encode(list(self._snapshot())))
                write_all(fd, data)
                os.fsync(fd)
                temporary.replace(self._path)
                sync_directory(self._path.parent)
            except BaseException:
                os.close(fd)
                raise
            if self._fd >= 0:
                os.close(self._fd)
            self._fd = fd
            self._length = len(data)
            self._live_bytes = len(data)
            self._is_intact = True

    def _snapshot(self) -> Iterator[_Entry]:
        contents = self._contents
        for shard, state in contents.shards.items():
            events = [Event(event.key, event.scope, event.body) for event in state.events]
            yield _Entry(shard, state.epoch, events=events, purged=state.purged)
        for (shard, _), rows in contents.rows.items():
            puts = [Put(r.kind, r.key, r.body, r.scope, r.ord) for r in rows.values()]
            if puts:
                yield _Entry(shard, contents.shards[shard].epoch, puts=puts)
        if contents.claims and contents.shards:
            shard, state = next(iter(contents.shards.items()))
            claims = [claim for names in contents.claims.values() for claim in names.values()]
            yield _Entry(shard, state.epoch, claims=claims)

    def _load(self) -> None:
        try:
            lines = self._path.read_bytes().split(b"\n")
        except FileNotFoundError:
            return
        lines.pop()  # empty, or an incomplete last line
        steps = MIGRATIONS.pending(check_journal_format(self._path.parent), str(self._path))
        for number, line in enumerate(lines[1:], start=2):
            body = _body(line)
            try:
                entries = None if body is None else _decoder.decode(body)
            except msgspec.DecodeError:
                entries = None
            if entries is not None:
                for entry in entries if steps else ():
                    entry.puts = [_migrated(put, steps.values()) for put in entry.puts]
                self._apply(entries)
            elif number < len(lines):
                raise _corruption_error(self._path, f"line {number} is invalid")

    def _apply(self, entries: Sequence[_Entry]) -> None:
        for entry in entries:
            state = self._contents.shards.setdefault(entry.shard, _Shard())
            state.epoch = max(state.epoch, entry.epoch)
            state.purged += entry.purged
            changes: list[Change] = [*entry.deletes, *entry.puts, *entry.claims]
            first_seq = state.last_seq + 1
            commit = ShardCommit(entry.shard, entry.epoch, first_seq, changes, entry.events)
            with suppress(StopIteration):  # the memory store never suspends
                super().commit([commit]).send(None)


def _migrated(put: Put, steps: Iterable[JournalStep]) -> Put:
    row = msgspec.json.decode(put.body)
    for step in steps:
        step(put.kind, row)
    return Put(put.kind, put.key, _encode(row), put.scope, put.ord)


def check_journal_format(directory: Path) -> int:
    """Return the version of the journal in `directory`. Changes no file. Blocks.

    Raises:
        IntertieError: STATE_DIR_OLDER, STATE_DIR_NEWER, or CONFIG_INVALID if it is corrupt.
        StoreUnavailableError: A disk operation failed.
    """
    path = directory / _NAME
    line = b""
    with _translate_os_errors(), suppress(FileNotFoundError), path.open("rb") as file:
        line = file.readline()
    if not line.endswith(b"\n"):
        return MIGRATIONS.newest
    body = _body(line[:-1])
    try:
        version = -1 if body is None else msgspec.json.decode(body, type=dict[str, int])["v"]
    except msgspec.DecodeError, KeyError:
        version = -1
    if version < 1:
        raise _corruption_error(path, "its header is invalid")
    MIGRATIONS.check(version, str(path))
    return version


def _corruption_error(path: Path, what: str) -> Exception:
    return error(
        Reason.CONFIG_INVALID,
        f"{path} is corrupt: {what}.",
        remedy="Restore the state directory from a backup, or start with an empty one.",
    )


def _entry(commit: ShardCommit) -> _Entry:
    """Convert a commit. Only a row's last change matters, so puts and deletes can be separated."""
    last = last_changes([commit])
    return _Entry(
        commit.shard,
        commit.epoch,
        [change for change in last.values() if isinstance(change, Put)],
        [change for change in last.values() if isinstance(change, Delete)],
        claims_of([commit]),
        commit.events,
    )


def _header() -> bytes:
    return _encode({"v": MIGRATIONS.newest})


def _line(body: bytes) -> bytes:
    return b"%08x %b\n" % (zlib.crc32(body), body)


def _body(line: bytes) -> bytes | None:
    """Return the body of a line, or None if its checksum is wrong."""
    crc, _, body = line.partition(b" ")
    return body if crc == b"%08x" % zlib.crc32(body) else None


@contextmanager
def _translate_os_errors() -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        raise StoreUnavailableError(f"journal: {exc}") from exc
