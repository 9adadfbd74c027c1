"""The interface between a simulated host and its store, and the local-disk implementation.

`intertie.twin.replicas.database` implements the same interface for a shared database. Results and
errors are passed to a callback, immediately or later.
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
"""Receives the outcome of a commit: None if it is durable, otherwise the error."""
Took = Callable[[ShardHead | Exception], None]
Read = Callable[[Sequence[LoadedRow] | Exception], None]


@dataclass(slots=True)
class DiskState:
    """Mean commit latency, and the probabilities that a commit fails or has an unknown outcome."""

    commit_ms: float = 2.0
    fail: float = 0.0
    unknown: float = 0.0


class Storage(Protocol):
    """Callback-based access to a store."""

    def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], Claim]:
        """Return the existing claims for these names, or raise `StoreUnavailableError`."""
        ...

    def commit(self, commits: Sequence[ShardCommit], stored: Stored) -> None:
        """Write the commits atomically."""
        ...

    def take(self, shard: int, held: int, took: Took) -> None:
        """Increment a shard's epoch, if it is at `expected_epoch` (0 accepts any epoch)."""
        ...

    def load(self, kinds: Sequence[str], read: Read) -> None:
        """Read all rows of these kinds."""
        ...

    def crashed(self) -> None:
        """Handle a crash of the host's process."""
        ...


class OwnDisk:
    """A disk that only one service uses. A commit in progress may or may not survive a crash."""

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
            fault = StoreUnavailableError("disk failure")
        elif draw < self._state.fail + self._state.unknown:
            if self._rng.random() < 0.5:
                self._apply(commits)
            fault = StoreUnavailableError("commit outcome unknown")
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
