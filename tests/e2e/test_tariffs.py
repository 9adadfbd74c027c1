"""An operator publishes a tariff. A task is metered, priced and credited under it."""

import json
import socketserver
import threading
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from intertie.errors import IntertieError, Reason
from intertie.formats.specfile import spec_from_dict
from intertie.model.meters import DEVICE_METER, EGRESS_METER, ENERGY_METER, STORAGE_METER
from intertie.model.states import WaitReason
from intertie.sdk.client import Client
from intertie.sdk.contexts import load_contexts
from intertie.sdk.metering.directory import list_logs
from intertie.sdk.pool import PoolClient
from tests.support.cluster import RealCluster, connect, make_cluster
from tests.support.waiting import eventually_sync

MIB = 1 << 20
SIMULATED_WATTS = 70
TARIFF = """
version: own-1
currency: EUR
minor_digits: 9
time_zone: UTC
periods: {{low: "{low:02}:00-{low:02}:59", peak: otherwise}}
rates:
  - {{meter: device, price: 1}}
  - {{meter: device, model: A100, price: {{peak: 36, low: 18}}}}
  - {{meter: storage, price: 1}}
  - {{meter: egress, price: 1}}
max_egress_gib_per_hour: 100
grid_g_per_kwh: 350
"""
SCRIPT = """
head -c 8M /dev/urandom > data
head -c 4M data > /dev/tcp/127.0.0.1/$0
exec sleep 600
"""


class _Sink(socketserver.StreamRequestHandler):
    received = threading.Event()

    def handle(self) -> None:
        self.rfile.read(4 * MIB)
        self.received.set()


@pytest.fixture
def port() -> Iterator[int]:
    with socketserver.TCPServer(("127.0.0.1", 0), _Sink) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        yield server.server_address[1]


@pytest.fixture
def cluster(port: int) -> Iterator[RealCluster]:
    cluster = make_cluster(agents=1)
    cluster.change("agent-1", "sandbox", allow_egress=[f"127.0.0.1:{port}"])
    try:
        cluster.describe(1)
        cluster.simulate_gpus("A100:1")
        cluster.up()
        yield cluster
    finally:
        cluster.end()


async def test_published_tariff_prices_and_credits_a_run(
    cluster: RealCluster, port: int, tmp_path: Path
) -> None:
    file, config = tmp_path / "tariff.yaml", cluster.layout.context_file
    file.write_text(TARIFF.format(low=(datetime.now(UTC).hour + 3) % 24))  # noqa: TID251 - real processes
    (context,) = (name for name in load_contexts(config).by_name if name.endswith("-operator"))
    publish = ("--context", context, "bill", "tariff", "publish", file)
    assert "instead of 0.06 EUR" in cluster.cli(*publish).stderr
    published = cluster.cli(*publish, "--yes")
    assert "own-1 is in force" in published.stdout, published.stderr
    async with Client.from_context(context, config=config) as operator:
        for text, region, reason in (
            (file.read_text().replace("36", "37"), "", Reason.INVALID_FIELD),
            (
                file.read_text().replace("EUR", "USD").replace("own-1", "usd"),
                "",
                Reason.INVALID_FIELD,
            ),
            (file.read_text(), "elsewhere", Reason.PERMISSION_DENIED),
        ):
            with pytest.raises(IntertieError) as caught:
                await operator.metering.publish_tariff(text.encode(), region)
            assert caught.value.reason is reason

    resources = {"cpu": 0.5, "memory": "128MiB", "disk": "64MiB", "accelerators": "A100:1"}
    run = {"command": ["bash", "-c", SCRIPT, str(port)], "network": "internet"}
    fields = {"run": run, "resources": resources}
    async with connect(cluster) as user, PoolClient.from_context("dev", config=config) as pool:
        flexible = {"objective": "cost", "tolerance": {"deadline": "24h"}}
        waiting = await user.create(spec_from_dict(fields | flexible))
        await user.wait_until(
            waiting,
            lambda t: t.wait is not None and t.wait.reason is WaitReason.OFF_PEAK,
            "waiting",
        )
        task = await user.create(spec_from_dict(fields))
        await user.wait_until(
            task, lambda t: t.is_final or _Sink.received.is_set(), "the transfer", 20
        )
        assert _Sink.received.is_set(), await user.logs(task, "stderr")
        await user.wait_running(task)
        await pool.evict_run(str(task.name), "maintenance")
        await user.wait_until(task, lambda t: t.runs[0].outcome is not None, "the eviction")
        await user.client.cancel_task(str(task.name))

        def metered() -> Counter[str]:
            cluster.cli("--context", "dev-billing", "bill", "metering", "pull", tmp_path / "logs")
            leaves = [leaf for log in list_logs(tmp_path / "logs") for leaf in log.leaves()]
            records = [json.loads(leaf) for leaf in leaves if isinstance(leaf, bytes)]
            # The task may have started again before it was cancelled.
            records = [record for record in records if record.get("run", "").startswith("1-1.")]
            assert any(record["kind"] == "run_end" for record in records)
            assert {r.get("hardware") for r in records if r.get("quantity")} == {"simulated"}
            usage = (Counter({r["meter"]: r["quantity"]}) for r in records if r["kind"] == "usage")
            return sum(usage, Counter[str]())

        totals = eventually_sync(metered)
        assert 4 * MIB < totals[EGRESS_METER] < 5 * MIB
        assert totals[STORAGE_METER] > 0
        assert 0 < totals[ENERGY_METER] <= SIMULATED_WATTS * totals[DEVICE_METER]
    cluster.crash("federation")
    cluster.heal()
    assert "own-1" in cluster.cli("bill", "tariff", "show", "-o", "name").stdout
    lines = cluster.cli("bill", "statement").stdout.splitlines()
    assert any("credit" in line and "model=A100/period=peak" in line for line in lines), lines
    verified = cluster.cli(
        "bill", "verify", "--trust", tmp_path / "logs/trust.policy", tmp_path / "logs"
    )
    assert verified.returncode == 0, verified.stdout + verified.stderr


def test_a_model_that_no_device_has_needs_a_confirmation(cluster: RealCluster, tmp_path: Path):
    contexts = load_contexts(cluster.layout.context_file).by_name
    (context,) = (name for name in contexts if name.endswith("-operator"))
    tariff, policy = tmp_path / "tariff.yaml", tmp_path / "lending.yaml"
    tariff.write_text(TARIFF.format(low=3).replace("model: A100", "model: A100 PCIe 12GB"))
    eventually_sync(lambda: "A100" in cluster.cli("region", "list", "-o", "json").stdout)
    refused = cluster.cli("--context", context, "bill", "tariff", "publish", tariff)
    assert refused.returncode != 0
    assert ": 1.00 EUR per hour" in refused.stderr
    assert "No device matches 'A100 PCIe 12GB'" in refused.stderr

    lend = ("--context", context, "pool", "lend", policy, "--reason", "test")
    policy.write_text("models: [a100]")
    assert "No device" not in cluster.cli(*lend).stderr
    policy.write_text("models: [A10]")
    refused = cluster.cli(*lend)
    assert (refused.returncode != 0, "No device matches 'A10'" in refused.stderr) == (True, True)
    assert cluster.cli(*lend, "--yes").returncode == 0
    policy.write_text("projects: [vision]")
    assert cluster.cli(*lend).returncode == 0
    policy.write_text("projects: [vison]")
    assert "no recent run of vison" in cluster.cli(*lend).stderr
