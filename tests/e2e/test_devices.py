"""Tasks with whole devices and shares, on agents with simulated GPUs and with a fake NVML."""

import json
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from devcluster.faults import inject
from edge_agent.devices.plugin import is_in_host_pid_namespace
from intertie.formats.specfile import spec_from_dict
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from intertie.sdk.metering.directory import list_logs
from tests.support import fake_nvml
from tests.support.cluster import RealCluster, User, connect, last_run, make_cluster
from tests.support.fake_nvml import FakeGpu, FakeMig
from tests.support.native import NoCompilerError
from tests.support.waiting import eventually_sync

GIB = 1 << 30
H100_BYTES = 81_559 << 20
SHOW = 'echo "devices=$NVIDIA_VISIBLE_DEVICES limit=$INTERTIE_DEVICE_MEMORY"'
SHOW_AND_WAIT = f"{SHOW}; exec sleep 600"


def _write_gpus(cluster: RealCluster, processes: dict[int, int]) -> None:
    """Describe the GPUs of agent-3: a plain A100, and one with two MIG instances."""
    name = "NVIDIA A100-SXM4-80GB"
    instances = [FakeMig(i, f"MIG-{i}", 40_192, 42, gpu_instance=i) for i in range(2)]
    gpus = [
        FakeGpu("GPU-a", "00000000:17:00.0", name, processes=processes),
        FakeGpu("GPU-b", "00000000:18:00.0", name, mig=(1, 1), mig_devices=instances),
    ]
    fake_nvml.write_state(cluster.layout.root / "nvml.state", gpus)


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    """Return a federation with H100:8 on agents 1 and 2 in rack r1, and NVML on agent 3."""
    cluster = make_cluster(agents=3)
    root = cluster.layout.root
    try:
        library = fake_nvml.build(root)
    except NoCompilerError:
        pytest.skip("no C compiler on this machine")
    _write_gpus(cluster, {})
    cluster.processes.environment = fake_nvml.environment(library, root / "nvml.state")
    cluster.change("agent-3", "", fake_gpus="")
    try:
        cluster.describe(3)
        cluster.simulate_gpus("H100:8")
        cluster.up()
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def user(cluster: RealCluster) -> AsyncIterator[User]:
    async with connect(cluster) as user:
        yield user


def _task(command: str, accelerators: object, **fields: object) -> dict[str, Any]:
    resources = {"cpu": 0.1, "memory": "64MiB", "disk": "16MiB", "accelerators": accelerators}
    return {"run": {"shell": True, "command": command}, "resources": resources, **fields}


async def _submit(user: User, command: str, accelerators: object, **fields: object) -> Task:
    return await user.create(spec_from_dict(_task(command, accelerators, **fields)))


def _billed_fractions(cluster: RealCluster, tasks: list[Task], into: Path) -> list[float]:
    """Verify the metering log, and return the device time of each task over its run time."""

    def pulled() -> list[dict[str, Any]]:
        assert (
            cluster.cli("--context", "dev-billing", "bill", "metering", "pull", into).returncode
            == 0
        )
        leaves = [leaf for log in list_logs(into) for leaf in log.leaves()]
        records = [json.loads(leaf) for leaf in leaves if isinstance(leaf, bytes)]
        assert {t.id for t in tasks} <= {r["task"] for r in records if r["kind"] == "run_end"}
        return records

    totals = Counter[tuple[str, str]]()
    for record in eventually_sync(pulled):
        if record["kind"] == "usage":
            totals[record["task"], record["meter"]] += int(record["quantity"])
    verified = cluster.cli("bill", "verify", "--trust", into / "trust.policy", into)
    assert verified.returncode == 0, verified.stdout + verified.stderr
    # Each task holds a tenth of a core.
    return [
        totals[task.id, "accelerator.held_device_ms"] / totals[task.id, "cpu.held_core_ms"] / 10
        for task in tasks
    ]


