"""Recovery from failures, on two nodes with small simulated GPUs and two with large ones."""

import asyncio
import os
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.formats.specfile import load_spec, spec_from_dict
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from tests.support.cluster import RealCluster, User, connect, is_running, last_run, make_cluster
from tests.support.examples import EXAMPLES

ML_PYTHON = os.environ.get("INTERTIE_TEST_ML_PYTHON", "")
LONG_S = 600
CUDA_OOM = "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 2.00 GiB."
ECC = "RuntimeError: CUDA error: uncorrectable ECC error encountered"
NCCL = "[Rank 0] Watchdog caught collective operation timeout: WorkNCCL(OpType=ALLREDUCE)"

FAIL_IN_TURN = f"""
starts=$INTERTIE_CHECKPOINT_DIR/starts
echo "$INTERTIE_SIMULATED_MEMORY" >> $starts
case $(wc -l < $starts) in
  1) exec sleep 600;;
  2) echo '{NCCL}' >&2; exit 1;;
  3) echo '{ECC}' >&2; exit 1;;
  4) echo '{CUDA_OOM}' >&2; exit 1;;
  *) cat $starts; echo "KeyError: 'label'" >&2; exit 1;;
esac
"""


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[RealCluster]:
    cluster = make_cluster(request.param)
    try:
        cluster.describe(request.param)
        cluster.simulate_gpus("A100:2@40GiB,H100:1")
        cluster.up()
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def user(cluster: RealCluster) -> AsyncIterator[User]:
    async with connect(cluster) as user:
        yield user


async def _cli(cluster: RealCluster, *arguments: str) -> str:
    result = await asyncio.to_thread(cluster.cli, *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout


async def _inject(cluster: RealCluster, *fault: str) -> None:
    await _cli(cluster, "dev", "fault", *fault, "--state", str(cluster.layout.root))


async def _wait_for_progress(user: User, task: Task, failures: int, steps: int = 1) -> Task:
    """Wait until the placement that follows some failures has saved `steps` snapshots."""

    def has_saved(task: Task) -> bool:
        seen = [failure for run in task.runs for failure in run.failures]
        before = max((failure.checkpoint_step for failure in seen), default=0)
        has_step = task.checkpoint is not None and task.checkpoint.step >= before + steps
        return is_running(task) and len(seen) >= failures and has_step

    found = await user.wait_until(
        task, lambda t: has_saved(t) or t.is_final or t.held is not None, "progress", LONG_S
    )
    assert has_saved(found), (found.message, found.runs)
    return found


def _classes(task: Task) -> list[FailureClass | None]:
    return [failure.failure_class for run in task.runs for failure in run.failures]


@pytest.mark.parametrize("cluster", [2], indirect=True)
async def test_each_failure_gets_its_recovery(cluster: RealCluster, user: User) -> None:
    sizes = {"cpu": 0.1, "memory": "64MiB", "disk": "16MiB"}
    variants = [
        {"when": {"vendor": ["nvidia"]}, "resources": {**sizes, "accelerators": devices}}
        for devices in ("A100:1", "H100:1")
    ]
    fields = {
        "run": {"shell": True, "command": FAIL_IN_TURN, "variants": variants},
        "checkpoint": {"interval": "1s", "portable": True},
        "tolerance": {"max_attempts": 9},
    }
    task = await user.create(spec_from_dict(fields))
    node = last_run(await _wait_for_progress(user, task, 0)).node
    assert node == "agent-1", "the only large device must stay in service"
    await _inject(cluster, node, "xid", "79")

    waited = await asyncio.to_thread(cluster.cli, "task", "wait", task.id)
    ended = await user.wait(task)
    expected = ["HARDWARE", "COMMUNICATION", "HARDWARE", "OOM_DEVICE", "USER"]
    assert (ended.state, _classes(ended)) == (TaskState.FAILED, expected)
    assert (ended.attempts, ended.free_attempts) == (4, 1)
    assert re.search(r"FAILED \(USER: .*KeyError: 'label'", waited.stderr), waited.stderr
    assert [int(size) >> 30 for size in (await user.logs(task)).split()] == [40] * 4 + [79]
    events = await _cli(cluster, "task", "events", task.id)
    for step in (
        r"HARDWARE on \S+ .*79.*from the device.*costs no attempt.*gets the files of snapshot 1",
        r"COMMUNICATION on .*other nodes.*attempt 1 of 9.*gets the files of snapshot 2",
        r"HARDWARE on .*ECC.*log only.*attempt 2 of 9",
        r"OOM_DEVICE on .*more device memory \(at least 44GiB\).*attempt 3 of 9",
        r"USER on .*KeyError: 'label'.*does not retry",
    ):
        assert re.search(step, events), events


@pytest.mark.heavy
@pytest.mark.timeout(3 * LONG_S)
@pytest.mark.skipif(not ML_PYTHON, reason="INTERTIE_TEST_ML_PYTHON is not set")
@pytest.mark.parametrize("cluster", [4], indirect=True)
async def test_a_training_survives_four_faults(cluster: RealCluster, user: User) -> None:
    directory = EXAMPLES / "recovery"
    spec = load_spec(directory / "task.yaml", {"tolerance.hang_timeout": "30s"})

    async def submit(pause_s: float, first_variant: int) -> Task:
        run = changed(
            spec.run,
            python=None,
            env={
                "STEPS": "300",
                "PAUSE": str(pause_s),
                "PATH": f"{Path(ML_PYTHON).parent}:{os.defpath}",
            },
            variants=spec.run.variants[first_variant:],
        )
        return await user.create(changed(spec, run=run), base=directory)

    task = await submit(0.3, 0)
    node = last_run(await _wait_for_progress(user, task, 0)).nodes[1]
    faults = (node, "xid", "79"), (task.id, "kill", "--rank=1"), (task.id, "freeze", "--rank=1")
    for count, fault in enumerate(faults, 1):
        await _inject(cluster, *fault)
        await _wait_for_progress(user, task, count, steps=2)
    ended = await user.wait(task, LONG_S)
    events = await _cli(cluster, "task", "events", task.id)
    assert ended.state is TaskState.SUCCEEDED, events
    assert _classes(ended) == ["HARDWARE", "UNKNOWN", "HANG", "OOM_DEVICE"], events
    assert (ended.attempts, ended.free_attempts) == (4, 1)
    assert len(re.findall(r"The evidence is from .* gets the files of snapshot", events)) == 4, (
        events
    )

    undisturbed = await user.wait(await submit(0, 1), LONG_S)
    assert (undisturbed.state, undisturbed.attempts) == (TaskState.SUCCEEDED, 1)
    logs = [(await user.logs(each)).decode() for each in (ended, undisturbed)]
    assert re.search(r"starts after step 2\d\d", logs[0]), logs[0]
    weights, expected = (re.findall(r"weights (\w{64})", log) for log in logs)
    assert weights == expected != []
