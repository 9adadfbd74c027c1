"""A replica with a real etcd, including etcd outages and restores."""

import asyncio
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from federation.adapters.restore.etcd_monitor import KEY
from federation.adapters.restore.new_generation import restore
from federation.domain.membership.registry import RegionRecord
from federation.domain.rows import REGION
from intertie.api.etcd.v3 import etcd_pb2
from intertie.api.federation.v1 import region_service_pb2 as region_pb
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.base.codec import encode
from intertie.errors import Reason
from intertie.identity.requests import JoinRequest, JoinState
from intertie.model.states import RegionState
from serverlib.enrollment.registry import JOINS
from serverlib.etcd.client import EtcdClient
from serverlib.etcd.interface import KeyEntry, WriteKey
from serverlib.model.store import Put, ShardCommit
from serverlib.store.open import open_store
from tests.support.etcd_server import EtcdNode, EtcdServers, etcd_binary, running_etcd
from tests.support.federation_harness import FederationHarness, make_create, reason_of, refusal_of
from tests.support.waiting import WAIT_TIMEOUT_S, eventually


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[EtcdServers]:
    if etcd_binary() is None:
        pytest.skip("etcd is not installed")
    with running_etcd(tmp_path / "etcd") as servers:
        yield servers


def with_etcd(harness: FederationHarness, endpoint: str) -> FederationHarness:
    harness.overrides["etcd.endpoints"] = f'["{endpoint}"]'
    harness.overrides["etcd.ttl_seconds"] = "2"
    return harness


async def test_replica_registers_in_etcd_and_deregisters_on_stop(
    harness: FederationHarness, etcd: EtcdServers
) -> None:
    client = EtcdClient(etcd.endpoints)
    replica = await with_etcd(harness, etcd.endpoints[0]).start()

    async def registered() -> bool:
        return await client.get("replicas/r1/session") is not None

    await eventually(registered)
    await replica.stop()
    assert not await registered()
    await client.close()


async def test_replica_compacts_the_history_of_etcd(
    harness: FederationHarness, etcd: EtcdServers
) -> None:
    client = EtcdClient(etcd.endpoints)
    first = await client.txn((), (WriteKey("key", b"old"),))
    await client.txn((), (WriteKey("key", b"new"),))
    harness.overrides["etcd.compact_interval"] = "50ms"
    replica = await with_etcd(harness, etcd.endpoints[0]).start()
    await harness.region(replica.address).attach()  # Sweeps wait until a peer confirms the clock.
    request = etcd_pb2.RangeRequest(key=b"key", revision=first.revision).SerializeToString()

    async def is_compacted() -> bool:
        async with grpc.aio.insecure_channel(etcd.endpoints[0]) as channel:
            read: Any = channel.unary_unary("/etcdserverpb.KV/Range")
            return bool(await read(request).code() is grpc.StatusCode.OUT_OF_RANGE)

    await eventually(is_compacted, what="the compaction")
    assert [entry.value for entry in (await client.list("key")).entries] == [b"new"]
    await client.close()


async def test_ban_in_etcd_applies_and_survives_an_etcd_outage(
    harness: FederationHarness, etcd: EtcdServers
) -> None:
    client = EtcdClient(etcd.endpoints)
    replica = await with_etcd(harness, etcd.endpoints[0]).start()
    tasks = harness.tasks(replica.address)
    listing = pb.ListTasksRequest(parent="projects/demo")
    await tasks.ListTasks(listing)
    key = "bans/id/spiffe://intertie.example/project/demo/ann"
    await client.txn((), (WriteKey(key, b"lost laptop"),))
    await eventually(lambda: replica.bans.ids)
    assert await reason_of(tasks.ListTasks(listing)) is Reason.BANNED
    etcd.nodes[0].kill()
    assert await reason_of(tasks.ListTasks(listing)) is Reason.BANNED, "what is banned stays so"
    await client.close()


async def restart(etcd: EtcdServers, between: Callable[[EtcdNode], None]) -> None:
    """Kill the only etcd member, call `between`, and start it again."""
    (node,) = etcd.nodes
    node.kill()
    between(node)
    etcd.start_node(node)
    await asyncio.to_thread(etcd.wait_healthy, node)


async def test_ban_is_rewritten_after_etcd_is_restored(
    harness: FederationHarness, etcd: EtcdServers, tmp_path: Path
) -> None:
    replica = await with_etcd(harness, etcd.endpoints[0]).start()
    await restart(etcd, lambda node: node.save(tmp_path / "copy"))
    client = EtcdClient(etcd.endpoints)
    key = "bans/id/spiffe://intertie.example/project/demo/ann"
    await client.txn((), (WriteKey(key, b"lost laptop"),))
    await eventually(lambda: replica.bans.ids)

    await restart(etcd, lambda node: node.restore(tmp_path / "copy"))

    async def is_back() -> bool:
        entry = await client.get(key)
        return entry is not None and entry.value == b"lost laptop"

    await eventually(is_back, every_s=0.1, what="the ban in the restored etcd")
    tasks = harness.tasks(replica.address)
    listing = pb.ListTasksRequest(parent="projects/demo")
    assert await reason_of(tasks.ListTasks(listing)) is Reason.BANNED

    async def is_registered() -> bool:
        return await client.get("replicas/r1/session") is not None

    await eventually(is_registered, every_s=0.1, what="the session in the restored etcd")
    await client.close()


