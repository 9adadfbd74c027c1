"""`Membership` without a server: `keyspace.Keyspace` in one event loop.

For tests, and for a federation in one process. It passes the same contract suite as the real
client. Faults on demand: `away` makes every operation fail, `lose_answers` applies writes and loses
the answers, `lose_history` makes every watch start over. Nothing is durable.
"""

import asyncio
from collections.abc import AsyncGenerator
from dataclasses import dataclass, field

from intertie.etcd.errors import EtcdUnavailableError, OutcomeUnknownError
from intertie.etcd.model.keyspace import Keyspace
from intertie.etcd.port import (
    Delete,
    Entry,
    Guard,
    Lease,
    Listing,
    Put,
    Remove,
    Resync,
    TxnResult,
    WatchEvent,
    Write,
)
from intertie.ports import Clock


@dataclass(frozen=True, eq=False, slots=True)
class _Watcher:
    prefix: str
    queue: asyncio.Queue[WatchEvent | None] = field(default_factory=asyncio.Queue)


class MemoryEtcd:
    """See `port.Membership` for the operations.

    Args:
        clock: ends leases. With a clock that a test moves, call `expire` after moving it.
    """

    def __init__(self, clock: Clock) -> None:
        self.away = False
        self.lose_answers = 0
        self._clock = clock
        self._keys = Keyspace(self._tell)
        self._watchers: set[_Watcher] = set()
        self._closed = False

    async def get(self, key: str) -> Entry | None:
        """Read a key."""
        self._answer(f"read {key}")
        return self._keys.get(key)

    async def list(self, prefix: str) -> Listing:
        """Read all keys under a prefix."""
        self._answer(f"list {prefix}")
        return self._keys.listing(prefix)

    async def txn(
        self,
        guards: tuple[Guard, ...],
        operations: tuple[Write | Remove, ...],
        *,
        repeatable: bool = False,
    ) -> TxnResult:
        """Do all operations at one revision if all guards hold, else nothing."""
        self._answer("write")
        result = self._keys.apply(guards, operations)
        if self.lose_answers == 0:
            return result
        self.lose_answers -= 1
        if not repeatable:
            raise OutcomeUnknownError("write", "the answer was lost on purpose")
        return self._keys.apply(guards, operations)

    async def grant(self, ttl_s: int) -> Lease:
        """Make a lease."""
        self._answer("grant a lease")
        granted = self._keys.grant(ttl_s, self._clock.now().boot_ns)
        self._look_after(granted.ttl_s)
        return granted

    async def renew(self, lease: int, *, timeout_s: float) -> Lease:
        """Renew a lease once."""
        self._answer(f"renew a lease within {timeout_s} s")
        renewed = self._keys.renew(lease, self._clock.now().boot_ns)
        self._look_after(renewed.ttl_s)
        return renewed

    async def revoke(self, lease: int) -> None:
        """End a lease and delete its keys."""
        self._answer("revoke a lease")
        self._keys.revoke(lease)

    async def watch(self, prefix: str) -> AsyncGenerator[WatchEvent, None]:
        """Follow a prefix for ever: first a Resync, then each change once, in order."""
        watcher = _Watcher(prefix)
        self._watchers.add(watcher)
        try:
            if not self._closed:
                yield self._resync(prefix)
            while not self._closed and (event := await watcher.queue.get()) is not None:
                yield event
        finally:
            self._watchers.discard(watcher)

    async def compact(self, revision: int) -> None:
        """Forget history; every watch here has been told all of it."""
        self._answer(f"compact to {revision}")
        self._keys.compact(revision)

    async def close(self) -> None:
        """End all watches; idempotent."""
        self._closed = True
        for watcher in self._watchers:
            watcher.queue.put_nowait(None)

    def expire(self) -> None:
        """End the leases whose time is over; happens by itself as real time passes."""
        self._keys.expire(self._clock.now().boot_ns)

    def lose_history(self) -> None:
        """Make every watch tell everything again, as after a compaction."""
        for watcher in self._watchers:
            watcher.queue.put_nowait(self._resync(watcher.prefix))

    def _answer(self, doing: str) -> None:
        if self.away or self._closed:
            raise EtcdUnavailableError(doing, "it is away")
        self.expire()

    def _look_after(self, ttl_s: int) -> None:
        """Only once the lease has its end: a timer that is set before may ring before."""
        asyncio.get_running_loop().call_later(ttl_s + 0.001, self.expire)

    def _resync(self, prefix: str) -> Resync:
        listing = self._keys.listing(prefix)
        return Resync(listing.revision, listing.entries)

    def _tell(self, event: Put | Delete) -> None:
        key = event.entry.key if isinstance(event, Put) else event.key
        for watcher in self._watchers:
            if key.startswith(watcher.prefix):
                watcher.queue.put_nowait(event)
