"""A region whose database and blobs share a small disk keeps working, whatever tenants store."""

import asyncio
import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from intertie.formats.run_status import format_status
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.pool import PoolClient
from tests.support.blob_table import stored_digests
from tests.support.cluster import RealCluster, User, connect, count_metric, last_run
from tests.support.disks.small import SmallDisk
from tests.support.training import TIMEOUT_S, Training, reclaim_all
from tests.support.waiting import eventually

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(400)]

SAVE_BYTES = 16 << 20
DISK_SAVES = 10
RESERVE_BYTES = 48 << 20
REGION = "suzhou-core"


@pytest.fixture
def site(new_cluster: Callable[[], RealCluster]) -> Iterator[tuple[RealCluster, SmallDisk]]:
    cluster = new_cluster()
    disk = SmallDisk.mount(cluster.layout.root / "disk", DISK_SAVES * SAVE_BYTES)
    if disk is None:
        pytest.skip("cannot mount a tmpfs")
    try:
        store = f"sqlite:///{disk.path}/store.sqlite"
        cluster.change("region", "", store=store, blobs=f"{disk.path}/blobs")
        cluster.up(1)
        yield cluster, disk
    finally:
        cluster.end()
        disk.unmount()


async def cli(cluster: RealCluster, *arguments: str) -> str:
    result = await asyncio.to_thread(cluster.cli, *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout


async def stored(cluster: RealCluster, *command: str) -> Any:
    return json.loads(await cli(cluster, *command, "--storage", "-o", "json"))


async def has_space(pool: PoolClient) -> bool:
    return next(c.passed for c in (await pool.status()).conditions if c.name == "blob store")


async def wait_until_blocked(user: User, task: Task) -> None:
    def says_why(task: Task) -> bool:
        status = format_status(last_run(task).conditions, last_run(task).progress)
        return "store is full" in status and "intertie task delete" in status

    await user.wait_until(task, says_why, "the reason for the wait", 60)


async def check_reports(cluster: RealCluster, job: Training) -> None:
    """Two snapshots of two saves each share one."""
    for command in (("task", "show", job.task.id), ("project", "show"), ("pool",)):
        items = (await stored(cluster, *command))["items"]
        (item,) = (each for each in items if each["storage_class"] == "snapshot")
        assert (item["owner"], int(item["size_bytes"]) // SAVE_BYTES) == (job.task.id, 3)
    assert REGION in await cli(cluster, "project", "show", "--storage")
    port = cluster.description.regions["region"].ports.telemetry
    assert count_metric(port, "snapshot") // SAVE_BYTES == 3


async def test_a_training_goes_on_in_a_store_for_three_of_its_saves(
    new_cluster: Callable[[], RealCluster],
) -> None:
    cluster = new_cluster()
    cluster.change("region", "retention", max_bytes=f"{SAVE_BYTES * 480 // 105 >> 20}MiB")
    await asyncio.to_thread(cluster.up, 1)
    pool = PoolClient.from_context("dev", config=cluster.layout.context_file)
    async with connect(cluster) as user, pool:
        job = await Training.start(user, SAVE_BYTES)
        for n in (2, 3):
            for _ in range(4):
                await job.save()
            await pool.evict_run(job.name, "a test")
            await job.wait_for_run(n)


async def test_a_training_outlasts_the_disk_and_a_full_store_blocks_only_writers(
    site: tuple[RealCluster, SmallDisk],
) -> None:
    cluster, disk = site
    pool = PoolClient.from_context("dev", config=cluster.layout.context_file)
    async with connect(cluster) as user, pool:
        job = await Training.start(user, SAVE_BYTES)
        while job.step < 3 * DISK_SAVES:
            await job.save()
            if job.step in (11, 22):
                await pool.evict_run(job.name, "a test")
                await job.wait_for_run(last_run(job.task).n + 1)
        await check_reports(cluster, job)
        assert await has_space(pool)

        await cli(
            cluster, "workspace", "create", "lab", "--cpu=0.5", "--memory=256MiB", "--disk=64MiB"
        )
        disk.fill(leave_bytes=RESERVE_BYTES)  # Tenants can take no more than this.
        await cli(cluster, "task", "exec", "lab", "--", "sh", "-c", "head -c 9M /dev/urandom > f")
        await job.write()
        await wait_until_blocked(user, job.task)
        assert not await has_space(pool)
        finished = await user.submit('head -c 9M /dev/urandom > "$INTERTIE_OUTPUT_DIR/model"')
        await wait_until_blocked(user, finished)

        await asyncio.to_thread(cluster.kill, "region")
        await asyncio.to_thread(cluster.up)
        await wait_until_blocked(user, (await user.client.stop_workspace("lab", force=True)).task)
        await cli(cluster, "workspace", "delete", "lab", "--yes")

        reclaim = await reclaim_all(pool)

        async def is_reclaimed() -> bool:
            return bool((await pool.get_reclaim(reclaim.name)).reclaimed_ms)

        await eventually(is_reclaimed, 60, what="the owner has the node")
        assert not user.processes(job.task)
        await user.client.cancel_task(job.name, "a test")
        assert (await user.wait(job.task, TIMEOUT_S)).state is TaskState.CANCELLED
        await cli(cluster, "task", "delete", job.task.id, "--yes")
        assert (await user.wait(finished, TIMEOUT_S)).state is TaskState.SUCCEEDED
        assert (await user.client.get_storage(str(finished.name))).items[0].size_bytes >= 9 << 20
        await user.client.delete_tasks([str(finished.name)])
        user.names.clear()
        await eventually(lambda: not stored_digests(disk.path / "blobs"), what="an empty store")
        assert await stored(cluster, "pool") == {}

        await pool.cancel_reclaim(reclaim.name)
        await (await Training.start(user, SAVE_BYTES)).save()
