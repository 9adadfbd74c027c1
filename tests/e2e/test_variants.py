"""One task for several vendors, on simulated NVIDIA and Ascend devices and a third party's."""

import os
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from devcluster.faults import inject
from devcluster.plan import ClusterPlan
from edge_agent.devices.plugin import ROOT_VARIABLE
from intertie.errors import IntertieError
from intertie.formats.specfile import load_spec, spec_from_dict
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.metering.directory import list_logs
from tests.support.cluster import RealCluster, User, connect, last_run, make_cluster
from tests.support.device_hosts import Host
from tests.support.waiting import eventually

SIZE = {"cpu": 0.1, "memory": "64MiB", "disk": "16MiB"}
DEVICE_FILE = "/dev/kmsg"
"""Stands for an accelerator's file, because a sandbox does not otherwise have it."""
SHOW = 'echo "cuda=$CUDA_VISIBLE_DEVICES ascend=$ASCEND_RT_VISIBLE_DEVICES"'
TRAIN = 'cd "$INTERTIE_CHECKPOINT_DIR"; cat state && exit; echo saved > state; exit 1'


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    cluster = make_cluster(agents=3)
    host = Host(cluster.layout.root / "acme")
    try:
        cluster.processes.environment = {
            **os.environ,
            "PYTHONPATH": str(host.install_acme("/dev/null", DEVICE_FILE)),
            ROOT_VARIABLE: str(host.root),
            "ACME_VISIBLE_DEVICES": "1",
        }
        cluster.describe(3)
        cluster.simulate_gpus("H100:1,910B:1,none")
        cluster.up()
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def user(cluster: RealCluster) -> AsyncIterator[User]:
    async with connect(cluster) as user:
        yield user


async def submit(
    user: User, script: str, vendors: tuple[str, ...] = ("nvidia", "huawei"), **fields: object
) -> Task:
    variants = [{"when": {"vendor": [v]}, "command": f"echo {v}; {script}"} for v in vendors]
    run = {"shell": True, "variants": variants}
    task = {"run": run, "resources": {**SIZE, "accelerators": {"count": 1}}, **fields}
    return await user.create(spec_from_dict(task))


async def occupy(user: User, vendor: str) -> Task:
    task = await submit(user, "exec sleep 600", (vendor,))
    await user.wait_running(task)
    return task


async def test_task_runs_on_whichever_vendor_is_free(user: User) -> None:
    tasks = [await submit(user, f"{SHOW}; exec sleep 600") for _ in range(2)]
    assert {await user.wait_for_log(task, b"ascend=") for task in tasks} == {
        b"nvidia\ncuda=0 ascend=\n",
        b"huawei\ncuda= ascend=0\n",
    }


@pytest.mark.skipif(not Path(DEVICE_FILE).exists(), reason=f"needs {DEVICE_FILE}")
async def test_third_party_device_reaches_the_task(user: User) -> None:
    task = await submit(user, f"test -c {DEVICE_FILE}; echo $ACME_VISIBLE_DEVICES", ("acme",))
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
    assert await user.logs(task) == b"acme\n1\n"


@pytest.mark.heavy
async def test_queued_task_changes_to_the_vendor_that_becomes_free(user: User) -> None:
    blockers = [await occupy(user, vendor) for vendor in ("nvidia", "huawei")]
    task = await submit(user, "true")
    queued = await user.wait_until(task, lambda found: bool(found.runs), "a run")
    other = 1 - last_run(queued).variant
    await user.client.cancel_task(str(blockers[other].name))
    assert last_run(await user.wait(task, within_s=100)).variant == other


@pytest.mark.parametrize("portable", [True, False])
@pytest.mark.heavy
async def test_checkpoint_changes_vendor_only_if_portable(user: User, portable: bool) -> None:
    await resume_while_only_the_other_vendor_is_free(user, portable=portable)


