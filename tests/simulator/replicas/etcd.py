"""A model of an etcd cluster, and a client for simulated processes.

Key and lease semantics come from `Keyspace`, which the etcd contract suite verifies. This module
adds lease expiry on the cluster's own clock, loss of quorum, lease renewal by a new etcd leader,
responses that are lost after a write was applied, compaction, and restore from an old snapshot.
"""

import random
from collections.abc import AsyncGenerator, Callable
from functools import partial
from typing import TypeVar

from serverlib.etcd.errors import (
    EtcdUnavailableError,
    LeaseGoneError,
    OutcomeUnknownError,
)
from serverlib.etcd.interface import (
    EtcdLease,
    KeyEntry,
    KeyListing,
    Precondition,
    Remove,
    Resync,
    TxnResult,
    WatchEvent,
    WriteKey,
)
from tests.simulator.engine.clock import HostClock
from tests.simulator.engine.host import Host
from tests.simulator.engine.loop import MS, Loop
from tests.simulator.engine.network import Network
from tests.simulator.replicas.future import Future
from tests.simulator.replicas.keyspace import Keyspace

ETCD = "etcd"
"""Host name of etcd in the simulated network."""
CALL_MS, ATTEMPT_MS, PAUSE_MS = 6_000, 2_000, 100
"""Operation timeout, attempt timeout and retry delay. They match the production client."""
EXPIRY_CHECK_MS = 500
"""Interval at which the cluster checks for expired leases."""

T = TypeVar("T")
Operation = Callable[[Keyspace, int], T]
"""An operation on the keyspace. The second argument is the cluster's clock in ns."""


class _Timeout:
    """Marks an attempt that timed out."""


_TIMEOUT = _Timeout()


class Etcd:
    """The etcd cluster. `response_loss_rate` is the probability that a response is lost."""

    def __init__(self, loop: Loop, network: Network, clock: HostClock, rng: random.Random) -> None:
        self.keys = Keyspace()
        self.response_loss_rate = 0.0
        self._loop = loop
        self._network = network
        self._clock = clock
        self._rng = rng
        self._outages = 0
        loop.after(EXPIRY_CHECK_MS, self._expire_leases)

    # --- Faults ----------------------------------------------------------------------------------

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
        self.keys = snapshot.snapshot()
        self.keys.cluster = cluster
        self.keys.extend(self._clock.boot_ns)

    # --- Requests --------------------------------------------------------------------------------

    def send(
        self, host: Host, operation: Operation[T], response: "Future[T | Exception | _Timeout]"
    ) -> None:
        """Send a request from a host. The response may never arrive."""
        if not self._network.is_partitioned(host.name, ETCD):
            self._loop.after(
                self._delay_ms(), self._on_request, host, host.incarnation, operation, response
            )

    def _delay_ms(self) -> float:
        return self._network.delay_ms * (0.5 + self._rng.random())

    def _on_request(
        self,
        host: Host,
        incarnation: int,
        operation: Operation[T],
        response: "Future[T | Exception | _Timeout]",
    ) -> None:
        if self._outages:
            return
        self.keys.expire(self._clock.boot_ns)
        try:
            result: T | Exception = operation(self.keys, self._clock.boot_ns)
        except LeaseGoneError as error:
            result = error
        is_lost = self.response_loss_rate and self._rng.random() < self.response_loss_rate
        if not is_lost and not self._network.is_partitioned(ETCD, host.name):
            self._loop.after(
                self._delay_ms(), host.call_if_current, incarnation, response.set, result
            )

    def _expire_leases(self) -> None:
        if not self._outages:
            self.keys.expire(self._clock.boot_ns)
        self._loop.after(EXPIRY_CHECK_MS, self._expire_leases)


class EtcdClient:
    """Implements `Membership` for one process. Run its coroutines with `run_coroutine`."""

    def __init__(self, etcd: Etcd, host: Host) -> None:
        self._etcd = etcd
        self._host = host
        self._is_closed = False

    async def get(self, key: str) -> KeyEntry | None:
        """See `Membership.get`."""
        return await self._request(f"read {key}", lambda keys, _: keys.get(key))

    async def list(self, prefix: str) -> KeyListing:
        """See `Membership.list`."""
        return await self._request(f"list {prefix}", lambda keys, _: keys.listing(prefix))

    async def txn(
        self,
        preconditions: tuple[Precondition, ...],
        operations: tuple[WriteKey | Remove, ...],
        *,
        repeatable: bool = False,
    ) -> TxnResult:
        """See `Membership.txn`."""
        return await self._request(
            "write",
            lambda keys, _: keys.apply(preconditions, operations),
            is_write=True,
            repeatable=repeatable,
        )

    async def grant(self, ttl_s: int) -> EtcdLease:
        """See `Membership.grant`."""
        return await self._request(
            "grant a lease", lambda keys, now_ns: keys.grant(ttl_s, now_ns), is_write=True
        )

    async def renew(self, lease: int, *, timeout_s: float) -> EtcdLease:
        """See `Membership.renew`."""
        return await self._request(
            f"renew lease {lease:x}",
            lambda keys, now_ns: keys.renew(lease, now_ns),
            timeout_ms=int(timeout_s * 1_000),
        )

    async def revoke(self, lease: int) -> None:
        """See `Membership.revoke`."""
        await self._request("revoke a lease", lambda keys, _: keys.revoke(lease), is_write=True)

    async def compact(self, revision: int) -> None:
        """See `Membership.compact`."""
        await self._request("compact", lambda keys, _: keys.compact(revision), is_write=True)

    async def watch(self, prefix: str) -> AsyncGenerator[WatchEvent, None]:
        """See `Membership.watch`."""
        position = (0, 0)
        while not self._is_closed:
            try:
                result = await self._request("watch", partial(_watch_events, prefix, position))
            except EtcdUnavailableError:
                continue
            position, events = result
            for event in events:
                yield event
            await self._sleep(PAUSE_MS)

    async def close(self) -> None:
        """See `Membership.close`."""
        self._is_closed = True

    async def _request(
        self,
        description: str,
        operation: Operation[T],
        *,
        timeout_ms: int = CALL_MS,
        is_write: bool = False,
        repeatable: bool = True,
    ) -> T:
        """Retry a request until it gets a response or times out, like the production client."""
        until_ns = self._host.loop.now_ns + timeout_ms * MS
        while True:
            response: Future[T | Exception | _Timeout] = Future()
            self._etcd.send(self._host, operation, response)
            self._host.call_later(min(ATTEMPT_MS, timeout_ms), response.set, _TIMEOUT)
            result = await response
            if isinstance(result, Exception):
                raise result
            if not isinstance(result, _Timeout):
                return result
            if is_write and not repeatable:
                raise OutcomeUnknownError(description, "the response was lost")
            if self._host.loop.now_ns >= until_ns:
                raise EtcdUnavailableError(description, "timeout")
            await self._sleep(PAUSE_MS)

    async def _sleep(self, ms: int) -> None:
        timer: Future[None] = Future()
        self._host.call_later(ms, timer.set, None)
        await timer


def _watch_events(
    prefix: str, position: tuple[int, int], keys: Keyspace, _: int
) -> tuple[tuple[int, int], list[WatchEvent]]:
    """Return the new (cluster ID, revision) position of a watch, and the new events."""
    cluster, revision = position
    current = (keys.cluster, keys.revision)
    changes = keys.since(prefix, revision + 1) if cluster == keys.cluster else None
    if changes is None:
        listing = keys.listing(prefix)
        return current, [Resync(listing.revision, listing.entries)]
    return current, [*changes]
