"""Running and acknowledged tasks survive a disk that returns EIO or hangs."""

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from intertie.model.states import TaskState
from intertie.sdk.connection import Timeouts
from tests.support.cluster import SHORT_LEASES, RealCluster, connect
from tests.support.disks.failing import FailingDisk
from tests.support.native import NoCompilerError
from tests.support.waiting import let_pass

HANG_S = int(os.environ.get("INTERTIE_TEST_HANG_S", "12"))
"""Duration of one sync, longer than any lease in this test."""
pytestmark = [pytest.mark.heavy, pytest.mark.alone, pytest.mark.timeout(180 + 4 * HANG_S)]
TASKS = 20


@pytest.fixture(scope="module")
def disk(tmp_path_factory: pytest.TempPathFactory) -> FailingDisk:
    return FailingDisk(tmp_path_factory.mktemp("faults"))


@pytest.fixture(scope="module")
def own_cluster(new_cluster: Callable[[], RealCluster], disk: FailingDisk) -> RealCluster:
    """Start a private federation whose disks can fail."""
    cluster = new_cluster()
    cluster.leases = SHORT_LEASES
    try:
        cluster.processes.environment = disk.environment
    except NoCompilerError:
        pytest.skip("no C compiler on this machine")
    cluster.up(1)
    return cluster


@pytest.mark.parametrize("fault", ["refuses", pytest.param("hangs", marks=pytest.mark.heavy)])
@pytest.mark.parametrize("service", ["federation", "region"])
async def test_failing_disk_loses_and_stops_no_task(
    own_cluster: RealCluster, disk: FailingDisk, service: str, fault: str
) -> None:
    store: Path = own_cluster.layout.process(service) / "store.sqlite"
    async with connect(own_cluster) as user:
        task = await user.submit("sleep 1000")
        run = await user.wait_running(task)
        user.client.connection.timeouts = Timeouts(call_s=20.0 + HANG_S, retry_s=60.0 + HANG_S)
        if fault == "refuses":
            disk.refuse(store)
        else:
            disk.slow_down(store, HANG_S)
        try:
            submitting = [asyncio.create_task(user.submit("true")) for _ in range(TASKS)]
            await let_pass(3, "the disk fails")
            assert user.processes(task)
        finally:
            disk.heal()
        created = await asyncio.gather(*submitting)
        ended = await user.wait_all(created, within_s=60 + HANG_S)
        assert {each.state for each in ended} == {TaskState.SUCCEEDED}
        listed = [str(each.name) async for each in user.client.list_tasks()]
        assert len(listed) == len(set(listed))
        assert set(user.names) <= set(listed)
        assert (await user.wait_running(task)).token == run.token
        assert user.processes(task)
