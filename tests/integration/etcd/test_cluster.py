"""A cluster of three whose leader is killed or frozen. Use `-s` to print the write gaps."""

import asyncio
from collections.abc import AsyncIterator, Callable

import pytest

from intertie.base.clock import SystemClock
from serverlib.etcd.client import EtcdClient
from serverlib.etcd.errors import EtcdUnavailableError
from serverlib.etcd.interface import WriteKey
from serverlib.etcd.registration import Registration, RegistrationStatus, register
from tests.support.etcd_server import EtcdNode, EtcdServers
from tests.support.etcd_watcher import EtcdWatcher
from tests.support.waiting import WAIT_TIMEOUT_S, eventually, let_pass

pytestmark = [pytest.mark.heavy, pytest.mark.alone]

CLOCK = SystemClock()
Connect = Callable[..., EtcdClient]
GAP_BOUND_S = 6.0
TTL_S = 10


class Writer:
    """Writes 0, 1, 2 ... to one key, with retries, and records the longest gap between writes."""

    def __init__(self, client: EtcdClient, key: str) -> None:
        self._client, self._key = client, key
        self.written = -1
        self.gap_s = 0.0

    async def run(self) -> None:
        last_ns = CLOCK.now().boot_ns
        while True:
            write = (WriteKey(self._key, str(self.written + 1).encode()),)
            try:
                await self._client.txn((), write, repeatable=True)
            except EtcdUnavailableError:
                continue
            now_ns = CLOCK.now().boot_ns
            self.gap_s = max(self.gap_s, (now_ns - last_ns) / 1e9)
            last_ns = now_ns
            self.written += 1


@pytest.fixture
async def writer(three_etcds: EtcdServers, connect: Connect, root: str) -> AsyncIterator[Writer]:
    writer = Writer(connect(*three_etcds.endpoints), root + "w/a")
    task = asyncio.create_task(writer.run())
    yield writer
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


async def assert_recovers(
    watcher: EtcdWatcher, writer: Writer, registration: Registration, what: str
) -> None:
    """Check that writes and the watch continue without a resync, and the key is still held."""
    goal = writer.written + 20
    await watcher.until(lambda watcher: int(watcher.rows.get(writer._key, b"-1")) >= goal)
    await asyncio.wait_for(registration.wait_held(), WAIT_TIMEOUT_S)
    assert registration.is_held(CLOCK.now())
    assert watcher.resyncs == 1
    print(f"\n{what}: longest gap between two writes {writer.gap_s:.2f} s")
    assert writer.gap_s < GAP_BOUND_S


async def run_with_fault(
    three_etcds: EtcdServers,
    connect: Connect,
    root: str,
    writer: Writer,
    inject_fault: Callable[[EtcdNode], None],
) -> list[RegistrationStatus]:
    leader = await asyncio.to_thread(three_etcds.leader)
    # List the leader first, so that the client uses it.
    endpoints = sorted(three_etcds.endpoints, key=lambda e: e != leader.endpoint)
    client = connect(*endpoints)
    statuses: list[RegistrationStatus] = []
    registration = await register(
        client, CLOCK, root + "s", incarnation="one", ttl_s=4, on_change=statuses.append
    )
    async with EtcdWatcher(client, root + "w/") as watcher:
        await watcher.until(lambda watcher: writer.written >= 5)
        inject_fault(leader)
        await assert_recovers(watcher, writer, registration, inject_fault.__name__)
    await registration.close()
    return statuses


async def test_clients_recover_when_the_leader_is_killed(
    three_etcds: EtcdServers, connect: Connect, root: str, writer: Writer
) -> None:
    leader = await asyncio.to_thread(three_etcds.leader)
    try:
        statuses = await run_with_fault(three_etcds, connect, root, writer, EtcdNode.kill)
    finally:
        three_etcds.start_node(leader)
        await asyncio.to_thread(three_etcds.wait_healthy, leader)
    assert statuses == [RegistrationStatus.HELD, RegistrationStatus.CLOSED]


async def test_clients_recover_when_the_leader_is_frozen(
    three_etcds: EtcdServers, connect: Connect, root: str, writer: Writer
) -> None:
    leader = await asyncio.to_thread(three_etcds.leader)
    try:
        statuses = await run_with_fault(three_etcds, connect, root, writer, EtcdNode.freeze)
    finally:
        leader.thaw()
        await asyncio.to_thread(three_etcds.wait_healthy, leader)
    assert statuses == [RegistrationStatus.HELD, RegistrationStatus.CLOSED]


async def test_fifty_sessions_survive_the_loss_of_the_leader(
    three_etcds: EtcdServers, connect: Connect, root: str
) -> None:
    leader = await asyncio.to_thread(three_etcds.leader)
    endpoints = sorted(three_etcds.endpoints, key=lambda e: e != leader.endpoint)
    keys = [f"{root}regions/r{n}/session" for n in range(50)]
    sessions = await asyncio.gather(
        *(register(connect(*endpoints), CLOCK, key, incarnation="one", ttl_s=TTL_S) for key in keys)
    )
    reader = connect(*three_etcds.endpoints)
    before = [await reader.get(key) for key in keys]
    leader.kill()
    try:
        await let_pass(TTL_S + 1, "leases must be renewed by the new leader")
        await eventually(
            lambda: all(each.is_held(CLOCK.now()) for each in sessions), what="all sessions"
        )
        assert [await reader.get(key) for key in keys] == before, "none was claimed again"
    finally:
        await asyncio.gather(*(session.close() for session in sessions))
        three_etcds.start_node(leader)
        await asyncio.to_thread(three_etcds.wait_healthy, leader)