@pytest.mark.heavy
@pytest.mark.timeout(300)
async def test_checkpoint_changes_region_only_if_portable() -> None:
    place = {"jurisdiction": "DE", "coordinates": (50.1, 8.7), "agents": 1}
    plan = {
        "federation": "west",
        "region": [{"id": name, **place} for name in ("west", "east")],
        "rtt": [{"between": ("west", "east"), "ms": 1, "source": "test"}],
    }
    cluster = make_cluster()
    try:
        cluster.describe(plan=ClusterPlan.model_validate(plan))
        cluster.simulate_gpus("H100:1,910B:1")
        cluster.up()
        async with Client.from_context("dev", config=cluster.layout.context_file) as client:
            user = User(client)
            for portable in (True, False):
                task = await resume_while_only_the_other_vendor_is_free(user, portable=portable)
                assert last_run(task).region == ("west" if portable else "east")
                await user.clear()
    finally:
        cluster.end()


async def resume_while_only_the_other_vendor_is_free(user: User, *, portable: bool) -> Task:
    blocker = await occupy(user, "nvidia")
    task = await submit(user, TRAIN, checkpoint={"portable": portable})
    name = str(task.name)
    assert last_run(await user.wait(task)).variant == 1
    await user.client.cancel_task(str(blocker.name))
    await user.wait(blocker)
    blocker = await occupy(user, "huawei")

    await user.client.retry_task(name)
    if not portable:

        async def is_explained() -> bool:
            wait = (await user.client.explain_task(name)).wait
            return wait is not None and "only run.variants[1] can resume" in wait.detail

        await eventually(is_explained)
        await user.client.cancel_task(str(blocker.name))
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
    assert await user.logs(task) == (b"nvidia" if portable else b"huawei") + b"\nsaved\n"
    return await user.wait(task)


@pytest.mark.heavy
async def test_tasks_run_while_a_vendor_call_hangs(cluster: RealCluster, user: User) -> None:
    running = await occupy(user, "huawei")
    inject(cluster.layout.root, "agent-2", "hang")
    await eventually(
        lambda: "a vendor call hangs" in cluster.cli("task", "top", running.id).stderr, 60
    )
    assert len((await user.client.get_task(str(running.name))).runs) == 1
    await user.clear()
    assert (await user.wait(await submit(user, "true", ("huawei",)))).state is TaskState.SUCCEEDED
    inject(cluster.layout.root, "agent-2", "clear")


async def test_resume_from_keeps_the_variant(user: User) -> None:
    source = await submit(user, TRAIN, ("huawei", "nvidia"))
    await user.wait(source)
    with pytest.raises(IntertieError, match=r"run\.variants\[0\] .* wrote the checkpoint"):
        await submit(user, TRAIN, ("nvidia",), resume_from=source.id)
    task = await submit(user, TRAIN, ("nvidia", "huawei"), resume_from=source.id)
    await user.wait(task)
    assert await user.logs(task) == b"huawei\nsaved\n"


async def test_gang_does_not_span_vendors(user: User) -> None:
    resources = {**SIZE, "accelerators": {"count": 1}}
    task = {"run": {"command": ["true"]}, "resources": resources, "gang": {"nodes": 2}}
    plan = await user.client.plan_task(spec_from_dict(task))
    assert not any(verdict.feasible for verdict in plan.verdicts)
    assert "cannot mix vendors" in plan.remedy


COMPLETE = """
run:
  shell: true
  command: echo "$INTERTIE_VARIANT $BATCH $SEED $(cat prepared) of $INTERTIE_NODES"
  env: {BATCH: 1, SEED: 7}
  setup: echo common > prepared
  variants:
    - {name: pair, gang: {nodes: 2}, speed: 0.1}
    - {name: missing, speed: 9, resources: {accelerators: "MI300X:8"}}
    - name: ascend
      speed: 2
      env: {BATCH: 32}
      setup: echo cann > prepared
      resources: {cpu: 0.1, memory: 256MiB, disk: 64MiB, accelerators: "910B:1"}
resources: {cpu: 0.1, memory: 256MiB, disk: 64MiB}
estimate: {duration: 1h}
"""


