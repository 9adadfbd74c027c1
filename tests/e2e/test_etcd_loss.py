"""etcd stores only membership, so an etcd outage stops no task and removes no member."""

import os

import pytest

from intertie.model.states import Reachability, TaskState
from serverlib.etcd.channels import Tls
from serverlib.etcd.client import EtcdClient
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually, let_pass

pytestmark = [pytest.mark.heavy, pytest.mark.short_leases, pytest.mark.alone]

TTL_S = 3
OUTAGE_S = float(os.environ.get("INTERTIE_TEST_ETCD_AWAY_S", TTL_S + 2))


async def session(cluster: RealCluster) -> bytes | None:
    """Return the region's session as stored in etcd."""
    identity = cluster.layout.identity("etcd-client")
    tls = Tls(
        root=(identity / "trust.pem").read_bytes(),
        certificate=(identity / "cert.pem").read_bytes(),
        key=(identity / "key.pem").read_bytes(),
    )
    client = EtcdClient([f"127.0.0.1:{cluster.description.etcd[0]}"], tls=tls)
    try:
        entry = await client.get("regions/suzhou-core/session")
        return entry.value if entry is not None else None
    finally:
        await client.close()


async def test_etcd_outage_stops_no_task_and_removes_no_member(
    user: User, cluster: RealCluster
) -> None:
    cluster.change("federation", "etcd", ttl_seconds=TTL_S)
    cluster.crash("federation")
    cluster.start("federation")
    stored = await eventually(lambda: session(cluster), 20, 0.2, what="a session")
    task = await user.submit("sleep 1000", move=True)
    run = await user.wait_running(task)
    processes = user.processes(task)

    cluster.crash("etcd")
    await let_pass(OUTAGE_S, "etcd is away for longer than its time to live")
    assert (await user.wait(await user.submit("true"))).state is TaskState.SUCCEEDED
    region = await user.client.get_region("suzhou-core")
    assert region.reachability is Reachability.REACHABLE
    assert user.processes(task) == processes

    cluster.start("etcd")

    async def back() -> bool:
        return await session(cluster) == stored

    await eventually(back, 20, 0.2, what="the same session in etcd")
    assert (await user.wait_running(task)).token == run.token
    assert user.processes(task) == processes
    assert (await user.wait(await user.submit("true"))).state is TaskState.SUCCEEDED
