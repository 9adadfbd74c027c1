"""The replica beside a real etcd, and without one."""

import asyncio
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from federation.adapters.restore.__main__ import restore
from federation.adapters.restore.etcd_monitor import KEY
from federation.domain.core import REGION
from federation.domain.regions.registry import RegionRecord
from intertie.api.federation.v1 import region_service_pb2 as region_pb
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.enrollment.registry import JOINS
from intertie.enrollment.requests import JoinRequest, JoinState
from intertie.errors import Reason
from intertie.etcd.client import EtcdClient
from intertie.etcd.port import Entry, Write
from intertie.model.states import RegionState
from intertie.ports import Put, ShardCommit
from intertie.store.codec import encode
from intertie.store.open import open_store
from tests.support.etcd_server import EtcdNode, EtcdServers, etcd_binary, running_etcd
from tests.support.federation_harness import Place, make_create, reason_of, refusal_of
from tests.support.waiting import WAIT_TIMEOUT_S, eventually


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[EtcdServers]:
    if etcd_binary() is None:
        pytest.skip("etcd is not installed")
    with running_etcd(tmp_path / "etcd") as servers:
        yield servers


def over(place: Place, endpoint: str) -> Any:
    place.overrides["etcd.endpoints"] = f'["{endpoint}"]'
    place.overrides["etcd.ttl_seconds"] = "2"
    return place


async def test_a_replica_registers_and_gives_its_session_up_when_it_stops(
    place: Place, etcd: EtcdServers
) -> None:
    client = EtcdClient(etcd.endpoints)
    replica = await over(place, etcd.endpoints[0]).start()

    async def registered() -> bool:
        return await client.get("replicas/r1/session") is not None

    await eventually(registered)
    await replica.stop()
    assert not await registered()
    await client.close()


async def test_a_ban_in_etcd_reaches_the_replica_and_is_lifted_again(
    place: Place,
    etcd: EtcdServers,
) -> None:
    client = EtcdClient(etcd.endpoints)
    replica = await over(place, etcd.endpoints[0]).start()
    tasks = place.tasks(replica.address)
    listing = pb.ListTasksRequest(parent="projects/demo")
    await tasks.ListTasks(listing)
    key = "bans/id/spiffe://intertie.example/project/demo/ann"
    await client.txn((), (Write(key, b"lost laptop"),))
    await eventually(lambda: replica.bans.ids)
    assert await reason_of(tasks.ListTasks(listing)) is Reason.BANNED
    etcd.nodes[0].kill()
    assert await reason_of(tasks.ListTasks(listing)) is Reason.BANNED, "what is banned stays so"
    await client.close()


async def restart(etcd: EtcdServers, between: Callable[[EtcdNode], None]) -> None:
    """End the only member, do something to its files, and start it again."""
    (node,) = etcd.nodes
    node.kill()
    between(node)
    etcd.start_node(node)
    await asyncio.to_thread(etcd.wait_healthy, node)


async def test_an_etcd_that_is_restored_from_before_a_ban_gets_it_back(
    place: Place,
    etcd: EtcdServers,
    tmp_path: Path,
) -> None:
    replica = await over(place, etcd.endpoints[0]).start()
    await restart(etcd, lambda node: node.save(tmp_path / "copy"))
    client = EtcdClient(etcd.endpoints)
    key = "bans/id/spiffe://intertie.example/project/demo/ann"
    await client.txn((), (Write(key, b"lost laptop"),))
    await eventually(lambda: replica.bans.ids)

    await restart(etcd, lambda node: node.restore(tmp_path / "copy"))

    async def is_back() -> bool:
        entry = await client.get(key)
        return entry is not None and entry.value == b"lost laptop"

    await eventually(is_back, every_s=0.1, what="the ban in the restored etcd")
    tasks = place.tasks(replica.address)
    listing = pb.ListTasksRequest(parent="projects/demo")
    assert await reason_of(tasks.ListTasks(listing)) is Reason.BANNED

    async def is_registered() -> bool:
        return await client.get("replicas/r1/session") is not None

    await eventually(is_registered, every_s=0.1, what="the session in the restored etcd")
    await client.close()


