"""A model of the PostgreSQL database that federation replicas share.

Each commit is a transaction. It locks its shards, checks their epochs under the lock, writes, and
is durable once COMMIT is flushed. Acquiring a shard takes the same lock, so a new leader sees all
earlier commits and the old leader cannot commit afterwards. If a response is lost, the client times
out without knowing the outcome.

The model also covers failover, connection exhaustion, slow and failing disks, and clients that
crash or freeze during a transaction. `tests/contract/store` runs against both this model and
PostgreSQL.
"""

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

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
from intertie.twin.engine.host import Host
from intertie.twin.engine.loop import Loop
from intertie.twin.engine.network import Network
from intertie.twin.engine.storage import DiskState, Read, Stored, Took

STORE = "store"
"""Host name of the database in the simulated network."""
COMMAND_MS = 30_000
"""Client timeout. Matches the command timeout of the production PostgreSQL store."""
OnOwned = Callable[[str, int, int, str], None]
"""Receives the kind, shard, epoch and process of a `ShardAccessed` history entry."""
IDLE_MS = 5_000
"""A transaction is rolled back if its client is idle for this long."""


@dataclass(eq=False, slots=True)
class _Transaction:
    """`check` runs under the lock and may raise. `apply` runs when COMMIT is flushed."""

    host: Host
    life: int
    shards: frozenset[int]
    check: Callable[[], object]
    apply: Callable[[], object]
    answer: Callable[[object], None]


class Database:
    """The database server: shard locks, transactions and injected failures."""

    def __init__(
        self, loop: Loop, network: Network, disk: Disk, rng: random.Random, owned: OnOwned
    ) -> None:
        self.disk = disk
        self.owned = owned
        self.state = DiskState()
        self.is_full = False
        """Whether the server refuses connections because it has reached its limit."""
        self._loop = loop
        self._network = network
        self._rng = rng
        self._running: list[_Transaction] = []
        self._locked: set[int] = set()
        self._waiting: list[_Transaction] = []
        self._outages = 0

    # --- Faults ---

    def fail_over(self) -> None:
        """Crash the primary. Open transactions are rolled back and get no response."""
        self._outages += 1
        self._running.clear()
        self._locked.clear()
        self._waiting.clear()

    def take_over(self) -> None:
        """Promote the standby, which has every acknowledged commit."""
        self._outages -= 1
        assert self._outages >= 0, "the primary has not crashed"

    @property
    def is_committing(self) -> bool:
        """Whether any transaction holds locks."""
        return bool(self._running)

    def answers(self, host: Host) -> bool:
        """Return whether a host can query the database now."""
        is_cut = not self._network.connects(host.name, STORE)
        return not is_cut and not self._outages and not self.is_full

    # --- Transactions ---

    def run(
        self,
        host: Host,
        shards: Sequence[int],
        check: Callable[[], object],
        apply: Callable[[], object],
        answered: Callable[[object], None],
    ) -> None:
        """Run a transaction. `on_response` receives the result of `apply`, or an exception."""
        answers: list[object] = []

        def answer(value: object) -> None:
            if not answers:
                answers.append(value)
                answered(value)

        host.later(COMMAND_MS, answer, StoreUnavailableError("timeout"))
        work = _Transaction(host, host.life, frozenset(shards), check, apply, answer)
        if not self._network.is_cut(host.name, STORE):
            self._loop.after(self._delay_ms(), self._arrived, work)

    def _delay_ms(self) -> float:
        return self._network.delay_ms * (0.5 + self._rng.random()) / 2

    def _arrived(self, work: _Transaction) -> None:
        if self._outages or self.is_full:
            self._answer(work, StoreUnavailableError("no connection"))
            return
        self._waiting.append(work)
        self._let_in()

    def _let_in(self) -> None:
        """Start the waiting transactions whose locks are free, in arrival order."""
        wanted: set[int] = set()
        for work in list(self._waiting):
            if self._is_locked(work.shards) or work.shards & wanted:
                wanted |= work.shards
            else:
                self._waiting.remove(work)
                self._begin(work)

    def _is_locked(self, shards: frozenset[int]) -> bool:
        return not self._locked.isdisjoint(shards)

    def _begin(self, work: _Transaction) -> None:
        try:
            work.check()
        except (FencedError, ConflictError) as fault:
            self._answer(work, fault)
            return
        self._running.append(work)
        self._locked |= work.shards
        takes_ms = self.state.commit_ms * (0.5 + self._rng.random())
        self._loop.after(takes_ms, self._commit, work)

    def _commit(self, work: _Transaction) -> None:
        if work not in self._running:
            return  # The primary crashed in the meantime.
        if work.host.is_frozen and self._rng.random() < 0.5:
            # The client froze before it sent COMMIT. The locks stay held until the idle timeout.
            self._loop.after(IDLE_MS, self._end, work, StoreUnavailableError("idle timeout"))
            return
        if work.host.life != work.life and self._rng.random() < 0.5:
            self._end(work, StoreUnavailableError("client disconnected"))
            return
        draw = self._rng.random()
        if draw < self.state.fail:
            self._end(work, StoreUnavailableError("disk failure"))
        elif draw < self.state.fail + self.state.unknown:
            if self._rng.random() < 0.5:
                work.apply()
            self._end(work, StoreUnavailableError("connection lost"))
        else:
            self._end(work, work.apply())

    def _end(self, work: _Transaction, answer: object) -> None:
        if work in self._running:
            self._running.remove(work)
            self._locked -= work.shards
            self._answer(work, answer)
            self._let_in()

    def _answer(self, work: _Transaction, answer: object) -> None:
        if not self._network.is_cut(STORE, work.host.name):
            self._loop.after(self._delay_ms(), work.host.in_life, work.life, work.answer, answer)


