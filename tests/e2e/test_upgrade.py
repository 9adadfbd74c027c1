"""Restart every service under load, in the upgrade order of docs/operate/upgrade.md."""

import asyncio
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from devcluster.cluster import StoreChoice
from devcluster.identities import replica_id
from devcluster.postgres import postgres_programs
from intertie.base.clock import SystemClock
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.connection import Timeouts
from tests.support.cluster import RealCluster, User, connect
from tests.support.waiting import let_pass

pytestmark = [pytest.mark.alone, pytest.mark.timeout(420)]

LEASE_S = 10.0
"""The leader's lease (`etcd.ttl_seconds`). No call may take longer."""


@pytest.fixture(scope="module")
def own_cluster() -> Iterator[RealCluster]:
    """Start three replicas on PostgreSQL, one region and two agents."""
    if postgres_programs() is None:
        pytest.skip("PostgreSQL is not installed")
    root = Path(tempfile.mkdtemp(prefix="itu-", dir="/tmp"))
    root.chmod(0o711)
    cluster = RealCluster(root / "dev")
    try:
        cluster.up(2, store=StoreChoice(3, "postgres"))
        yield cluster
    finally:
        cluster.end()
        shutil.rmtree(root, ignore_errors=True)


@dataclass
class Caller:
    """Submits tasks one after another and records the duration of the slowest call."""

    user: User
    acked: list[Task] = field(default_factory=list)
    longest_s: float = 0.0
    ended: bool = False

    async def run(self) -> None:
        clock = SystemClock()
        while not self.ended:
            started_ns = clock.now().boot_ns
            self.acked.append(await self.user.submit("true"))
            self.longest_s = max(self.longest_s, (clock.now().boot_ns - started_ns) / 1e9)
            await let_pass(0.1, "calls come one after the other")


def restart(own_cluster: RealCluster, name: str) -> None:
    """Stop a service gracefully and start it again, as an upgrade does."""
    own_cluster.processes.stop(name)
    own_cluster.start(name)


@pytest.mark.heavy
async def test_rolling_restart_fails_no_call_and_stops_no_run(own_cluster: RealCluster) -> None:
    async with connect(own_cluster) as user:
        user.client.connection.timeouts = Timeouts(call_s=5.0, retry_s=60.0)
        tasks = [await user.submit("sleep 1000", move=move) for move in (False, True)]
        before = [(await user.wait_running(task)).token for task in tasks]
        processes = [user.processes(task) for task in tasks]
        caller = Caller(user)
        calling = asyncio.create_task(caller.run())
        description = own_cluster.description
        leader = (await user.client.status()).id
        replicas = sorted(description.replicas, key=lambda name: replica_id(name) == leader)
        for name in (*replicas, *description.regions, *description.agents):
            await asyncio.to_thread(restart, own_cluster, name)
            have = len(caller.acked)
            while len(caller.acked) == have:
                await let_pass(0.1, "a call passes before the next one is restarted")
        caller.ended = True
        await calling
        ended = await user.wait_all(caller.acked, within_s=60)
        assert {task.state for task in ended} == {TaskState.SUCCEEDED}
        assert [(await user.wait_running(task)).token for task in tasks] == before
        assert [user.processes(task) for task in tasks] == processes
        assert caller.longest_s <= LEASE_S
