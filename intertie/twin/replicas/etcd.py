"""A model of an etcd cluster, and a client for simulated processes.

Key and lease semantics come from `Keyspace`, which the etcd contract suite verifies. This module
adds lease expiry on the cluster's own clock, loss of quorum, lease renewal by a new etcd leader,
responses that are lost after a write was applied, compaction, and restore from an old snapshot.
"""

import random
from collections.abc import AsyncGenerator, Callable
from functools import partial
from typing import TypeVar

from intertie.etcd.errors import (
    EtcdUnavailableError,
    LeaseGoneError,
    OutcomeUnknownError,
)
from intertie.etcd.model.keyspace import Keyspace
from intertie.etcd.port import (
    Entry,
    Guard,
    Lease,
    Listing,
    Remove,
    Resync,
    TxnResult,
    WatchEvent,
    Write,
)
from intertie.twin.engine.clock import HostClock
from intertie.twin.engine.host import Host
from intertie.twin.engine.loop import MS, Loop
from intertie.twin.engine.network import Network
from intertie.twin.replicas.future import Later

ETCD = "etcd"
"""Host name of etcd in the simulated network."""
CALL_MS, ATTEMPT_MS, PAUSE_MS = 6_000, 2_000, 100
"""Operation timeout, attempt timeout and retry delay. They match the production client."""
LOOK_MS = 500
"""Interval at which the cluster checks for expired leases."""

T = TypeVar("T")
Act = Callable[[Keyspace, int], T]
"""An operation on the keyspace. The second argument is the cluster's clock in ns."""


class _Nothing:
    """Marks an attempt that timed out."""


_NOTHING = _Nothing()


class Etcd:
    """The etcd cluster. `response_loss_rate` is the probability that a response is lost."""

    def __init__(self, loop: Loop, network: Network, clock: HostClock, rng: random.Random) -> None:
        self.keys = Keyspace()
        self.loses = 0.0
        self._loop = loop
        self._network = network
        self._clock = clock
        self._rng = rng
        self._outages = 0
        loop.after(LOOK_MS, self._look)

    # --- Faults ---

    def lose_quorum(self) -> None:
        """Stop responding. Overlapping outages are counted."""
        self._outages += 1

    def elect(self) -> None:
        """End one outage. The new etcd leader renews every lease."""
        self._outages -= 1
        assert self._outages >= 0, "there is no outage to end"
        self.keys.extend(self._clock.boot_ns)

    def restore(self, snapshot: Keyspace) -> None:
        """Restore a snapshot. Later writes are lost and all leases are renewed."""
        cluster = self.keys.cluster + 1
        self.keys = snapshot.copied()
        self.keys.cluster = cluster
        self.keys.extend(self._clock.boot_ns)

    # --- Requests ---

    def ask(self, host: Host, act: Act[T], answer: "Later[T | Exception | _Nothing]") -> None:
        """Send a request from a host. The response may never arrive."""
        if not self._network.is_cut(host.name, ETCD):
            self._loop.after(self._delay_ms(), self._arrived, host, host.life, act, answer)

    def _delay_ms(self) -> float:
        return self._network.delay_ms * (0.5 + self._rng.random())

    def _arrived(
        self, host: Host, life: int, act: Act[T], answer: "Later[T | Exception | _Nothing]"
    ) -> None:
        if self._outages:
            return
        self.keys.expire(self._clock.boot_ns)
        try:
            result: T | Exception = act(self.keys, self._clock.boot_ns)
        except LeaseGoneError as gone:
            result = gone
        is_lost = self.loses and self._rng.random() < self.loses
        if not is_lost and not self._network.is_cut(ETCD, host.name):
            self._loop.after(self._delay_ms(), host.in_life, life, answer.set, result)

    def _look(self) -> None:
        if not self._outages:
            self.keys.expire(self._clock.boot_ns)
        self._loop.after(LOOK_MS, self._look)


