"""Logs each commit of a real process twice: before it is attempted and after it is durable.

Tests load this module into the services, so it has few imports and does not change their behaviour.
A process may be killed between the two lines. The `history` module then infers the outcome.
"""

import os
import struct
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec

from intertie.base.clock import SystemClock
from intertie.base.interfaces import Clock
from serverlib.model.store import Delete, Put, ShardCommit

ACQUIRED, ATTEMPTED, COMMITTED = "acquired", "attempted", "committed"
_SIZE = struct.Struct("<I")

Head = tuple[int, int, int]
"""Shard, epoch, and sequence number of the last event."""


class Line(msgspec.Struct, frozen=True, array_like=True):
    """One log line: a shard was acquired, a commit was attempted, or a commit is durable.

    `at_ns` is on the boot clock. `number` identifies the commit within its process. A row is (kind,
    key, body), and a body of None means deleted.
    """

    at_ns: int
    event: str
    number: int
    heads: tuple[Head, ...] = ()
    rows: tuple[tuple[str, str, bytes | None], ...] = ()
    events: tuple[bytes, ...] = ()


class CommitLogWriter:
    """Appends lines to a file. Each line is one system call, so a kill cannot truncate it."""

    def __init__(self, path: Path, clock: Clock | None = None) -> None:
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self._clock = clock or SystemClock()
        self._encode = msgspec.msgpack.Encoder().encode
        self._number = 0

    def log_acquired(self, head: Head) -> None:
        """Log that a shard was acquired."""
        self._write(Line(self._clock.now().boot_ns, ACQUIRED, 0, (head,)))

    def log_attempt(self, commits: Sequence[ShardCommit]) -> int:
        """Log a commit attempt and return its number."""
        self._number += 1
        heads = tuple((c.shard, c.epoch, c.first_seq + len(c.events) - 1) for c in commits)
        rows = tuple(
            (change.kind, change.key, change.body if isinstance(change, Put) else None)
            for commit in commits
            for change in commit.changes
            if isinstance(change, Put | Delete)
        )
        events = tuple(event.body for commit in commits for event in commit.events)
        now = self._clock.now()
        self._write(Line(now.boot_ns, ATTEMPTED, self._number, heads, rows, events))
        return self._number

    def log_committed(self, number: int) -> None:
        """Log that a commit is durable."""
        self._write(Line(self._clock.now().boot_ns, COMMITTED, number))

    def _write(self, line: Line) -> None:
        data = self._encode(line)
        os.write(self._file, _SIZE.pack(len(data)) + data)


def record(store: Any, writer: CommitLogWriter) -> None:
    """Patch a store class so that it logs all acquisitions and commits in this process."""
    acquire: Callable[..., Any] = store.acquire
    commit: Callable[..., Any] = store.commit

    async def acquired(self: Any, shard: int, held: int = 0) -> Any:
        head = await acquire(self, shard, held)
        writer.log_acquired((head.shard, head.epoch, head.last_seq))
        return head

    async def committed(self: Any, commits: Sequence[ShardCommit]) -> None:
        number = writer.log_attempt(commits)
        await commit(self, commits)
        writer.log_committed(number)

    store.acquire, store.commit = acquired, committed


def read_lines(path: Path) -> Iterator[Line]:
    """Yield the lines of one log file."""
    decoder: msgspec.msgpack.Decoder[Line] = msgspec.msgpack.Decoder(Line)
    data, at = path.read_bytes(), 0
    while at < len(data):
        (size,) = _SIZE.unpack_from(data, at)
        at += _SIZE.size
        yield decoder.decode(data[at : at + size])
        at += size
