"""Shared directories on cgroup v2, where a task is frozen in a cgroup below that of its helper."""

import asyncio
from pathlib import Path

import pytest

from edge_agent.supervisor.machine.cgroup import TASK_GROUP
from intertie.model.spec import CheckpointSpec, Gang
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.pool import PoolClient
from tests.e2e.test_gang_programs import DATA, model_states
from tests.e2e.test_shared_directories import KEEP_WRITING, PRELUDE
from tests.support.cluster import SMALL, RealCluster, User
from tests.support.guest.machine import TIMEOUT_S, Guest
from tests.support.guest.nodes import GuestNodes, Launch

PAIR = Gang(nodes=2)


@pytest.fixture(scope="module", autouse=True)
def _two_nodes(module_nodes: GuestNodes) -> None:
    for uid_base in ("60000", "62000"):
        module_nodes.join(Launch.ROOT_UNIT, environment={"INTERTIE_AGENT_UID_BASE": uid_base})


async def outputs(user: User, task: Task) -> list[str]:
    ended = await user.wait(task, TIMEOUT_S)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    return [(await user.logs(task, rank=rank)).decode().strip() for rank in (0, 1)]


async def test_a_snapshot_of_busy_ranks_restores_a_state_that_they_had(
    user: User, tmp_path: Path
) -> None:
    program = ("python3", "-c", (DATA / "gang_writer.py").read_text())
    fields = {"gang": PAIR, "checkpoint": CheckpointSpec(settle=25)}
    writer = await user.submit("", command=(*program, "write", "1"), **fields)
    await user.wait_for_log(writer, b"\n50\n", TIMEOUT_S)
    await user.client.save_checkpoint(str(writer.name))

    reader = await user.submit("", command=(*program, "read"), resume_from=writer.id, **fields)
    restored = " ".join(await outputs(user, reader))

    await user.clear()
    count = int((await user.logs(writer)).split()[-2])
    assert "1/log1=" in restored
    assert restored in await asyncio.to_thread(model_states, "1", count, tmp_path)


async def test_a_rank_that_waits_for_its_mount_is_evicted_and_leaves_nothing(
    guest: Guest, cluster: RealCluster, user: User
) -> None:
    script = f"""
    [ $run = 1 ] || exec cat $shared/save /sys/fs/cgroup/memory.max
    [ $rank = 0 ] || echo whole > $shared/save
    meet saved; echo ready; {KEEP_WRITING}
    """
    task = await user.submit(PRELUDE + script, gang=PAIR)
    await user.wait_for_log(task, b"ready", TIMEOUT_S)
    await user.client.save_checkpoint(str(task.name))
    guest.run("kill -STOP $(pidof sftp-server)")

    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        await pool.evict_run(str(task.name), "test")

    assert await outputs(user, task) == [f"whole\n{SMALL.memory}"] * 2
    assert not guest.output(f"pidof sshfs sftp-server || find /sys/fs/cgroup -name {TASK_GROUP}")