class EtcdClient:
    """Implements `Membership` for one process. Run its coroutines with `run_coroutine`."""

    def __init__(self, etcd: Etcd, host: Host) -> None:
        self._etcd = etcd
        self._host = host
        self._is_closed = False

    async def get(self, key: str) -> Entry | None:
        """See `Membership.get`."""
        return await self._ask(f"read {key}", lambda keys, _: keys.get(key))

    async def list(self, prefix: str) -> Listing:
        """See `Membership.list`."""
        return await self._ask(f"list {prefix}", lambda keys, _: keys.listing(prefix))

    async def txn(
        self,
        guards: tuple[Guard, ...],
        operations: tuple[Write | Remove, ...],
        *,
        repeatable: bool = False,
    ) -> TxnResult:
        """See `Membership.txn`."""
        return await self._ask(
            "write",
            lambda keys, _: keys.apply(guards, operations),
            changes=True,
            repeatable=repeatable,
        )

    async def grant(self, ttl_s: int) -> Lease:
        """See `Membership.grant`."""
        return await self._ask(
            "grant a lease", lambda keys, now_ns: keys.grant(ttl_s, now_ns), changes=True
        )

    async def renew(self, lease: int, *, timeout_s: float) -> Lease:
        """See `Membership.renew`."""
        return await self._ask(
            f"renew lease {lease:x}",
            lambda keys, now_ns: keys.renew(lease, now_ns),
            within_ms=int(timeout_s * 1_000),
        )

    async def revoke(self, lease: int) -> None:
        """See `Membership.revoke`."""
        await self._ask("revoke a lease", lambda keys, _: keys.revoke(lease), changes=True)

    async def compact(self, revision: int) -> None:
        """See `Membership.compact`."""
        await self._ask("compact", lambda keys, _: keys.compact(revision), changes=True)

    async def watch(self, prefix: str) -> AsyncGenerator[WatchEvent, None]:
        """See `Membership.watch`."""
        seen = (0, 0)
        while not self._is_closed:
            try:
                told = await self._ask("watch", partial(_news, prefix, seen))
            except EtcdUnavailableError:
                continue
            seen, events = told
            for event in events:
                yield event
            await self._pause(PAUSE_MS)

    async def close(self) -> None:
        """See `Membership.close`."""
        self._is_closed = True

    async def _ask(
        self,
        doing: str,
        act: Act[T],
        *,
        within_ms: int = CALL_MS,
        changes: bool = False,
        repeatable: bool = True,
    ) -> T:
        """Retry a request until it gets a response or times out, like the production client."""
        until_ns = self._host.loop.now_ns + within_ms * MS
        while True:
            answer: Later[T | Exception | _Nothing] = Later()
            self._etcd.ask(self._host, act, answer)
            self._host.later(min(ATTEMPT_MS, within_ms), answer.set, _NOTHING)
            came = await answer
            if isinstance(came, Exception):
                raise came
            if not isinstance(came, _Nothing):
                return came
            if changes and not repeatable:
                raise OutcomeUnknownError(doing, "the response was lost")
            if self._host.loop.now_ns >= until_ns:
                raise EtcdUnavailableError(doing, "timeout")
            await self._pause(PAUSE_MS)

    async def _pause(self, ms: int) -> None:
        over: Later[None] = Later()
        self._host.later(ms, over.set, None)
        await over


def _news(
    prefix: str, seen: tuple[int, int], keys: Keyspace, _: int
) -> tuple[tuple[int, int], list[WatchEvent]]:
    """Return the new (cluster ID, revision) position of a watch, and the events since the old one."""
    cluster, revision = seen
    now = (keys.cluster, keys.revision)
    changes = keys.since(prefix, revision + 1) if cluster == keys.cluster else None
    if changes is None:
        listing = keys.listing(prefix)
        return now, [Resync(listing.revision, listing.entries)]
    return now, [*changes]
