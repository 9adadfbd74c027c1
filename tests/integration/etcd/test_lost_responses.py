"""When a response is lost, the client retries, fails over, or reports an unknown outcome."""

import socket
from collections.abc import Callable

import pytest

from devcluster.ports import free_ports
from intertie.base.clock import SystemClock
from intertie.errors import Reason
from serverlib.etcd.claims import claim
from serverlib.etcd.client import EtcdClient
from serverlib.etcd.errors import EtcdRefusedError, EtcdUnavailableError, OutcomeUnknownError
from serverlib.etcd.interface import Absent, WriteKey
from tests.support.etcd_server import EtcdServers
from tests.support.fault_proxy import FaultProxy
from tests.support.waiting import eventually

pytestmark = [pytest.mark.heavy, pytest.mark.alone]

Connect = Callable[..., EtcdClient]


async def wait_for_all_members(client: EtcdClient) -> None:
    """Wait until all endpoints are connected. Before that, a call may bypass the proxy."""

    async def are_connected() -> bool:
        return not any(status.error for status in await client.status())

    await eventually(are_connected)


async def test_write_with_a_lost_response_has_an_unknown_outcome(
    proxy: FaultProxy, connect: Connect, direct: EtcdClient, root: str
) -> None:
    proxied = connect(proxy.endpoint)
    assert await proxied.get(root + "a") is None
    proxy.muted = True
    with pytest.raises(OutcomeUnknownError) as caught:
        await proxied.txn((Absent(root + "a"),), (WriteKey(root + "a", b"1"),))
    assert caught.value.reason is Reason.STORE_UNAVAILABLE
    entry = await direct.get(root + "a")
    assert entry is not None
    assert entry.value == b"1"


async def test_write_with_unknown_outcome_is_not_retried(
    single_etcd: EtcdServers, proxy: FaultProxy, connect: Connect, direct: EtcdClient, root: str
) -> None:
    both = connect(proxy.endpoint, *single_etcd.endpoints)
    await wait_for_all_members(both)
    proxy.muted = True
    with pytest.raises(OutcomeUnknownError):
        await both.txn((), (WriteKey(root + "a", b"1"),))
    entry = await direct.get(root + "a")
    assert entry is not None
    assert entry.create_revision == entry.mod_revision, "written twice"


async def test_claim_with_a_lost_response_succeeds_on_retry(
    single_etcd: EtcdServers, proxy: FaultProxy, connect: Connect, root: str
) -> None:
    both = connect(proxy.endpoint, *single_etcd.endpoints)
    await wait_for_all_members(both)
    lease = (await both.grant(30)).lease
    proxy.muted = True
    assert await claim(both, root + "a", b"me", lease) is None
    entry = await both.get(root + "a")
    assert entry is not None
    assert entry.lease == lease


async def test_unsent_write_is_reported_as_unavailable(connect: Connect, root: str) -> None:
    unreachable = connect(f"127.0.0.1:{free_ports(1)[0]}", call_s=1)
    with pytest.raises(EtcdUnavailableError, match="refused") as fault:
        await unreachable.txn((), (WriteKey(root + "a", b"1"),))
    assert not isinstance(fault.value, OutcomeUnknownError)


async def test_dead_first_endpoint_adds_no_delay(
    single_etcd: EtcdServers, connect: Connect, root: str
) -> None:
    client = connect(f"127.0.0.1:{free_ports(1)[0]}", *single_etcd.endpoints)
    clock = SystemClock()
    start_ns = clock.now().boot_ns
    for n in range(20):
        await client.txn((), (WriteKey(f"{root}{n}", b"1"),))
    assert clock.now().boot_ns - start_ns < 1_000_000_000
    statuses = await client.status()
    assert {bool(status.error) for status in statuses} == {True, False}


async def test_unresponsive_endpoint_is_skipped(
    single_etcd: EtcdServers, connect: Connect, root: str
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        client = connect(f"127.0.0.1:{silent.getsockname()[1]}", *single_etcd.endpoints)
        assert (await client.txn((), (WriteKey(root + "a", b"1"),))).succeeded


async def test_client_recovers_after_a_short_freeze(
    single_etcd: EtcdServers, connect: Connect, root: str
) -> None:
    client = connect(*single_etcd.endpoints, call_s=1)
    await client.get(root + "a")
    node = single_etcd.nodes[0]
    node.freeze()
    try:
        with pytest.raises(EtcdUnavailableError):
            await client.get(root + "a")
    finally:
        node.thaw()
    write = (WriteKey(root + "a", b"1"),)
    assert (await client.txn((), write, repeatable=True)).succeeded

    async def healthy() -> bool:
        return not any(status.error for status in await client.status())

    await eventually(healthy)


async def test_rejected_write_is_not_retried(
    single_etcd: EtcdServers, connect: Connect, root: str
) -> None:
    client = connect(*single_etcd.endpoints)
    with pytest.raises(EtcdRefusedError, match="too large"):
        await client.txn((), (WriteKey(root + "a", bytes(2_000_000)),), repeatable=True)
    assert await client.get(root + "a") is None


async def test_closed_client_fails_immediately(
    single_etcd: EtcdServers, connect: Connect, root: str
) -> None:
    client = connect(*single_etcd.endpoints)
    await client.get(root + "a")
    await client.close()
    clock = SystemClock()
    start_ns = clock.now().boot_ns
    with pytest.raises(EtcdUnavailableError):
        await client.get(root + "a")
    assert clock.now().boot_ns - start_ns < 500_000_000
