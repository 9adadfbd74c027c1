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

from intertie.base.interfaces import FencedError, StoreUnavailableError
from serverlib.model.store import ConflictError, NameClaim, ShardCommit, ShardHead
from serverlib.runtime.runtime import LoadedRow
from tests.simulator.engine.disk import Disk
from tests.simulator.engine.host import Host
from tests.simulator.engine.loop import Loop
from tests.simulator.engine.network import Network
from tests.simulator.engine.storage import DiskState, OnAcquired, OnCommitted, OnLoaded

STORE = "store"
"""Host name of the database in the simulated network."""
COMMAND_MS = 30_000
"""Client timeout. Matches the command timeout of the production PostgreSQL store."""
OnShardAccess = Callable[[str, int, int, str], None]
"""Receives the kind, shard, epoch and process of a `ShardAccessed` history entry."""
IDLE_MS = 5_000
"""A transaction is rolled back if its client is idle for this long."""


@dataclass(eq=False, slots=True)
class _Transaction:
    """`check` runs under the lock and may raise. `apply` runs when COMMIT is flushed."""

    host: Host
    incarnation: int
    shards: frozenset[int]
    check: Callable[[], object]
    apply: Callable[[], object]
    respond: Callable[[object], None]


class Database:
    """The database server: shard locks, transactions and injected failures."""

    def __init__(
        self,
        loop: Loop,
        network: Network,
        disk: Disk,
        rng: random.Random,
        record_access: OnShardAccess,
    ) -> None:
        self.disk = disk
        self.record_access = record_access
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

    # --- Faults ----------------------------------------------------------------------------------

    def crash_primary(self) -> None:
        """Crash the primary. Open transactions are rolled back and get no response."""
        self._outages += 1
        self._running.clear()
        self._locked.clear()
        self._waiting.clear()

    def promote_standby(self) -> None:
        """Promote the standby, which has every acknowledged commit."""
        self._outages -= 1
        assert self._outages >= 0, "the primary has not crashed"

    @property
    def is_committing(self) -> bool:
        """Whether any transaction holds locks."""
        return bool(self._running)

    def is_available(self, host: Host) -> bool:
        """Return whether a host can query the database now."""
        is_partitioned = not self._network.is_reachable(host.name, STORE)
        return not is_partitioned and not self._outages and not self.is_full

    # --- Transactions ----------------------------------------------------------------------------

    def run(
        self,
        host: Host,
        shards: Sequence[int],
        check: Callable[[], object],
        apply: Callable[[], object],
        on_response: Callable[[object], None],
    ) -> None:
        """Run a transaction. `on_response` receives the result of `apply`, or an exception."""
        responses: list[object] = []

        def respond(value: object) -> None:
            if not responses:
                responses.append(value)
                on_response(value)

        host.call_later(COMMAND_MS, respond, StoreUnavailableError("timeout"))
        transaction = _Transaction(host, host.incarnation, frozenset(shards), check, apply, respond)
        if not self._network.is_partitioned(host.name, STORE):
            self._loop.after(self._delay_ms(), self._on_request, transaction)

    def _delay_ms(self) -> float:
        return self._network.delay_ms * (0.5 + self._rng.random()) / 2

    def _on_request(self, transaction: _Transaction) -> None:
        if self._outages or self.is_full:
            self._respond(transaction, StoreUnavailableError("no connection"))
            return
        self._waiting.append(transaction)
        self._start_waiting()

    def _start_waiting(self) -> None:
        """Start the waiting transactions whose locks are free, in arrival order."""
        contended: set[int] = set()
        for transaction in list(self._waiting):
            if self._is_locked(transaction.shards) or transaction.shards & contended:
                contended |= transaction.shards
            else:
                self._waiting.remove(transaction)
                self._start_transaction(transaction)

    def _is_locked(self, shards: frozenset[int]) -> bool:
        return not self._locked.isdisjoint(shards)

    def _start_transaction(self, transaction: _Transaction) -> None:
        try:
            transaction.check()
        except (FencedError, ConflictError) as error:
            self._respond(transaction, error)
            return
        self._running.append(transaction)
        self._locked |= transaction.shards
        latency_ms = self.state.commit_ms * (0.5 + self._rng.random())
        self._loop.after(latency_ms, self._commit, transaction)

    def _commit(self, transaction: _Transaction) -> None:
        if transaction not in self._running:
            return  # The primary crashed in the meantime.
        if transaction.host.is_frozen and self._rng.random() < 0.5:
            # The client froze before it sent COMMIT. The locks stay held until the idle timeout.
            self._loop.after(IDLE_MS, self._end, transaction, StoreUnavailableError("idle timeout"))
            return
        if transaction.host.incarnation != transaction.incarnation and self._rng.random() < 0.5:
            self._end(transaction, StoreUnavailableError("client disconnected"))
            return
        sample = self._rng.random()
        if sample < self.state.failure_rate:
            self._end(transaction, StoreUnavailableError("disk failure"))
        elif sample < self.state.failure_rate + self.state.unknown_rate:
            if self._rng.random() < 0.5:
                transaction.apply()
            self._end(transaction, StoreUnavailableError("connection lost"))
        else:
            self._end(transaction, transaction.apply())

    def _end(self, transaction: _Transaction, response: object) -> None:
        if transaction in self._running:
            self._running.remove(transaction)
            self._locked -= transaction.shards
            self._respond(transaction, response)
            self._start_waiting()

    def _respond(self, transaction: _Transaction, response: object) -> None:
        if not self._network.is_partitioned(STORE, transaction.host.name):
            self._loop.after(
                self._delay_ms(),
                transaction.host.call_if_current,
                transaction.incarnation,
                transaction.respond,
                response,
            )


