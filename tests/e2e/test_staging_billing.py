"""Real processes bill slow staging, and enforce the price ceiling."""

import json
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from intertie.formats.specfile import spec_from_dict
from intertie.formats.text import format_duration
from intertie.model.meters import DEVICE_METER
from intertie.model.states import FailureClass
from intertie.sdk.metering.directory import list_logs
from tests.support.cluster import RealCluster, connect, make_cluster
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.heavy

TARIFF = "{{version: v{0}, currency: EUR, minor_digits: 9, rates: [{{meter: device, price: {0}}}]}}"


@pytest.fixture
def port() -> Iterator[int]:
    """A server that never answers."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


@pytest.fixture
def cluster(port: int) -> Iterator[RealCluster]:
    cluster = make_cluster(agents=1)
    cluster.change("agent-1", "sandbox", allow_egress=[f"127.0.0.1:{port}"])
    cluster.change("region", "timing", staging_allowance="2s")
    cluster.change("federation", "price_ceiling", device=50, cpu=1, memory=1)
    try:
        cluster.describe(1)
        cluster.simulate_gpus("H100:2")
        cluster.up()
        yield cluster
    finally:
        cluster.end()


async def test_slow_staging_is_billed_until_the_timeout(
    cluster: RealCluster, port: int, tmp_path: Path
) -> None:
    tariff, task_file, logs = tmp_path / "tariff.yaml", tmp_path / "task.yaml", tmp_path / "logs"
    for price, text in ((51, "above the price ceiling of 50"), (36, "v36 is in force")):
        tariff.write_text(TARIFF.format(price))
        result = cluster.cli("--context", "dev-admin", "bill", "tariff", "publish", tariff, "-y")
        assert text in " ".join((result.stdout + result.stderr).split())

    fields = {
        "run": {"command": ["true"], "timeout": "3s"},
        "resources": {"cpu": 0.5, "memory": "256MiB", "disk": "64MiB", "accelerators": "H100:2"},
        "data": [{"name": "slow", "uri": f"https://127.0.0.1:{port}/slow"}],
    }
    task_file.write_text(json.dumps(fields))
    assert "is billed after 2s" in cluster.cli("plan", task_file).stdout
    async with connect(cluster) as user:
        task = await user.create(spec_from_dict(fields))
        task = await user.wait_until(task, lambda t: t.is_final, "the timeout")
    assert (task.failure_class, len(task.runs)) == (FailureClass.TIME_LIMIT, 1)

    def device_ms() -> int:
        cluster.cli("--context", "dev-billing", "bill", "metering", "pull", logs)
        leaves = [leaf for log in list_logs(logs) for leaf in log.leaves()]
        records = [json.loads(leaf) for leaf in leaves if isinstance(leaf, bytes)]
        assert any(record["kind"] == "run_end" for record in records)
        return sum(r["quantity"] for r in records if r.get("meter") == DEVICE_METER)

    assert eventually_sync(device_ms) == 2 * task.runs[0].ran_ms >= 6_000
    verified = cluster.cli("bill", "verify", "--trust", logs / "trust.policy", logs)
    assert verified.returncode == 0, verified.stdout
    statement = cluster.cli("bill", "statement").stdout
    assert DEVICE_METER in statement
    assert "over_grant" not in statement
    (run,) = task.runs
    assert (run.useful_ms, run.lost_ms, run.billed_staging_ms) == (0, 0, run.ran_ms)
    assert run.staging_ms >= run.billed_staging_ms + 2_000
    billed = format_duration(run.billed_staging_ms)
    assert f"({billed} billed)" in cluster.cli("task", "runs", task.id).stdout
    assert f"1 0s {billed} 0s 0s" in " ".join(statement.split())
