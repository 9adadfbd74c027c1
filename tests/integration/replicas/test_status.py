"""`intertie status` of several replicas: who owns, who stands by, shards, etcd, the database."""

import signal
from collections.abc import Mapping

from intertie.api.federation.v1.status_service_pb2 import GetStatusRequest
from intertie.api.federation.v1.status_service_pb2_grpc import StatusServiceStub
from intertie.model.condition import Condition
from intertie.pki.ca_files import write_authority
from intertie.wire.status import STATUS
from tests.support.replicas_harness import Replicas
from tests.support.waiting import eventually


async def conditions(replicas: Replicas, name: str) -> Mapping[str, Condition]:
    """Of the replica itself, as a call at this one tells them."""
    stub = StatusServiceStub(replicas.channel(replicas.address(name), "admin/root"))
    status = STATUS.from_pb(await stub.GetStatus(GetStatusRequest(), timeout=10))
    return {each.name: each for each in status.conditions if each.subject == status.id}


async def test_a_status_tells_of_all_replicas_their_shards_and_what_they_stand_on(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    owner, other = pair
    found = await conditions(replicas, other)
    have = found["replicas"].have
    assert found["replicas"].passed
    assert f"{owner} owns the shards (" in have
    assert f"{other} stands by (" in have
    assert found["shards"].passed
    assert found["shards"].have.startswith("64 of 64")
    assert found["etcd"].passed
    assert found["etcd members"].have == "1 of 1"
    assert found["backup"].have == "archive_mode is off"
    assert not found["backup"].passed

    await replicas.kill(other)

    async def is_alone() -> bool:
        return not (await conditions(replicas, owner))["replicas"].passed

    await eventually(is_alone, every_s=0.2, what="the owner alone")


async def test_a_status_names_the_member_of_etcd_that_does_not_answer(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    owner, _ = pair
    (node,) = replicas.etcd.nodes
    node.kill()
    try:
        found = await conditions(replicas, owner)
        assert found["etcd members"].have == f"0 of 1; not {node.endpoint}"
        assert "replicas" not in found, "nobody can say who stands by"
    finally:
        replicas.etcd.start_node(node)


async def test_who_follows_a_frozen_owner_serves_although_its_port_for_joining_is_taken(
    replicas: Replicas,
) -> None:
    write_authority(replicas.root / "ca", replicas.pki.root)
    listen = f"127.0.0.1:{replicas.free_port()}"
    replicas.settings = {
        "enrollment.ca_dir": replicas.root / "ca",
        "enrollment.listen": listen,
    }
    for name in ("r1", "r2"):
        await replicas.spawn(name)
    owner = await replicas.owner()
    other = "r2" if owner == "r1" else "r1"
    assert (await conditions(replicas, owner))["joining"].have == "served"

    replicas.processes[owner].send_signal(signal.SIGSTOP)
    assert await replicas.owner(not_=owner) == other
    await replicas.tasks(other).CreateTask(replicas.create(1))
    found = (await conditions(replicas, other))["joining"]
    assert found.have == f"{listen} is taken by another process."
    assert found.runbook == "Nobody can join"

    await replicas.kill(owner)

    async def is_served() -> bool:
        return (await conditions(replicas, other))["joining"].passed

    await eventually(is_served, every_s=0.5, what="the port for joining")
