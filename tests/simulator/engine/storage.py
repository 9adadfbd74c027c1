"""The interface between a simulated host and its store, and the local-disk implementation.

`tests.simulator.replicas.database` implements the same interface for a shared database. Results and
errors are passed to a callback, immediately or later.
"""

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from intertie.base.interfaces import FencedError, StoreUnavailableError
from serverlib.model.store import ConflictError, NameClaim, ShardCommit, ShardHead
from serverlib.runtime.runtime import LoadedRow
from tests.simulator.engine.disk import Disk

OnCommitted = Callable[[Exception | None], None]
"""Receives the outcome of a commit: None if it is durable, otherwise the error."""
OnAcquired = Callable[[ShardHead | Exception], None]
OnLoaded = Callable[[Sequence[LoadedRow] | Exception], None]


@dataclass(slots=True)
class DiskState:
    """Mean commit latency, and the probabilities that a commit fails or has an unknown outcome."""

    commit_ms: float = 2.0
    failure_rate: float = 0.0
    unknown_rate: float = 0.0


class Storage(Protocol):
    """Callback-based access to a store."""

    def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], NameClaim]:
        """Return the existing claims for these names, or raise `StoreUnavailableError`."""
        ...

    def commit(self, commits: Sequence[ShardCommit], on_committed: OnCommitted) -> None:
        """Write the commits atomically."""
        ...

    def acquire(self, shard: int, expected_epoch: int, on_acquired: OnAcquired) -> None:
        """Increment a shard's epoch, if it is at `expected_epoch` (0 accepts any epoch)."""
        ...

    def load(self, kinds: Sequence[str], on_loaded: OnLoaded) -> None:
        """Read all rows of these kinds."""
        ...

    def on_crash(self) -> None:
        """Handle a crash of the host's process."""
        ...


class LocalStorage:
    """A disk that only one service uses. A commit in progress may or may not survive a crash."""

    def __init__(
        self,
        disk: Disk,
        state: DiskState,
        rng: random.Random,
        call_later: Callable[..., None],
    ) -> None:
        self._disk = disk
        self._state = state
        self._rng = rng
        self._call_later = call_later
        self._in_flight: Sequence[ShardCommit] = ()

    def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], NameClaim]:
        """See `Storage.claims`."""
        return self._disk.claims(names)

    def commit(self, commits: Sequence[ShardCommit], on_committed: OnCommitted) -> None:
        """See `Storage.commit`."""
        self._in_flight = commits
        latency_ms = self._state.commit_ms * (0.5 + self._rng.random())
        self._call_later(latency_ms, self._finish_commit, commits, on_committed)

    def _finish_commit(self, commits: Sequence[ShardCommit], on_committed: OnCommitted) -> None:
        self._in_flight = ()
        sample = self._rng.random()
        error: Exception | None = None
        if sample < self._state.failure_rate:
            error = StoreUnavailableError("disk failure")
        elif sample < self._state.failure_rate + self._state.unknown_rate:
            if self._rng.random() < 0.5:
                self._apply(commits)
            error = StoreUnavailableError("commit outcome unknown")
        else:
            error = self._apply(commits)
        on_committed(error)

    def _apply(self, commits: Sequence[ShardCommit]) -> Exception | None:
        try:
            self._disk.commit(commits)
        except (FencedError, ConflictError) as error:
            return error
        return None

    def acquire(self, shard: int, expected_epoch: int, on_acquired: OnAcquired) -> None:
        """See `Storage.take`."""
        on_acquired(self._disk.acquire(shard, expected_epoch))

    def load(self, kinds: Sequence[str], on_loaded: OnLoaded) -> None:
        """See `Storage.load`."""
        if self._state.failure_rate and self._rng.random() < self._state.failure_rate:
            on_loaded(StoreUnavailableError("the disk fails"))
        else:
            on_loaded(self._disk.load(kinds))

    def on_crash(self) -> None:
        """See `Storage.crashed`."""
        if self._in_flight and self._rng.random() < 0.5:
            self._apply(self._in_flight)
        self._in_flight = ()