class SharedStorage:
    """Implements `Storage` for one process on the shared database."""

    def __init__(self, database: Database, host: Host) -> None:
        self._database = database
        self._host = host

    def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], NameClaim]:
        """See `Storage.claims`."""
        if not self._database.is_available(self._host):
            raise StoreUnavailableError("no connection")
        return self._database.disk.claims(names)

    def commit(self, commits: Sequence[ShardCommit], on_committed: OnCommitted) -> None:
        """See `Storage.commit`."""
        disk, record_access = self._database.disk, self._access_recorder()

        def on_response(response: object) -> None:
            if isinstance(response, FencedError):
                record_access("fenced", commits[0].shard, commits[0].epoch)
            on_committed(response if isinstance(response, Exception) else None)

        def apply() -> None:
            for commit in commits:
                record_access("written", commit.shard, commit.epoch)
            disk.apply(commits)

        self._database.run(
            self._host,
            [commit.shard for commit in commits],
            lambda: disk.check(commits),
            apply,
            on_response,
        )

    def acquire(self, shard: int, expected_epoch: int, on_acquired: OnAcquired) -> None:
        """See `Storage.take`."""
        disk, record_access = self._database.disk, self._access_recorder()

        def on_response(response: object) -> None:
            assert isinstance(response, ShardHead | Exception), "unexpected response type"
            on_acquired(response)

        def apply() -> ShardHead:
            head = disk.acquire(shard)
            record_access("acquired", shard, head.epoch)
            return head

        self._database.run(
            self._host,
            [shard],
            lambda: disk.check_epoch(shard, expected_epoch),
            apply,
            on_response,
        )

    def _access_recorder(self) -> Callable[[str, int, int], None]:
        """Bind the current incarnation now, because a transaction may finish after a restart."""
        process = f"{self._host.name}/{self._host.start_count}"
        return lambda kind, shard, epoch: self._database.record_access(kind, shard, epoch, process)

    def load(self, kinds: Sequence[str], on_loaded: OnLoaded) -> None:
        """See `Storage.load`."""
        rows: Sequence[LoadedRow] | Exception
        if self._database.is_available(self._host):
            rows = self._database.disk.load(kinds)
        else:
            rows = StoreUnavailableError("no connection")
        self._host.call_later(self._database.state.commit_ms, on_loaded, rows)

    def on_crash(self) -> None:
        """Do nothing, because transactions that were already sent continue on the server."""
