"""Tasks wait while the only region that has their checkpoints is down, on real processes."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from devcluster.plan import ClusterPlan
from intertie.model.spec import CheckpointSpec, IfUnavailable, Placement
from intertie.model.states import TaskState, WaitReason
from intertie.model.task import Task
from intertie.sdk.client import Client
from tests.support.cluster import DEV_LEASES, RealCluster, User, make_cluster, separate_regions

ADMIN = ("--context", "dev-admin")
TRAIN = """
cd "$INTERTIE_CHECKPOINT_DIR"
[ $INTERTIE_RUN = 1 ] || { cat state || echo nothing; exit; }
echo $INTERTIE_TASK > state; sleep 600
"""


@pytest.fixture
async def sites() -> AsyncIterator[tuple[RealCluster, User]]:
    place = {"jurisdiction": "DE", "coordinates": (50, 9), "agents": 1}
    plan = {"federation": "east", "region": [{"id": id_, **place} for id_ in ("west", "east")]}
    cluster = make_cluster()
    cluster.leases = DEV_LEASES
    separate_regions(cluster)
    try:
        await asyncio.to_thread(cluster.up, plan=ClusterPlan.model_validate(plan))
        async with Client.from_context("dev", config=cluster.layout.context_file) as client:
            yield cluster, User(client)
    finally:
        await asyncio.to_thread(cluster.end)


async def cli(cluster: RealCluster, *arguments: str | Path) -> str:
    done = await asyncio.to_thread(cluster.cli, *arguments)
    assert done.returncode == 0, done.stderr
    return " ".join(done.stdout.split())


def waits_for_checkpoint(task: Task) -> bool:
    is_waiting = task.wait is not None and task.wait.reason is WaitReason.CHECKPOINT
    return is_waiting and task.state is TaskState.PENDING


@pytest.mark.timeout(400)
@pytest.mark.heavy
async def test_a_task_waits_for_its_checkpoint_unless_its_owner_gives_it_up(
    sites: tuple[RealCluster, User], tmp_path: Path
) -> None:
    cluster, user = sites

    async def train(policy: IfUnavailable) -> Task:
        checkpoint = CheckpointSpec(interval=200, copies=1, if_unavailable=policy)
        task = await user.submit(
            TRAIN, move=True, checkpoint=checkpoint, placement=Placement(prefer=("west",))
        )
        return await user.wait_until(task, lambda t: t.checkpoint is not None, "a snapshot")

    await cli(cluster, *ADMIN, "region", "cordon", "east", "--reason", "test")
    policies = (IfUnavailable.WAIT, IfUnavailable.WAIT, IfUnavailable.RESTART)
    patient, impatient, restarting = await asyncio.gather(*map(train, policies))
    await cli(cluster, *ADMIN, "region", "uncordon", "east", "--reason", "test")
    await cli(cluster, *ADMIN, "region", "cordon", "west", "--reason", "test")
    await asyncio.to_thread(cluster.crash, "west")

    for task in (patient, impatient):
        await user.wait_until(task, waits_for_checkpoint, "the wait", 120)
    assert "is at west, which is unreachable" in await cli(cluster, "task", "show", patient.id)
    await cli(cluster, "task", "retry", impatient.id, "--from-start")
    for task in (impatient, restarting):
        assert (await user.wait(task, 120)).runs[0].useful_ms == 0
        assert await user.logs(task) == b"nothing\n"
        assert "CHECKPOINT_ABANDONED" in await cli(cluster, "task", "events", task.id)

    await asyncio.to_thread(cluster.start, "west")
    done = await user.wait(patient, 120)
    assert (done.state, done.runs[-1].region) == (TaskState.SUCCEEDED, "east")
    assert await user.logs(patient) == f"{patient.name}\n".encode()
    await cli(cluster, "task", "checkpoint", impatient.id, "--run", "1", "--download", tmp_path)
    assert (tmp_path / "state").read_text() == f"{impatient.name}\n"