async def test_shares_use_one_device_and_are_billed_as_fractions(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    half = await _submit(user, SHOW_AND_WAIT, {"fraction": 0.5, "model": ["H100"]})
    first = await user.wait_for_log(half, b"limit=%d" % (H100_BYTES // 2))
    sized = await _submit(user, SHOW_AND_WAIT, {"memory": "20389MiB", "model": ["h100"]})
    second = await user.wait_for_log(sized, b"limit=%d" % (H100_BYTES // 4))
    assert first.split()[0] == second.split()[0]

    listed = json.loads(cluster.cli("pool", "devices", "-o", "json").stdout)["devices"]
    (shared,) = (row for row in listed if row["state"] != "free")
    assert (shared["state"], len(shared["users"])) == ("shared", 2)
    assert "(simulated)" in shared["device"]["model"]
    assert "0.25 of device" in cluster.cli("task", "explain", sized.id).stdout

    await user.clear()
    fractions = _billed_fractions(cluster, [half, sized], tmp_path / "pulled")
    assert fractions == pytest.approx([0.5, 0.25], rel=0.05)


async def test_gang_runs_in_one_rack_and_plan_names_the_largest_rack(user: User) -> None:
    gang = {"nodes": 2, "rdma": True, "topology": {"required": "rack"}}
    task = await _submit(user, SHOW, {"count": 4, "min_bandwidth": 600}, gang=gang)
    ended = await user.wait(task)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    assert set(last_run(ended).nodes) == {"agent-1", "agent-2"}
    (reason, _) = (await user.client.explain_task(str(task.name))).placement_reasons
    assert "connected by NVSwitch, NUMA node" in reason
    assert "rack r1" in reason

    async def remedy(level: str) -> str:
        task = _task(SHOW, {}, gang={"nodes": 3, "topology": {level: "rack"}})
        return (await user.client.plan_task(spec_from_dict(task))).remedy

    assert "is rack r1 with 2" in await remedy("required")
    assert not await remedy("preferred")


async def test_hardware_isolation_gets_a_mig_instance(user: User) -> None:
    task = await _submit(user, SHOW, {"fraction": 0.4, "isolation": "hw"})
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
    assert await user.logs(task) == b"devices=MIG-0 limit=\n"


@pytest.mark.skipif(not is_in_host_pid_namespace(), reason="a container offers no soft shares")
async def test_watchdog_stops_only_the_run_that_exceeds_its_share(
    cluster: RealCluster, user: User
) -> None:
    # More than a MIG instance has, and a rest that only fits beside it.
    modest = await _submit(user, SHOW_AND_WAIT, {"fraction": 0.6, "model": ["A100"]})
    await user.wait_for_log(modest, b"devices=GPU-a")
    for _ in range(2):
        mig = await _submit(user, SHOW_AND_WAIT, {"fraction": 0.4, "isolation": "hw"})
        await user.wait_running(mig)
    greedy = await _submit(user, SHOW_AND_WAIT, {"fraction": 0.25, "model": ["A100"]})
    await user.wait_for_log(greedy, b"devices=GPU-a")

    _write_gpus(
        cluster, {max(user.processes(modest)): 47 * GIB, max(user.processes(greedy)): 21 * GIB}
    )
    ended = await user.wait_until(greedy, lambda t: bool(t.runs[0].failures), "the kill")
    assert ended.runs[0].failure_class is FailureClass.OOM_DEVICE
    assert "it used 21GiB of device memory, but its share is 20GiB" in ended.runs[0].message
    assert (await user.client.get_task(str(modest.name))).state is TaskState.RUNNING


@pytest.mark.heavy
async def test_top_shows_injected_readings_and_a_rank_can_be_killed(
    cluster: RealCluster, user: User
) -> None:
    task = await _submit(user, SHOW_AND_WAIT, "H100:1", tolerance={"max_attempts": 1})
    await user.wait_for_log(task, b"devices=")
    node = (await user.wait_running(task)).node
    readings = ("utilization_percent=42", "power_w=nan")
    done = cluster.cli("dev", "fault", "--state", cluster.layout.root, node, "set", *readings)
    assert done.returncode == 0, done.stderr

    def shown() -> bool:
        (rank,) = json.loads(cluster.cli("task", "top", task.id, "-o", "json").stdout)["ranks"]
        (device,) = rank["devices"]
        assert (device["utilization_percent"], device.get("power_mw")) == (42, None)
        return True

    eventually_sync(shown)
    inject(cluster.layout.root, node, "clear")
    inject(cluster.layout.root, task.id, "kill")
    assert (await user.wait(task)).state is TaskState.HELD