async def test_fastest_variant_runs_with_its_own_settings(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    path = tmp_path / "task.yaml"
    path.write_text(COMPLETE)
    plan = cluster.cli("plan", str(path))
    assert re.search(r"\* .* ascend .* 910B3.* now +30m", plan.stdout)
    assert "run.variants[1]: no region" in plan.stderr
    task = await user.wait(await user.create(load_spec(path)))
    assert await user.logs(task) == b"ascend 32 7 cann of 1\n"
    assert re.search(r"variant:? +ascend", cluster.cli("task", "show", task.id).stdout)


@pytest.mark.heavy
async def test_shards_survive_a_retry_as_a_variant_with_another_gang_size(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    script = """cd "$INTERTIE_CHECKPOINT_DIR"
    [ "$INTERTIE_VARIANT" = pair ] || exec ls
    echo saved > shard-$INTERTIE_NODE_RANK; until [ -e "$INTERTIE_WORK_DIR/stop" ]; do sleep 1; done
    exit 1"""
    variants = [
        {"name": "pair", "gang": {"nodes": 2}},
        {"speed": 5, "resources": {**SIZE, "accelerators": "H100:1"}},
    ]
    run = {"shell": True, "command": script, "variants": variants}
    fields = {"run": run, "resources": SIZE, "checkpoint": {"portable": True, "interval": "2s"}}
    blocker = await occupy(user, "nvidia")
    task = await user.create(spec_from_dict(fields))
    await user.wait_until(
        task, lambda t: t.checkpoint is not None and t.checkpoint.size >= 12, "both shards"
    )
    cluster.cli("task", "exec", task.id, "--", "touch", "stop")
    assert len(last_run(await user.wait(task)).nodes) == 2
    await user.client.cancel_task(str(blocker.name))
    await user.wait(blocker)
    await user.client.retry_task(str(task.name))
    assert last_run(await user.wait(task)).variant == 1
    assert await user.logs(task) == b"shard-0\nshard-1\n"
    assert "shard-1" in cluster.cli("task", "logs", "--follow", task.id).stdout

    def has_both_runs() -> bool:
        cluster.cli("--context", "dev-billing", "bill", "metering", "pull", tmp_path)
        leaves = (
            leaf for log in list_logs(tmp_path) for leaf in log.leaves() if isinstance(leaf, bytes)
        )
        return sum(task.id.encode() in leaf and b"run_end" in leaf for leaf in leaves) == 3

    await eventually(has_both_runs, 60)
    trust = tmp_path / "trust.policy"
    verified = cluster.cli("bill", "verify", "--trust", trust, tmp_path)
    assert verified.returncode == 0, verified.stdout


@pytest.mark.parametrize(
    ("requires", "expected"),
    [
        (["fp8"], b"fp8 fp8,bf16,fp16,tf32,int8,fp32\n"),
        (["bf16", "fp8==false"], b"bf16 bf16,fp16,int8,fp32\n"),
    ],
)
async def test_run_gets_the_required_format(
    user: User, requires: list[str], expected: bytes
) -> None:
    variant = {
        "when": {"requires": requires},
        "command": "echo $INTERTIE_PRECISION $INTERTIE_FORMATS",
    }
    run = {"shell": True, "variants": [variant]}
    task = await user.create(spec_from_dict({"run": run, "resources": {**SIZE, "accelerators": 1}}))
    assert await user.logs(await user.wait(task)) == expected


@pytest.mark.heavy
async def test_array_members_get_the_python_environments_of_their_variants(
    user: User, tmp_path: Path
) -> None:
    (tmp_path / "npu.txt").write_text("# no packages\n")
    script = 'echo "$INTERTIE_VARIANT ${VIRTUAL_ENV:+venv}."; exec sleep 600'
    variants = [
        {"name": "gpu", "when": {"vendor": ["nvidia"]}},
        {"name": "npu", "when": {"vendor": ["huawei"]}, "python": "npu.txt", "speed": 2},
    ]
    run = {"shell": True, "command": script, "variants": variants}
    spec = spec_from_dict({"run": run, "array": 2, "resources": {"cpu": 0.1, "accelerators": 1}})
    array = await user.client.create_task(spec, base=tmp_path)
    await user.wait_until(array, lambda found: found.state is TaskState.RUNNING, "a member")
    members = [member async for member in user.client.list_members(array)]
    assert {await user.wait_for_log(each, b".") for each in members} == {b"gpu .\n", b"npu venv.\n"}
    await user.client.cancel_task(str(array.name))


@pytest.mark.heavy
def test_the_default_size_of_a_gpu_workspace_fits_small_nodes(cluster: RealCluster) -> None:
    created = cluster.cli("workspace", "create", "lab", "--gpus", "H100:1")
    cluster.cli("workspace", "delete", "lab", "--yes")
    assert created.returncode == 0, created.stderr
    assert "The nodes are small" in created.stderr