class Session:
    """Implements `Storage` for one process on the shared database."""

    def __init__(self, database: Database, host: Host) -> None:
        self._database = database
        self._host = host

    def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], Claim]:
        """See `Storage.claims`."""
        if not self._database.answers(self._host):
            raise StoreUnavailableError("no connection")
        return self._database.disk.claims(names)

    def commit(self, commits: Sequence[ShardCommit], stored: Stored) -> None:
        """See `Storage.commit`."""
        disk, owned = self._database.disk, self._owned()

        def answered(answer: object) -> None:
            if isinstance(answer, FencedError):
                owned("fenced", commits[0].shard, commits[0].epoch)
            stored(answer if isinstance(answer, Exception) else None)

        def apply() -> None:
            for commit in commits:
                owned("written", commit.shard, commit.epoch)
            disk.apply(commits)

        self._database.run(
            self._host,
            [commit.shard for commit in commits],
            lambda: disk.check(commits),
            apply,
            answered,
        )

    def take(self, shard: int, held: int, took: Took) -> None:
        """See `Storage.take`."""
        disk, owned = self._database.disk, self._owned()

        def answered(answer: object) -> None:
            assert isinstance(answer, ShardHead | Exception), "unexpected response type"
            took(answer)

        def apply() -> ShardHead:
            head = disk.acquire(shard)
            owned("acquired", shard, head.epoch)
            return head

        self._database.run(
            self._host,
            [shard],
            lambda: disk.check_held(shard, held),
            apply,
            answered,
        )

    def _owned(self) -> Callable[[str, int, int], None]:
        """Bind the current incarnation now, because a transaction may finish after a restart."""
        process = f"{self._host.name}/{self._host.starts}"
        return lambda what, shard, epoch: self._database.owned(what, shard, epoch, process)

    def load(self, kinds: Sequence[str], read: Read) -> None:
        """See `Storage.load`."""
        rows: Sequence[LoadedRow] | Exception
        if self._database.answers(self._host):
            rows = self._database.disk.load(kinds)
        else:
            rows = StoreUnavailableError("no connection")
        self._host.later(self._database.state.commit_ms, read, rows)

    def crashed(self) -> None:
        """Do nothing, because transactions that were already sent continue on the server."""
