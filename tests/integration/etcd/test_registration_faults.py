"""The fence under real failures: a key is never reported as held after the server expired it."""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from intertie.base.clock import SystemClock
from serverlib.etcd.client import EtcdClient
from serverlib.etcd.errors import SessionTakenError
from serverlib.etcd.registration import Registration, RegistrationStatus, register
from tests.support.etcd_server import EtcdServers
from tests.support.fault_proxy import FaultProxy
from tests.support.waiting import eventually

pytestmark = [pytest.mark.heavy, pytest.mark.alone]

CLOCK = SystemClock()
TTL_S = 2
Connect = Callable[..., EtcdClient]


@asynccontextmanager
async def held(
    client: EtcdClient,
    key: str,
    incarnation: str,
    statuses: list[RegistrationStatus] | None = None,
) -> AsyncIterator[Registration]:
    registration = await register(
        client,
        CLOCK,
        key,
        incarnation=incarnation,
        ttl_s=TTL_S,
        on_change=None if statuses is None else statuses.append,
    )
    try:
        yield registration
    finally:
        await registration.close()


async def test_partitioned_holder_stops_before_its_key_expires(
    proxy: FaultProxy, connect: Connect, direct: EtcdClient, root: str
) -> None:
    proxied = connect(proxy.endpoint)
    statuses: list[RegistrationStatus] = []
    async with held(proxied, root + "s", "one", statuses) as registration:
        await proxy.disconnect()

        async def dropped() -> bool:
            return await direct.get(root + "s") is None

        # Read the key first and the fence second: once the key is gone, the fence must have passed.
        await eventually(dropped, TTL_S + 4, 0.005)
        assert not registration.is_held(CLOCK.now())
        assert statuses == [RegistrationStatus.HELD, RegistrationStatus.ACQUIRING]

        await proxy.open()
        await eventually(lambda: registration.is_held(CLOCK.now()))
        assert await direct.get(root + "s") is not None


async def test_second_process_acquires_the_key_only_after_the_fence(
    proxy: FaultProxy, connect: Connect, direct: EtcdClient, root: str
) -> None:
    proxied = connect(proxy.endpoint)
    async with held(proxied, root + "s", "one") as first:
        await proxy.disconnect()

        async def second_process() -> Registration | None:
            try:
                second = await register(direct, CLOCK, root + "s", incarnation="two", ttl_s=TTL_S)
            except SessionTakenError:
                return None
            assert not first.is_held(CLOCK.now())
            return second

        second = await eventually(second_process)
        assert second is not None
        await proxy.open()
        await eventually(lambda: first.status is RegistrationStatus.TAKEN)
        assert second.is_held(CLOCK.now())
        await second.close()


async def test_registration_survives_a_server_restart(
    single_etcd: EtcdServers, connect: Connect, root: str
) -> None:
    client, node = connect(*single_etcd.endpoints), single_etcd.nodes[0]
    statuses: list[RegistrationStatus] = []
    async with held(client, root + "s", "one", statuses) as registration:
        lease = registration.lease
        node.kill()
        single_etcd.start_node(node)
        await asyncio.to_thread(single_etcd.wait_healthy, node)
        await eventually(lambda: registration.is_held(CLOCK.now()))
        entry = await client.get(root + "s")
        assert entry is not None
        assert entry.lease == registration.lease
        if statuses == [RegistrationStatus.HELD]:
            assert registration.lease == lease


async def test_frozen_server_fences_its_clients_until_it_resumes(
    single_etcd: EtcdServers, connect: Connect, root: str
) -> None:
    client, node = connect(*single_etcd.endpoints), single_etcd.nodes[0]
    statuses: list[RegistrationStatus] = []
    async with held(client, root + "s", "one", statuses) as registration:
        node.freeze()
        await eventually(lambda: not registration.is_held(CLOCK.now()), TTL_S + 1)
        node.thaw()
        await eventually(lambda: registration.is_held(CLOCK.now()))
        await eventually(lambda: statuses[-1] is RegistrationStatus.HELD)
    assert statuses == [
        RegistrationStatus.HELD,
        RegistrationStatus.ACQUIRING,
        RegistrationStatus.HELD,
        RegistrationStatus.CLOSED,
    ]


HOLDER = """
import asyncio, sys
from intertie.base.clock import SystemClock
from serverlib.etcd.client import EtcdClient
from serverlib.etcd.registration import register

async def main(endpoint, key, ttl_s):
    clock, client = SystemClock(), EtcdClient([endpoint])
    registration = await register(client, clock, key, incarnation="frozen", ttl_s=ttl_s)
    while True:
        now = clock.now()
        print(now.boot_ns, int(registration.is_held(now)), registration.lease, flush=True)
        await asyncio.sleep(0.01)

asyncio.run(main(sys.argv[1], sys.argv[2], int(sys.argv[3])))
"""


async def test_resumed_process_immediately_detects_its_lost_key(
    single_etcd: EtcdServers, connect: Connect, root: str
) -> None:
    client = connect(*single_etcd.endpoints)
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", HOLDER, single_etcd.endpoints[0], root + "s", str(TTL_S)),
        stdout=asyncio.subprocess.PIPE,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
    )
    assert process.stdout is not None
    try:
        _, is_held, old_lease = (await process.stdout.readline()).split()
        assert is_held == b"1"
        process.send_signal(signal.SIGSTOP)

        async def dropped() -> bool:
            return await client.get(root + "s") is None

        await eventually(dropped, TTL_S + 4)
        woken_ns = CLOCK.now().boot_ns
        process.send_signal(signal.SIGCONT)
        is_held, lease = b"0", old_lease
        while is_held == b"0" or lease == old_lease:
            reported_ns, is_held, lease = (await process.stdout.readline()).split()
            claims_old_lease = is_held == b"1" and lease == old_lease
            assert not (claims_old_lease and int(reported_ns) >= woken_ns), (
                "it reported the old lease as held after resuming"
            )
        entry = await client.get(root + "s")
        assert entry is not None
    finally:
        process.kill()
        await process.wait()


async def test_close_does_not_wait_for_an_unreachable_server(
    single_etcd: EtcdServers, proxy: FaultProxy, connect: Connect, root: str
) -> None:
    proxied = connect(proxy.endpoint)
    async with held(proxied, root + "s", "one") as registration:
        await proxy.disconnect()
        start_ns = CLOCK.now().boot_ns
        await registration.close(within_s=0.3)
        assert CLOCK.now().boot_ns - start_ns < 1_000_000_000
        assert not registration.is_held(CLOCK.now())


async def test_crashed_registration_loop_fails_its_waiters(
    single_etcd: EtcdServers, connect: Connect, root: str
) -> None:
    faults = [ZeroDivisionError("on purpose")]

    def break_once(_: RegistrationStatus) -> None:
        if faults:
            raise faults.pop()

    registration = Registration(
        connect(*single_etcd.endpoints),
        CLOCK,
        root + "s",
        incarnation="one",
        ttl_s=TTL_S,
        on_change=break_once,
    )
    registration.start()
    await eventually(lambda: registration.status is RegistrationStatus.BROKEN)
    with pytest.raises(RuntimeError, match="internal error"):
        await registration.wait_held()
    await eventually(lambda: not registration.is_held(CLOCK.now()), TTL_S + 1)
