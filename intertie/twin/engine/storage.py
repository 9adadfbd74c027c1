"""How a host reaches its store: its own disk here, a database that it shares elsewhere.

`intertie.twin.replicas.database` is the other one. Answers come at once or later; a fault of the
store is an answer as well. Must not know cores.
"""

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from intertie.ports import (
    Claim,
    ConflictError,
    FencedError,
    ShardCommit,
    ShardHead,
    StoreUnavailableError,
)
from intertie.runtime.runtime import LoadedRow
from intertie.twin.engine.disk import Disk

Stored = Callable[[Exception | None], None]
"""Told what became of a commit: None = it is durable."""
Took = Callable[[ShardHead | Exception], None]
Read = Callable[[Sequence[LoadedRow] | Exception], None]


@dataclass(slots=True)
class DiskState:
    """How a disk behaves now: ms that a commit takes, and how often it fails or is unknown."""

    commit_ms: float = 2.0
    fail: float = 0.0
    unknown: float = 0.0


class Storage(Protocol):
    """See the module's text."""

    def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], Claim]:
        """Those that stand. Raises StoreUnavailableError."""
        ...

    def commit(self, commits: Sequence[ShardCommit], stored: Stored) -> None:
        """Make it durable."""
        ...

    def take(self, shard: int, held: int, took: Took) -> None:
        """Bump the epoch of a shard."""
        ...

    def load(self, kinds: Sequence[str], read: Read) -> None:
        """Read all rows of these kinds."""
        ...

    def crashed(self) -> None:
        """The host's process has died, whatever it was doing."""
        ...


class OwnDisk:
    """The disk of one service, which nobody else can use. A crash may tear a commit off, or not."""

    def __init__(
        self,
        disk: Disk,
        state: DiskState,
        rng: random.Random,
        later: Callable[..., None],
    ) -> None:
        self._disk = disk
        self._state = state
        self._rng = rng
        self._later = later
        self._in_flight: Sequence[ShardCommit] = ()

    def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], Claim]:
        """See `Storage.claims`."""
        return self._disk.claims(names)

    def commit(self, commits: Sequence[ShardCommit], stored: Stored) -> None:
        """See `Storage.commit`."""
        self._in_flight = commits
        takes_ms = self._state.commit_ms * (0.5 + self._rng.random())
        self._later(takes_ms, self._written, commits, stored)

    def _written(self, commits: Sequence[ShardCommit], stored: Stored) -> None:
        self._in_flight = ()
        draw = self._rng.random()
        fault: Exception | None = None
        if draw < self._state.fail:
            fault = StoreUnavailableError("the disk fails")
        elif draw < self._state.fail + self._state.unknown:
            if self._rng.random() < 0.5:
                self._apply(commits)
            fault = StoreUnavailableError("nobody knows")
        else:
            fault = self._apply(commits)
        stored(fault)

    def _apply(self, commits: Sequence[ShardCommit]) -> Exception | None:
        try:
            self._disk.commit(commits)
        except (FencedError, ConflictError) as fault:
            return fault
        return None

    def take(self, shard: int, held: int, took: Took) -> None:
        """See `Storage.take`."""
        took(self._disk.acquire(shard, held))

    def load(self, kinds: Sequence[str], read: Read) -> None:
        """See `Storage.load`."""
        if self._state.fail and self._rng.random() < self._state.fail:
            read(StoreUnavailableError("the disk fails"))
        else:
            read(self._disk.load(kinds))

    def crashed(self) -> None:
        """See `Storage.crashed`."""
        if self._in_flight and self._rng.random() < 0.5:
            self._apply(self._in_flight)
        self._in_flight = ()
