"""Runs the simulator's etcd and database models under asyncio, synchronized with real time.

This lets `tests/contract/etcd` and `tests/contract/store` run the same tests against the models and
the real servers.
"""

import asyncio
import random
from collections.abc import AsyncGenerator, Callable, Coroutine
from typing import Any, TypeVar

from intertie.base.clock import SystemClock
from serverlib.etcd.interface import (
    EtcdLease,
    KeyEntry,
    KeyListing,
    Precondition,
    Remove,
    TxnResult,
    WatchEvent,
    WriteKey,
)
from tests.simulator.engine.clock import HostClock
from tests.simulator.engine.disk import Disk
from tests.simulator.engine.host import Host
from tests.simulator.engine.loop import Loop
from tests.simulator.engine.network import Network
from tests.simulator.replicas.etcd import ETCD, Etcd, EtcdClient
from tests.simulator.replicas.future import run_coroutine

T = TypeVar("T")
POLL_S = 0.001


class RealTimeSimulation:
    """A simulation whose virtual time follows real time. `host` is its default client."""

    def __init__(self) -> None:
        self.loop = Loop()
        self.rng = random.Random(1)
        self.network = Network(self.loop, self.rng, delay_ms=0.1)
        self.host = self.process("client")
        self._clock = SystemClock()
        self._started_ns = self._clock.now().boot_ns

    def process(self, name: str) -> Host:
        """Add a client process."""
        host = Host(
            name,
            self.loop,
            HostClock(self.loop, name),
            Disk(lambda *_: None),
            self.rng,
            on_internal_error=lambda *_: None,
        )
        host.is_up = True
        return host

    async def until(self, condition: Callable[[], object]) -> None:
        """Advance the time until the condition is true."""
        while not condition():
            self.loop.run_until(self._clock.now().boot_ns - self._started_ns)
            if not condition():
                await asyncio.sleep(POLL_S)

    async def complete(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a simulator coroutine to completion, and return its result or raise its exception."""
        ended: list[T | Exception] = []

        async def capture() -> T | Exception:
            try:
                return await coroutine
            except Exception as fault:  # noqa: BLE001 - raised again below
                return fault

        run_coroutine(capture(), ended.append)
        await self.until(lambda: ended)
        if isinstance(ended[0], Exception):
            raise ended[0]
        return ended[0]


class RealTimeEtcd:
    """Implements `Membership` on the simulated etcd cluster."""

    def __init__(self) -> None:
        self._simulation = simulation = RealTimeSimulation()
        etcd = Etcd(
            simulation.loop, simulation.network, HostClock(simulation.loop, ETCD), simulation.rng
        )
        self._client = EtcdClient(etcd, simulation.host)

    async def get(self, key: str) -> KeyEntry | None:
        """See `Membership.get`."""
        return await self._simulation.complete(self._client.get(key))

    async def list(self, prefix: str) -> KeyListing:
        """See `Membership.list`."""
        return await self._simulation.complete(self._client.list(prefix))

    async def txn(
        self,
        preconditions: tuple[Precondition, ...],
        operations: tuple[WriteKey | Remove, ...],
        *,
        repeatable: bool = False,
    ) -> TxnResult:
        """See `Membership.txn`."""
        return await self._simulation.complete(
            self._client.txn(preconditions, operations, repeatable=repeatable)
        )

    async def grant(self, ttl_s: int) -> EtcdLease:
        """See `Membership.grant`."""
        return await self._simulation.complete(self._client.grant(ttl_s))

    async def renew(self, lease: int, *, timeout_s: float) -> EtcdLease:
        """See `Membership.renew`."""
        return await self._simulation.complete(self._client.renew(lease, timeout_s=timeout_s))

    async def revoke(self, lease: int) -> None:
        """See `Membership.revoke`."""
        await self._simulation.complete(self._client.revoke(lease))

    async def watch(self, prefix: str) -> AsyncGenerator[WatchEvent, None]:
        """See `Membership.watch`."""
        events = self._client.watch(prefix)

        async def next_one() -> WatchEvent | None:
            return await anext(events, None)

        while (event := await self._simulation.complete(next_one())) is not None:
            yield event

    async def compact(self, revision: int) -> None:
        """See `Membership.compact`."""
        await self._simulation.complete(self._client.compact(revision))

    async def close(self) -> None:
        """See `Membership.close`."""
        await self._client.close()
