"""A full disk stops acknowledgements, leaves tasks running, and recovers once space is freed."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

import pytest

from intertie.errors import IntertieError
from intertie.model.states import Reachability, TaskState
from intertie.model.task import Task
from intertie.sdk.connection import Timeouts
from tests.support.cluster import RealCluster, User, connect, last_run
from tests.support.disks.small import SmallDisk
from tests.support.waiting import let_pass

pytestmark = pytest.mark.heavy

SIZE = 24 << 20
STORES = ("federation", "region")


class SmallDisks(NamedTuple):
    cluster: RealCluster
    federation: SmallDisk
    region: SmallDisk


@pytest.fixture(scope="module")
def disks(new_cluster: Callable[[], RealCluster]) -> Iterator[SmallDisks]:
    """Start a federation whose two stores are each on a small disk."""
    cluster = new_cluster()
    mounted: list[SmallDisk] = []
    try:
        for name in STORES:
            disk = SmallDisk.mount(cluster.layout.root / f"disk-{name}", SIZE)
            if disk is None:
                pytest.skip("cannot mount a tmpfs")
            mounted.append(disk)
            cluster.change(name, "", store=f"sqlite:///{disk.path / 'store.sqlite'}")
        cluster.up(1)
        yield SmallDisks(cluster, *mounted)
    finally:
        cluster.end()
        for disk in mounted:
            disk.unmount()


async def submit_all(user: User, count: int) -> list[Task]:
    """Submit many tasks, because SQLite's write-ahead log may have preallocated space."""
    return [await user.submit("true") for _ in range(count)]


async def test_full_federation_disk_stops_only_acknowledgements(disks: SmallDisks) -> None:
    async with connect(disks.cluster) as user:
        task = await user.submit("sleep 1000")
        run = await user.wait_running(task)
        disks.federation.fill()
        timeouts, user.client.connection.timeouts = (
            user.client.connection.timeouts,
            Timeouts(call_s=5.0, retry_s=2.0),
        )
        with pytest.raises(IntertieError) as refused:
            await submit_all(user, 2_000)
        assert refused.value.entry.code == "UNAVAILABLE"
        acked = len(user.names)
        assert last_run(await user.client.get_task(str(task.name))).token == run.token
        assert user.processes(task)
        disks.federation.free()
        user.client.connection.timeouts = timeouts
        done = await user.wait(await user.submit("true"))
        assert done.state is TaskState.SUCCEEDED
        listed = {str(t.name) async for t in user.client.list_tasks()}
        assert set(user.names) <= listed
        assert len(user.names) == acked + 1
        assert (await user.wait_running(task)).token == run.token


async def test_full_region_disk_starts_nothing_and_loses_nothing(disks: SmallDisks) -> None:
    async with connect(disks.cluster) as user:
        task = await user.submit("sleep 1000")
        run = await user.wait_running(task)
        disks.region.fill()
        waiting = await submit_all(user, 100)
        await let_pass(2, "the region's disk is full")
        states = [(await user.client.get_task(str(w.name))).state for w in waiting[-20:]]
        assert TaskState.SUCCEEDED not in states
        assert TaskState.FAILED not in states
        assert user.processes(task)
        disks.region.free()
        ended = await user.wait_all(waiting, within_s=40)
        assert {task.state for task in ended} == {TaskState.SUCCEEDED}
        assert (await user.wait_running(task)).token == run.token
        region = await user.client.get_region("suzhou-core")
        assert region.reachability is Reachability.REACHABLE