async def test_submissions_work_while_etcd_is_unreachable(harness: FederationHarness) -> None:
    replica = await with_etcd(harness, "127.0.0.1:9").start()
    created = await asyncio.wait_for(
        harness.tasks(replica.address).CreateTask(make_create()), WAIT_TIMEOUT_S
    )
    assert created.name


async def kept(client: EtcdClient) -> KeyEntry | None:
    return await client.get(KEY)


async def test_restored_store_is_detected_at_startup_without_regions(
    harness: FederationHarness, etcd: EtcdServers, tmp_path: Path
) -> None:
    with_etcd(harness, etcd.endpoints[0])
    await (await harness.start()).stop()
    shutil.copytree(harness.state, tmp_path / "copy")
    replica = await harness.start()
    await harness.tasks(replica.address).CreateTask(make_create())
    client = EtcdClient(etcd.endpoints)
    await eventually(lambda: kept(client), what="the mark in etcd")
    await replica.stop()
    shutil.rmtree(harness.state)
    shutil.copytree(tmp_path / "copy", harness.state)
    replica = await harness.start()
    refused = await refusal_of(harness.tasks(replica.address).CreateTask(make_create(2)))
    assert refused.reason is Reason.STORE_BEHIND
    assert "etcd has the mark 1/" in refused.message
    await replica.stop()
    started = await restore(replica.config, "the disk died")
    assert started.number == 2
    replica = await harness.start()
    assert (await harness.tasks(replica.address).CreateTask(make_create(2))).name
    await client.close()


async def mark_as_left(url: str, **at_ms: int) -> None:
    store = open_store(url)
    head = await store.acquire(0)
    left = (RegionRecord(id=id_, state=RegionState.LEFT, state_ms=ms) for id_, ms in at_ms.items())
    puts = tuple(Put(REGION, record.id, encode(record)) for record in left)
    await store.commit([ShardCommit(0, head.epoch, head.last_seq + 1, puts)])
    await store.close()


async def test_restored_tasks_wait_for_regions_that_joined_after_the_backup(
    harness: FederationHarness, etcd: EtcdServers
) -> None:
    replica = await with_etcd(harness, etcd.endpoints[0]).start()
    created = await harness.tasks(replica.address).CreateTask(make_create())
    await replica.stop()
    await mark_as_left(replica.config.store_url, back=1, gone=3)
    client = EtcdClient(etcd.endpoints)
    keys: Any = dict.fromkeys(("subject", "key_sha256", "key_pem", "secret_sha256"), "")
    for region in ("back", "gone", "late", "refused"):
        state = JoinState.REJECTED if region == "refused" else JoinState.APPROVED
        req = JoinRequest(
            id=region, region=region, jurisdiction="DE", state=state, decided_ms=2, **keys
        )
        await client.txn((), (WriteKey(JOINS + region, encode(req)),))
    await client.close()
    await restore(replica.config, "the disk died")
    replica = await harness.start()
    regions = RegionServiceStub(harness.channel(replica.address, "admin/root"))
    pause = await regions.GetRestorePause(region_pb.GetRestorePauseRequest())
    await regions.ConfirmRestore(region_pb.ConfirmRestoreRequest(pause=pause))
    task = await harness.tasks(replica.address).GetTask(pb.GetTaskRequest(name=created.name))
    assert task.wait.detail.endswith("it may have run since at back, late")


@pytest.mark.heavy
@pytest.mark.short_leases
async def test_circuit_breaker_opens_during_an_etcd_outage(
    harness: FederationHarness, etcd: EtcdServers
) -> None:
    harness.overrides["timing.lease"] = "60s"  # Longer than it takes to detect the outage.
    replica = await with_etcd(harness, etcd.endpoints[0]).start()
    eu = harness.region(replica.address)
    await eu.attach()
    regions = RegionServiceStub(harness.channel(replica.address, "admin/root"))

    async def is_frozen() -> bool:
        status = await regions.GetCircuitBreaker(region_pb.GetCircuitBreakerRequest())
        assert not status.is_open or status.reason == "etcd is unreachable from this replica"
        return bool(status.is_open)

    etcd.nodes[0].kill()
    await eu.detach()
    await eventually(is_frozen, 2 * WAIT_TIMEOUT_S, what="the guard")
    etcd.start()

    async def is_over() -> bool:
        return not await is_frozen()

    await eventually(is_over, 2 * WAIT_TIMEOUT_S, what="its end")
