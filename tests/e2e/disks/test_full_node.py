"""Nodes on small file systems, which the owner or a task fills."""

import asyncio
import os
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest

from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, IfUnavailable
from intertie.model.states import Reachability, TaskState
from intertie.model.task import Task
from intertie.model.telemetry import DiskProblem
from intertie.model.units import MIB
from intertie.sdk.pool import PoolClient
from intertie.sdk.resources import Node
from tests.support.cluster import SHORT_LEASES, RealCluster, User, connect, last_run
from tests.support.disks.small import SmallDisk
from tests.support.waiting import eventually

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(300)]

SCRIPT = """
cd "$INTERTIE_CHECKPOINT_DIR"
[ $INTERTIE_RUN = 1 ] || exec sha256sum -c sums
for n in $(seq $1); do head -c $2 /dev/urandom > part-$n; done
sha256sum part-* > sums
exit 1
"""
WRITER = """
[ $INTERTIE_RUN = 1 ] || exit 0
exec 2>/dev/null
while n=$((n + 1)); echo data > file-$n; do sleep 0.1; done
exit 1
"""


@dataclass
class SmallNodes:
    cluster: RealCluster
    disks: dict[str, SmallDisk]

    async def wait(self, name: str, condition: Callable[[Node], object]) -> None:
        async with PoolClient.from_context("dev", config=self.cluster.layout.context_file) as pool:

            async def check() -> bool:
                return any([n.id == name and condition(n) async for n in pool.list_nodes()])

            await eventually(check, 60)

    async def cli(self, *arguments: str) -> str:
        return " ".join((await asyncio.to_thread(self.cluster.cli, *arguments)).stdout.split())


def problem_of(node: Node) -> DiskProblem | None:
    return node.telemetry.disk_problem if node.telemetry else None


async def submit(user: User, script: str, disk_mib: int) -> Task:
    spec = user.spec(script, attempts=1)
    # Files on a tmpfs count as memory.
    resources = changed(spec.resources, disk=disk_mib * MIB, memory=320 * MIB)
    return await user.create(changed(spec, resources=resources))


@pytest.fixture
def nodes(new_cluster: Callable[[], RealCluster]) -> Iterator[SmallNodes]:
    cluster = new_cluster()
    cluster.describe(2)  # It would refuse a directory that already has the mount points.
    disks: dict[str, SmallDisk] = {}
    try:
        for name in ("agent-1", "agent-2"):
            disk = SmallDisk.mount(cluster.layout.process(name), 256 * MIB, inodes=8_000)
            if disk is None:
                pytest.skip("cannot mount a tmpfs")
            disks[name] = disk
            cluster.change(name, "capacity", disk_reserve="24MiB")
            cluster.layout.log(name).symlink_to(cluster.layout.root / f"{name}.log")
        cluster.up(2)
        yield SmallNodes(cluster, disks)
    finally:
        for disk in disks.values():
            disk.unmount()
        cluster.end()


async def test_a_run_moves_for_free_when_the_owner_fills_the_disk(nodes: SmallNodes) -> None:
    async with connect(nodes.cluster) as user:
        for problem in (DiskProblem.NO_SPACE, DiskProblem.NO_INODES):
            task = await submit(user, WRITER, 64)
            name = (await user.wait_running(task)).node
            disk = nodes.disks[name]

            def has_failed(
                task: Task = task, disk: SmallDisk = disk, problem: DiskProblem = problem
            ) -> bool:
                (disk.fill if problem is DiskProblem.NO_SPACE else disk.fill_inodes)()
                return not user.processes(task)

            await eventually(has_failed)
            ended = await user.wait(task, 60)
            assert ended.state is TaskState.SUCCEEDED, ended.message
            assert last_run(ended).node != name
            await nodes.wait(name, problem_of)
            for command in (
                ("task", "events", task.id),
                ("pool", "node", "list"),
                ("status", "--pool"),
            ):
                assert problem.message in await nodes.cli(*command)
            disk.free()
            await nodes.wait(name, lambda node: 200 * MIB < node.free_disk < 232 * MIB)


