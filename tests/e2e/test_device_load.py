"""The owner's use, saturation, probes and compute units, on real processes."""

import json
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from devcluster.faults import inject
from intertie.billing.pricing.prices import PriceList
from intertie.formats.specfile import spec_from_dict
from intertie.model.money import Money
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.metering.directory import list_logs
from intertie.sdk.pool import PoolClient
from intertie.sdk.resources import Node
from tests.support import fake_nvml
from tests.support.cluster import RealCluster, User, connect, last_run, make_cluster
from tests.support.fake_nvml import FakeGpu
from tests.support.json_server import serve_json
from tests.support.native import NoCompilerError
from tests.support.waiting import eventually, eventually_sync

GIB = 1 << 30
COOLANT = {"Reading": 30}
PROBE = """import os; assert os.environ["CUDA_VISIBLE_DEVICES"] == "1"
print('{"tflops": 743, "memory_bandwidth": 99999}')"""


def _write_gpus(root: Path, owner_memory: int) -> None:
    """Describe two H100s: the owner has a process on the first, a monitor on the second."""
    gpus = [
        FakeGpu(f"GPU-{i}", f"00000000:1{i}:00.0", memory_used_bytes=used, processes={1: used})
        for i, used in enumerate((owner_memory, 100 << 20))
    ]
    fake_nvml.write_state(root / "nvml.state", [replace(g, utilization=(3, 1)) for g in gpus])


@pytest.fixture(scope="module")
def redfish() -> Iterator[str]:
    with serve_json(COOLANT, {"Authorization": "Basic YW5uOnB3"}) as url:
        yield url


@pytest.fixture(scope="module")
def cluster(redfish: str) -> Iterator[RealCluster]:
    """Return a federation with one simulated A100 on agents 1 and 2, and NVML on agent 3."""
    cluster = make_cluster(agents=3)
    root = cluster.layout.root
    try:
        library = fake_nvml.build(root)
    except NoCompilerError:
        pytest.skip("no C compiler on this machine")
    _write_gpus(root, 79 * GIB)
    cluster.processes.environment = fake_nvml.environment(library, root / "nvml.state") | {
        "INTERTIE_AGENT_TELEMETRY__CPU_PROBE": "true"
    }
    cluster.change("agent-3", "", fake_gpus="")
    cluster.change("agent-3", "telemetry", device_probes={"nvidia": [sys.executable, "-c", PROBE]})
    (root / "redfish").write_text("ann:pw\n")
    cluster.change(
        "agent-1", "telemetry", redfish_url=redfish, redfish_credentials_file=str(root / "redfish")
    )
    try:
        cluster.describe(3)
        cluster.simulate_gpus("A100:1")
        prices = PriceList("cu-1", "EUR", 6, {"cu.held_ms": Money.parse("EUR", "0.002")})
        cluster.layout.prices_file.parent.mkdir(parents=True, exist_ok=True)
        cluster.layout.prices_file.write_text(json.dumps(prices.to_fields()))
        cluster.up()
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def user(cluster: RealCluster) -> AsyncIterator[User]:
    async with connect(cluster) as user:
        yield user


async def _submit(user: User, **accelerators: Any) -> Task:
    resources = {"cpu": 0.1, "memory": "64MiB", "disk": "16MiB", "accelerators": accelerators}
    run = {"shell": True, "command": 'echo "$NVIDIA_VISIBLE_DEVICES"'}
    return await user.create(spec_from_dict({"run": run, "resources": resources}))


async def _until(cluster: RealCluster, name: str, condition: Callable[[Node], object]) -> None:
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:

        async def check() -> bool:
            return any([node.id == name and condition(node) async for node in pool.list_nodes()])

        await eventually(check)


