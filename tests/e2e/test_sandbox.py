"""Routing and placement respect what a node can isolate, and `plan` says why.

See docs/tasks/sandbox.md.
"""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.model.states import Outcome, TaskState
from intertie.sdk.pool import PoolClient
from tests.support.cluster import RealCluster, User, connect
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="the sandbox's network may need root")


def wait_for_plan(cluster: RealCluster, file: Path, run: str, expected: str) -> None:
    file.write_text(f"run: {{command: [ls], {run}}}")

    def check() -> bool:
        done = cluster.cli("plan", file)
        assert expected in " ".join((done.stdout + done.stderr).split())
        return True

    eventually_sync(check, what=f"plan says {expected!r}")


async def test_lending_policy_can_deny_the_network(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    async def interfaces() -> list[bytes]:
        ended = await user.wait(await user.submit("ls /sys/class/net"))
        assert ended.state is TaskState.SUCCEEDED, ended.message
        return (await user.logs(ended)).split()

    assert await interfaces() == [b"lo", b"tap0"]
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        policy = await pool.get_lending_policy()
        await pool.set_lending_policy(changed(policy, network="none"), "a test")
        try:
            assert await interfaces() == [b"lo"]
            wait_for_plan(cluster, tmp_path / "t.yaml", "network: internet", "guests no network")
        finally:
            await pool.set_lending_policy(policy, "the test is over")


@pytest.mark.heavy
async def test_node_without_a_sandbox_runs_only_native_tasks(
    new_cluster: Callable[[], RealCluster], tmp_path: Path
) -> None:
    cluster = new_cluster()
    cluster.rewire = lambda _, tables: (
        {**tables, "sandbox": {"mode": "off"}} if "sandbox" in tables else tables
    )
    cluster.up(cluster.agents)
    async with (
        connect(cluster) as user,
        PoolClient.from_context("dev", config=cluster.layout.context_file) as pool,
    ):
        wait_for_plan(cluster, tmp_path / "t.yaml", "", "node takes no guests")
        wait_for_plan(cluster, tmp_path / "t.yaml", "image: python", "cannot run images")
        native = await pool.create_native_task(user.spec("true"))
        assert (await pool.wait_run(native.task)).outcome is Outcome.SUCCEEDED
    cluster.end()
