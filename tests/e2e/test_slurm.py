"""A region that borrows the nodes of a real Slurm cluster, as an ordinary user."""

import asyncio
from collections.abc import AsyncIterator, Iterator

import pytest

from intertie.base.values import changed
from intertie.model.spec import Accelerators, Gang
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from tests.support.cluster import SMALL, RealCluster, User, connect, last_run
from tests.support.pilot_cluster import FAST, list_pilots, pilot_cluster
from tests.support.slurm import NODES, Slurm, running_slurm
from tests.support.waiting import eventually

pytestmark = pytest.mark.hosts

TRAIN = """
cd "$INTERTIE_CHECKPOINT_DIR"
[ -e step ] && { echo "resumed from $(cat step)"; exit; }
trap 'trap "" TERM; sleep 1; echo 7 > step; exit' TERM
echo training
while :; do sleep 0.1; done
"""
"""Writes its checkpoint only after SIGTERM, and then exits with 0."""


@pytest.fixture(scope="module")
def slurm() -> Iterator[Slurm]:
    with running_slurm() as running:
        yield running


@pytest.fixture(scope="module")
def cluster(slurm: Slurm) -> Iterator[RealCluster]:
    gpus = {**FAST["environment"], "INTERTIE_AGENT_FAKE_GPUS": "H100:2"}
    with pilot_cluster(
        cpu=slurm.provider(idle_timeout="2s"),
        gpu=slurm.provider(
            idle_timeout="2s", accelerators="H100:2", environment=gpus, partition="graceful"
        ),
    ) as running:
        yield running


@pytest.fixture
async def user(cluster: RealCluster, slurm: Slurm) -> AsyncIterator[User]:
    async with connect(cluster) as connected:
        yield connected
    await eventually(lambda: not slurm.jobs(), every_s=0.3, what="idle pilots to be released")


async def assert_resumed(user: User, task: Task) -> None:
    task = await user.wait(task, 120)
    assert task.state is TaskState.SUCCEEDED, task
    assert await user.logs(task) == b"resumed from 7\n"
    outcomes = [run.outcome async for run in user.client.list_runs(str(task.name))]
    assert sorted(map(str, outcomes)) == sorted(map(str, (Outcome.PREEMPTED, Outcome.SUCCEEDED)))


async def test_a_task_starts_from_zero(user: User, slurm: Slurm) -> None:
    await eventually(lambda: not slurm.jobs(), every_s=0.3, what="the first pilots to end")
    task = await user.wait(await user.submit("echo hello"))
    assert task.state is TaskState.SUCCEEDED, task
    assert await user.logs(task) == b"hello\n"


async def test_a_gang_gets_a_pilot_on_each_node(user: User) -> None:
    # These pilots may lack access to /dev/fuse. test_slurm_bundle.py shares a directory.
    gang = Gang(nodes=NODES, shared=())
    task = await user.wait(await user.submit("echo $INTERTIE_NODES", gang=gang))
    assert task.state is TaskState.SUCCEEDED, task
    assert await user.logs(task) == f"{NODES}\n".encode()


@pytest.mark.parametrize("gpus", [0, 2], ids=["KillWait", "GraceTime"])
async def test_the_owner_preempts_a_task_which_resumes_from_its_checkpoint(
    user: User, slurm: Slurm, gpus: int
) -> None:
    resources = changed(SMALL, accelerators=Accelerators(count=gpus)) if gpus else SMALL
    task = await user.create(changed(user.spec(TRAIN, attempts=1), resources=resources))
    await user.wait_for_log(task, b"training")
    owner = slurm.sbatch("sleep 600", f"--nodes={NODES}", "--exclusive")
    await eventually(lambda: slurm.jobs()[owner] == "RUNNING", every_s=0.3)
    await user.wait_until(
        task, lambda t: t.wait is not None and "a pilot is pending" in t.wait.detail, "a new pilot"
    )
    slurm.run("scancel", owner)
    await assert_resumed(user, task)


async def test_a_task_survives_scancel(cluster: RealCluster, user: User, slurm: Slurm) -> None:
    task = await user.submit(TRAIN, attempts=1)
    await user.wait_for_log(task, b"training")
    (pilot,) = await list_pilots(cluster, "busy")
    assert pilot.name == last_run(await user.client.get_task(str(task.name))).node
    assert pilot.name in (await asyncio.to_thread(cluster.cli, "pool", "node", "list")).stdout
    slurm.run("scancel", pilot.job_id)
    await assert_resumed(user, task)


def test_check_finds_a_wrong_partition(cluster: RealCluster) -> None:
    arguments = (
        "server",
        "region",
        "serve",
        "--config",
        cluster.layout.config("region"),
        "--check",
    )
    failed = cluster.cli(*arguments, "--set", "providers.cpu.partition=scavanger")
    assert failed.returncode == 2
    assert "invalid partition specified: scavanger" in failed.stderr
    assert "providers.gpu: ok" in failed.stdout
