"""Runs at home through outages, on real processes (ADR 53). A long lease lasts 16 s here."""

import asyncio
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from devcluster.layout import TRUST_DOMAIN
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.identity.load import load
from intertie.model.spec import CheckpointSpec, Placement, Tolerance
from intertie.model.task import Task
from intertie.model.units import DAY_MS
from tests.e2e.test_copies import cli
from tests.e2e.test_disconnect import TRAIN, checkpointed, finish, runs_elsewhere_than, training
from tests.e2e.test_trust import REGION, pki_of
from tests.support.cluster import DEV_LEASES, RealCluster, User, connect, last_run
from tests.support.process_log import create_process_log
from tests.support.waiting import eventually, let_pass

pytestmark = [pytest.mark.heavy, pytest.mark.alone, pytest.mark.timeout(600)]

BEYOND_LEASES_S = 22


async def make_home(cluster: RealCluster, user: User, region: str) -> None:
    project = user.client.project
    await user.wait(await user.submit("true"))
    await cli(cluster, "--context", "dev-admin", "project", "update", project, "--home", region)
    await cli(cluster, "pool", "lend", "--add-home", project, "--reason", "test")

    async def is_agreed() -> bool:
        return [home.state for home in (await user.client.get_region(region)).homes] == ["AGREED"]

    await eventually(is_agreed, what="the agreement")


async def train_at_home(user: User, region: str, liveness_file: Path) -> Task:
    spec = user.spec(
        TRAIN,
        "100000",
        env={"PROCESS_LOG": str(liveness_file)},
        checkpoint=CheckpointSpec(interval=3_000),
        placement=Placement(prefer=(region,)),
    )
    spec = changed(spec, tolerance=Tolerance(max_attempts=5))
    assert f"At home in {region}" in (await user.client.plan_task(spec)).on_disconnect
    return await user.create(spec)


async def wait_for_new_save(user: User, task: Task) -> None:
    saved = (await user.client.get_task(str(task.name))).checkpoint
    assert saved is not None
    await user.wait_until(
        task, lambda t: bool(t.checkpoint and t.checkpoint.step > saved.step + 1), "new saves", 120
    )


async def wait_for_a_day(user: User, task: Task) -> None:
    """Wait until the region says that it replaces the task's node only after a day."""

    def is_waiting(task: Task) -> bool:
        wait = last_run(task).wait
        return wait is not None and wait.next_ms > wait.since_ms + DAY_MS

    await user.wait_until(task, is_waiting, "a wait for the extension")


async def test_a_run_at_home_outlives_its_head_and_all_certificates(
    new_cluster: Callable[[], RealCluster], tmp_path: Path
) -> None:
    cluster = new_cluster()
    cluster.leases = DEV_LEASES
    cluster.up(2)
    layout = cluster.layout
    liveness_file = create_process_log(layout.root)
    async with connect(cluster) as user:
        await make_home(cluster, user, REGION)
        task = await train_at_home(user, REGION, liveness_file)
        explicit = await training(user, liveness_file, move=True)
        first = await checkpointed(user, task)
        await user.wait_running(explicit)
        pids = user.processes(task)
        assert f"move within {REGION}" in cluster.cli("task", "show", task.id).stdout

        # The head is stopped for longer than every lease and certificate.
        cluster.processes.stop("region")
        cluster.processes.stop("federation")
        ids = {"federation": "federation/fed-1", "region": f"{REGION}:scheduler"}
        cluster.crash(first.node)
        for name, id_ in ids.items():
            pki_of(cluster, tmp_path).directory(id_, life_ms=20_000, path=cluster.identity(name))
        pki_of(cluster, tmp_path).shorten(cluster.identity(first.node), 20_000)
        expiry_ms = load(cluster.identity(first.node), TRUST_DOMAIN).identity.not_after_ms
        cluster.spawn(first.node)
        await let_pass(BEYOND_LEASES_S, "the leases and the certificates expire")
        assert SystemClock().now().utc_ms > expiry_ms
        assert not user.processes(explicit)
        assert pids & user.processes(task)
        cluster.start("federation")
        cluster.start("region")
        await wait_for_new_save(user, task)
        assert pids & user.processes(task)

        # The node has given its extension up, so it is replaced even without the federation.
        cluster.crash("federation")
        await let_pass(BEYOND_LEASES_S, "the region's lease expires")
        assert pids & user.processes(task)
        cluster.freeze(first.node)
        await eventually(lambda: not pids & user.processes(task), what="the ordinary deadline")
        await eventually(lambda: not user.processes(task), what="the end of all processes")
        await eventually(lambda: user.processes(task), what="a replacement")
        cluster.thaw(first.node)
        cluster.start("federation")
        second = last_run(await user.wait_until(task, runs_elsewhere_than(first), "its report"))
        assert second.n == first.n
        assert second.resumed_step > 0

        # A node that dies during a planned stop needs the fence that the user is shown.
        cluster.processes.stop("region")
        cluster.kill(second.node)
        cluster.start("region")
        await wait_for_a_day(user, task)
        shown = await asyncio.to_thread(cluster.cli, "task", "explain", task.id)
        (command,) = set(re.findall("`intertie (task fence .*?)`", " ".join(shown.stdout.split())))
        await cli(cluster, *command.split(), "--yes")
        await user.wait_until(task, runs_elsewhere_than(second), "the next run")
        cluster.start(second.node)
        await finish(user, cluster, [task, explicit], liveness_file)
