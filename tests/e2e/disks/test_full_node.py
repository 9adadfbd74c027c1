"""A node that has no space for a checkpoint costs the task none of its saved work."""

import asyncio
from collections.abc import Callable, Iterator

import pytest

from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, IfUnavailable
from intertie.model.states import TaskState
from tests.support.cluster import RealCluster, connect
from tests.support.disks.small import SmallDisk
from tests.support.waiting import eventually

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(300)]

SCRIPT = """
cd "$INTERTIE_CHECKPOINT_DIR"
[ $INTERTIE_RUN = 1 ] || exec sha256sum -c sums
for n in $(seq $1); do head -c $2 /dev/urandom > part-$n; done
sha256sum part-* > sums
sleep 2; exit 1  # A file that was open just before a failure would count as incomplete.
"""


@pytest.fixture
def nodes(new_cluster: Callable[[], RealCluster]) -> Iterator[tuple[RealCluster, list[SmallDisk]]]:
    cluster = new_cluster()
    cluster.agents = 2
    disks: list[SmallDisk] = []
    try:
        for name in ("agent-1", "agent-2"):
            disk = SmallDisk.mount(cluster.layout.process(name), 256 << 20)
            if disk is None:
                pytest.skip("cannot mount a tmpfs")
            disks.append(disk)
        cluster.up(2)
        yield cluster, disks
    finally:
        for disk in disks:
            disk.unmount()
        cluster.end()


@pytest.mark.parametrize(
    ("files", "size", "message"),
    [
        ("1", "60M", "free, and the files need"),
        # Small files pass through the node's cache, so the disk fills after the check.
        ("5", "6M", "the node's disk filled up"),
    ],
)
async def test_the_task_is_not_blamed_and_resumes_when_a_node_has_space(
    nodes: tuple[RealCluster, list[SmallDisk]], files: str, size: str, message: str
) -> None:
    cluster, disks = nodes
    async with connect(cluster) as user:
        checkpoint = CheckpointSpec(if_unavailable=IfUnavailable.RESTART)
        spec = user.spec(SCRIPT, files, size, checkpoint=checkpoint)
        spec = changed(spec, resources=changed(spec.resources, disk=100 << 20))
        task = await user.wait(await user.create(spec))
        await eventually(lambda: not any(any(disk.path.glob("runs/*")) for disk in disks))
        for disk in disks:
            disk.fill(leave_bytes=45 << 20)
        await user.client.retry_task(str(task.name))
        held = await user.wait_until(task, lambda t: t.state is TaskState.HELD, "the hold", 60)
        assert held.checkpoint == task.checkpoint
        assert "the task is not the cause" in held.message
        assert "the cause is the task" not in held.message
        assert len({failure.node for run in held.runs[1:] for failure in run.failures}) == 2
        events = await asyncio.to_thread(cluster.cli, "task", "events", task.id)
        assert message in " ".join(events.stdout.split())

        disks[1].free()
        await user.client.retry_task(str(task.name))
        ended = await user.wait(task, 60)
        assert ended.state is TaskState.SUCCEEDED, ended.runs[0].message