async def test_a_guest_that_writes_into_the_reserve_moves_for_free(nodes: SmallNodes) -> None:
    script = """
    [ $INTERTIE_RUN = 1 ] || exit 0
    until [ $(($(stat -fc '%a * %S' .) >> 20)) -lt 100 ]; do sleep 0.1; done
    fallocate -l 20M file; sleep 600
    """
    async with connect(nodes.cluster) as user:
        task = await submit(user, script, 64)
        path = nodes.disks[(await user.wait_running(task)).node].path
        with (path / "filler").open("wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(path).free - 30 * MIB)
        ended = await user.wait(task, 60)
        assert ended.state is TaskState.SUCCEEDED, ended.message
        await eventually(lambda: shutil.disk_usage(path).free > 24 * MIB)


async def test_a_task_that_fills_the_disk_does_not_mark_the_node(nodes: SmallNodes) -> None:
    over_its_limit = "for n in 1 2 3 4 5; do fallocate -l 60M $n; done; cat /dev/zero > rest"
    within_its_limit = "seq 9000 | xargs touch 2>/dev/null; sleep 3; exit 1"
    async with connect(nodes.cluster) as user:
        for script in (over_its_limit, within_its_limit):
            task = await submit(user, script, 64)
            ended = await user.wait_until(
                task, lambda t: t.state in (TaskState.FAILED, TaskState.HELD), "the failure", 60
            )
            (run,) = ended.runs
            assert [failure.is_node_fault for failure in run.failures] == [False]
            await nodes.wait(run.node, lambda node: node.free_disk > 200 * MIB)
            log = nodes.cluster.layout.log(run.node).read_text()
            assert "the disk can take no runs" not in log
        assert "tasks have filled the disk" in log


async def test_restarts_lose_neither_space_nor_nodes(nodes: SmallNodes) -> None:
    cluster = nodes.cluster
    async with connect(cluster) as user:
        task = await submit(user, "fallocate -l 150M file; echo written; sleep 600", 160)
        name = (await user.wait_running(task)).node
        await user.wait_for_log(task, b"written")
        cluster.crash(name)
        await asyncio.to_thread(cluster.up)
        await nodes.wait(name, lambda node: 50 * MIB < node.free_disk < 90 * MIB)
        await user.client.cancel_task(str(task.name))
        await nodes.wait(name, lambda node: node.free_disk > 200 * MIB)
    cluster.crash(name)
    cluster.crash("region")
    await asyncio.to_thread(cluster.start, "region")
    await nodes.wait(name, lambda node: node.reachability is Reachability.UNKNOWN)
    assert f"nodes/{name}" in await nodes.cli("status", "--pool")


async def test_caches_shrink_and_a_saved_task_waits_for_space(nodes: SmallNodes) -> None:
    async with connect(nodes.cluster) as user:
        checkpoint = CheckpointSpec(if_unavailable=IfUnavailable.RESTART)
        task = await user.wait(await user.submit(SCRIPT, "1", "40M", checkpoint=checkpoint))
        used = nodes.disks[last_run(task).node]
        await eventually(lambda: not any(used.path.glob("runs/*")))
        assert any(used.path.glob("cache/*"))
        for name, disk in nodes.disks.items():
            with (disk.path / "filler").open("wb") as filler:
                os.posix_fallocate(filler.fileno(), 0, 200 * MIB)
            await nodes.wait(name, lambda node: 0 < node.free_disk < 64 * MIB)
        # Of its five chunks, the cache keeps what fits in half of the space that is left.
        await eventually(lambda: len(list(used.path.glob("cache/*"))) <= 2)
        await user.client.retry_task(str(task.name))
        await user.wait_until(task, lambda t: "disk" in str(t.wait), "the wait for space", 60)
        used.free()
        ended = await user.wait(task, 60)
        assert (ended.state, len(ended.runs)) == (TaskState.SUCCEEDED, 2)


async def test_a_run_leaves_a_read_only_disk(new_cluster: Callable[[], RealCluster]) -> None:
    cluster = new_cluster()
    cluster.describe(2)  # It would refuse a directory that already has the mount points.
    cluster.leases = SHORT_LEASES
    disk = SmallDisk.mount_ext4(cluster.layout.process("agent-1"), 256 * MIB)
    if disk is None:
        pytest.skip("cannot mount a loop device")
    nodes = SmallNodes(cluster, {"agent-1": disk})
    try:
        await asyncio.to_thread(cluster.up, 2)
        await nodes.cli("pool", "node", "quarantine", "agent-2", "--reason", "test")
        async with connect(cluster) as user:
            task = await user.submit(WRITER, move=True)
            assert (await user.wait_running(task)).node == "agent-1"
            await nodes.cli("pool", "node", "release", "agent-2", "--reason", "test")
            disk.abort()
            await nodes.wait("agent-1", lambda node: problem_of(node) is DiskProblem.NOT_WRITABLE)
            await user.wait_until(task, lambda t: last_run(t).node == "agent-2", "the move", 60)
    finally:
        cluster.crash("agent-1")
        cluster.crash_supervisor("agent-1")  # It would wait until it can write its journal.
        disk.unmount()
        cluster.end()