@pytest.mark.heavy
async def test_task_gets_the_device_that_the_owner_leaves(cluster: RealCluster, user: User) -> None:
    task = await user.wait(await _submit(user, count=1, min_tflops=600))
    assert await user.logs(task) == b"GPU-1\n"
    await _until(cluster, "agent-3", lambda node: node.free_devices == 1)
    both = await _submit(user, count=2, min_tflops=600)

    async def is_explained() -> bool:
        wait = (await user.client.explain_task(str(both.name))).wait
        return wait is not None and "owner is using" in wait.detail

    await eventually(is_explained)
    _write_gpus(cluster.layout.root, 0)
    assert await user.logs(await user.wait(both)) == b"GPU-0,GPU-1\n"


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("reading", "coolant", "name"),
    [
        ("pcie_rx_bytes_per_s=30e9", 30, "PCIe congestion"),
        ("temperature_c=84", 30, "low thermal headroom"),
        ("temperature_c=nan", 48, "low coolant headroom"),
    ],
)
async def test_signals_change_the_node(
    cluster: RealCluster, user: User, reading: str, coolant: int, name: str
) -> None:
    async def runs_on(node: str, reason: str) -> bool:
        task = await user.wait(await _submit(user, count=1, model=["A100"]))
        plan = await user.client.explain_task(str(task.name))
        return last_run(task).node == node and reason in plan.placement_reasons[0]

    inject(cluster.layout.root, "agent-1", "set", reading)
    COOLANT["Reading"] = coolant
    await eventually(lambda: runs_on("agent-2", f"avoided node agent-1 ({name})"), 40, 1)
    inject(cluster.layout.root, "agent-1", "clear")
    COOLANT["Reading"] = 30
    await eventually(lambda: runs_on("agent-1", ""), 40, 1)


async def test_tasks_avoid_a_saturated_node(cluster: RealCluster, user: User) -> None:
    first = last_run(await user.wait(await _submit(user, count=1, model=["A100"]))).node
    load = ("utilization_percent=70", "memory_bandwidth_percent=90")
    inject(cluster.layout.root, first, "set", *load)
    await _until(cluster, first, lambda node: node.saturated)
    task = await user.wait(await _submit(user, count=1, model=["A100"]))
    assert task.state is TaskState.SUCCEEDED
    assert last_run(task).node != first
    assert (
        f"avoided saturated node {first} (memory bandwidth)" in last_run(task).placement_reasons[0]
    )


def test_node_shows_its_figures_and_exports_its_readings(cluster: RealCluster) -> None:
    shown = cluster.cli("pool", "node", "show", "agent-3").stdout
    assert "H100 80GB HBM3: 743 TFLOPS, 3350 GB/s (measured)" in shown
    assert "cpu: " in shown
    rows = json.loads(cluster.cli("pool", "devices", "-o", "json").stdout)["devices"]
    assert [row["performance"]["source"] for row in rows] == ["nominal"] * 2 + ["measured"] * 2
    port = cluster.description.agents["agent-3"].telemetry
    with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30) as response:
        lines = response.read().decode().splitlines()
    assert [line.split()[-1] for line in lines if line.startswith("intertie_device_power")] == [
        "95.0"
    ] * 2


async def test_bill_has_the_nominal_units_and_not_the_measured_ones(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    task = await user.wait(await _submit(user, count=1, model=["H100"]))

    def billed() -> Counter[str]:
        assert (
            cluster.cli("--context", "dev-billing", "bill", "metering", "pull", tmp_path).returncode
            == 0
        )
        leaves = [leaf for log in list_logs(tmp_path) for leaf in log.leaves()]
        records = [json.loads(leaf) for leaf in leaves if isinstance(leaf, bytes)]
        records = [record for record in records if record.get("task") == task.id]
        assert any(record["kind"] == "run_end" for record in records)
        usage = (Counter({r["meter"]: int(r["quantity"])}) for r in records if r["kind"] == "usage")
        return sum(usage, Counter[str]())

    totals = eventually_sync(billed)
    assert totals["cu.held_ms"] == 989 * totals["accelerator.held_device_ms"] > 0
    verified = cluster.cli("bill", "verify", "--trust", tmp_path / "trust.policy", tmp_path)
    assert verified.returncode == 0, verified.stdout + verified.stderr
