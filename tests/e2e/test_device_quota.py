"""Shares of a device under a project's quota and a region's lending limit."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from intertie.formats.specfile import spec_from_dict
from tests.support.cluster import RealCluster, connect, make_cluster
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.heavy
RESOURCES = {"cpu": 0.05, "memory": "32MiB", "disk": "16MiB", "accelerators": {"memory": "10GiB"}}


@pytest.fixture
def cluster() -> Iterator[RealCluster]:
    cluster = make_cluster(agents=1)
    try:
        cluster.describe(1)
        cluster.simulate_gpus("A100:2")
        cluster.up()
        yield cluster
    finally:
        cluster.end()


async def test_eight_shares_fit_in_a_limit_of_one_device(
    cluster: RealCluster, tmp_path: Path
) -> None:
    def cli(*arguments: str | Path) -> str:
        done = cluster.cli(*arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout

    admin = ("--context", "dev-admin")
    spec = spec_from_dict({"run": {"command": ["sleep", "600"]}, "resources": RESOURCES})
    async with connect(cluster) as user:
        (lending := tmp_path / "lending.yaml").write_text("floor: {devices: 1}")
        cli("pool", "lend", lending, "--reason", "test")
        cli(*admin, "project", "update", "demo", "--max-devices", "1")
        for task in [await user.create(spec) for _ in range(8)]:
            await user.wait_running(task)
        ninth = await user.create(spec)
        eventually_sync(lambda: "lent" in cli("task", "explain", ninth.id))
        lending.write_text("floor: {devices: 0}")
        cli("pool", "lend", lending, "--reason", "test")
        eventually_sync(lambda: "0.125" in cli("task", "explain", ninth.id))
        cli(*admin, "project", "update", "demo", "--max-devices", "1.125")
        await user.wait_running(ninth)

        cli(*admin, "admin", "twin", "snapshot", "--replay", path := tmp_path / "today.json")
        flags = ("--add-nodes=1", "--seeds=2", "--jobs=1", "--output=json")
        report = json.loads(cli("admin", "twin", "rehearse", path, *flags))
        recorded = {each["name"] for each in report["metrics"] if each.get("recorded")}
        assert {"guest_wait_mean", "cpu_utilisation", "memory_utilisation"} <= recorded
        await user.clear()
