"""Status conditions with several replicas: leader, standbys, shards, etcd and the database."""

import shutil
import signal
from collections.abc import Mapping

import pytest

from devcluster.ports import free_ports
from intertie.api.federation.v1.status_service_pb2 import GetStatusRequest
from intertie.api.federation.v1.status_service_pb2_grpc import StatusServiceStub
from intertie.identity.ca_files import write_authority
from intertie.model.condition import Condition
from intertie.wire.status import STATUS
from tests.support.replicas_harness import Replicas
from tests.support.waiting import WAIT_TIMEOUT_S, eventually


async def conditions(replicas: Replicas, name: str) -> Mapping[str, Condition]:
    """Return the leader's own conditions, requested through the named replica."""
    stub = StatusServiceStub(replicas.channel(replicas.address(name), "admin/root"))
    status = STATUS.from_pb(await stub.GetStatus(GetStatusRequest(), timeout=WAIT_TIMEOUT_S))
    return {each.name: each for each in status.conditions if each.subject == status.id}


@pytest.mark.heavy
async def test_status_reports_replicas_shards_and_dependencies(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    leader, standby = pair
    found = await conditions(replicas, standby)
    have = found["replicas"].have
    assert found["replicas"].passed
    assert f"{leader} is the leader (" in have
    assert f"{standby} is a standby (" in have
    assert found["shards"].passed
    assert found["shards"].have.startswith("64 of 64")
    assert found["etcd"].passed
    assert found["etcd members"].have == "1 of 1"
    assert found["backup"].have == "archive_mode is off"
    assert not found["backup"].passed

    await replicas.kill(standby)

    async def is_alone() -> bool:
        return not (await conditions(replicas, leader))["replicas"].passed

    await eventually(is_alone, every_s=0.2, what="the owner alone")


@pytest.mark.heavy
async def test_replica_on_a_new_disk_waits_for_the_session_of_its_predecessor(
    replicas: Replicas,
) -> None:
    replicas.settings = {"etcd.ttl_seconds": 10}  # The session must outlast the restart.
    await replicas.spawn("r1")
    await replicas.leader()
    await replicas.kill("r1")
    shutil.rmtree(replicas.root / "r1")
    await replicas.spawn("r1")

    await eventually(lambda: replicas.log("r1").count("became leader") == 2, what="a new leader")

    async def has_session() -> bool:
        return (await conditions(replicas, await replicas.leader()))["etcd"].passed

    assert "ALARM" not in replicas.log("r1")
    await eventually(has_session, every_s=0.2, what="the session")


@pytest.mark.heavy
async def test_status_names_an_unreachable_etcd_member(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    leader, _ = pair
    (node,) = replicas.etcd.nodes
    node.kill()
    try:
        found = await conditions(replicas, leader)
        assert found["etcd members"].have == f"0 of 1; unreachable: {node.endpoint}"
        assert "replicas" not in found, "the replicas are unknown without etcd"
    finally:
        replicas.etcd.start_node(node)


@pytest.mark.heavy
async def test_new_leader_serves_while_a_frozen_leader_holds_the_join_port(
    replicas: Replicas,
) -> None:
    write_authority(replicas.root / "ca", replicas.pki.root)
    listen = f"127.0.0.1:{free_ports(1)[0]}"
    replicas.settings = {
        "enrollment.ca_dir": replicas.root / "ca",
        "enrollment.listen": listen,
    }
    for name in ("r1", "r2"):
        await replicas.spawn(name)
    leader = await replicas.leader()
    standby = "r2" if leader == "r1" else "r1"
    assert (await conditions(replicas, leader))["joining"].have == "served"

    replicas.processes[leader].send_signal(signal.SIGSTOP)
    assert await replicas.leader(not_=leader) == standby
    await replicas.tasks(standby).CreateTask(replicas.create(1))
    found = (await conditions(replicas, standby))["joining"]
    assert found.have == f"{listen} is in use by another process."
    assert found.runbook == "Join port is unavailable"

    await replicas.kill(leader)

    async def is_served() -> bool:
        return (await conditions(replicas, standby))["joining"].passed

    await eventually(is_served, every_s=0.5, what="the port for joining")