async def test_submissions_go_on_without_any_etcd(
    place: Place,
) -> None:
    replica = await over(place, "127.0.0.1:9").start()
    made = await asyncio.wait_for(
        place.tasks(replica.address).CreateTask(make_create()), WAIT_TIMEOUT_S
    )
    assert made.name


async def kept(client: EtcdClient) -> Entry | None:
    return await client.get(KEY)


async def test_a_restored_store_is_noticed_at_its_start_though_no_region_is_attached(
    place: Place,
    etcd: EtcdServers,
    tmp_path: Path,
) -> None:
    over(place, etcd.endpoints[0])
    await (await place.start()).stop()
    shutil.copytree(place.state, tmp_path / "copy")
    replica = await place.start()
    await place.tasks(replica.address).CreateTask(make_create())
    client = EtcdClient(etcd.endpoints)
    await eventually(lambda: kept(client), what="the mark in etcd")
    await replica.stop()
    shutil.rmtree(place.state)
    shutil.copytree(tmp_path / "copy", place.state)
    replica = await place.start()
    refused = await refusal_of(place.tasks(replica.address).CreateTask(make_create(2)))
    assert refused.reason is Reason.STORE_BEHIND
    assert "etcd was given the mark 1/" in refused.message
    await replica.stop()
    begun = await restore(replica.config, "the disk died")
    assert begun.number == 2
    replica = await place.start()
    assert (await place.tasks(replica.address).CreateTask(make_create(2))).name
    await client.close()


async def have_left(url: str, **at_ms: int) -> None:
    store = open_store(url)
    head = await store.acquire(0)
    left = (RegionRecord(id=id_, state=RegionState.LEFT, state_ms=ms) for id_, ms in at_ms.items())
    puts = tuple(Put(REGION, record.id, encode(record)) for record in left)
    await store.commit([ShardCommit(0, head.epoch, head.last_seq + 1, puts)])
    await store.close()


async def test_tasks_of_a_restored_copy_wait_for_a_region_that_joined_since(
    place: Place,
    etcd: EtcdServers,
) -> None:
    replica = await over(place, etcd.endpoints[0]).start()
    made = await place.tasks(replica.address).CreateTask(make_create())
    await replica.stop()
    await have_left(replica.config.store_url, back=1, gone=3)
    client = EtcdClient(etcd.endpoints)
    keys: Any = dict.fromkeys(("subject", "key_sha256", "key_pem", "secret_sha256"), "")
    for region in ("back", "gone", "late", "refused"):
        state = JoinState.REJECTED if region == "refused" else JoinState.APPROVED
        asked = JoinRequest(
            id=region, region=region, jurisdiction="DE", state=state, decided_ms=2, **keys
        )
        await client.txn((), (Write(JOINS + region, encode(asked)),))
    await client.close()
    await restore(replica.config, "the disk died")
    replica = await place.start()
    task = await place.tasks(replica.address).GetTask(pb.GetTaskRequest(name=made.name))
    assert task.wait.detail.endswith("it may have run since at back, late")


async def test_while_etcd_is_away_the_guard_holds_back_what_would_move(
    place: Place, etcd: EtcdServers
) -> None:
    place.overrides["timing.lease"] = "60s"  # longer than it takes to find etcd away
    replica = await over(place, etcd.endpoints[0]).start()
    eu = place.region(replica.address)
    await eu.attach()
    regions = RegionServiceStub(place.channel(replica.address, "admin/root"))

    async def is_frozen() -> bool:
        status = await regions.GetCircuitBreaker(region_pb.GetCircuitBreakerRequest())
        assert not status.frozen or status.reason == "etcd does not answer us"
        return bool(status.frozen)

    etcd.nodes[0].kill()
    await eu.detach()
    await eventually(is_frozen, 2 * WAIT_TIMEOUT_S, what="the guard")
    etcd.start()

    async def is_over() -> bool:
        return not await is_frozen()

    await eventually(is_over, 2 * WAIT_TIMEOUT_S, what="its end")
