"""A node that shuts down in order preempts its tasks, which resume without using an attempt."""

import os
import signal
from pathlib import Path

import pytest

from edge_agent.config import Config
from edge_agent.uninstall import count_unsent
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from intertie.sdk.pool import PoolClient
from serverlib.config import load
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually

SCRIPT = """
cd "$INTERTIE_CHECKPOINT_DIR"
[ $INTERTIE_RUN = 1 ] || exec cat state
trap 'echo final > state; exit 0' TERM
echo early > state; echo ready; sleep 600 & wait
"""


async def _start(user: User) -> tuple[Task, str]:
    """Start a task that has one attempt. Return it with its node."""
    task = await user.submit(SCRIPT, attempts=1)
    await user.wait_for_log(task, b"ready")
    return task, (await user.wait_running(task)).node


async def _wait_until_stopped(cluster: RealCluster, node: str) -> None:
    def is_stopped() -> bool:
        return node not in cluster.processes.alive() and not cluster.supervisors(node)

    await eventually(is_stopped, 60, what="the exit of the agent and its supervisor")


async def _assert_resumed(user: User, task: Task) -> None:
    ended = await user.wait(task)
    assert ended.state is TaskState.SUCCEEDED
    assert [run.outcome for run in ended.runs] == [Outcome.PREEMPTED, Outcome.SUCCEEDED]
    assert await user.logs(task) == b"final\n"


@pytest.mark.parametrize("trigger", ["drain signal", "SIGTERM to agent and supervisor"])
async def test_task_resumes_on_another_node_from_its_final_checkpoint(
    cluster: RealCluster, user: User, trigger: str
) -> None:
    task, node = await _start(user)
    if trigger == "drain signal":
        os.kill(cluster.pid(node), signal.SIGUSR1)
    else:
        os.kill(cluster.supervisors(node)[0], signal.SIGTERM)
    os.kill(cluster.pid(node), signal.SIGTERM)  # The kubelet sends it after the preStop hook.
    await _wait_until_stopped(cluster, node)
    await _assert_resumed(user, task)
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        assert "was shut down" in (await pool.get_node(node)).next
    assert await count_unsent(load(Config, file=cluster.layout.config(node))) == 0


@pytest.mark.heavy
async def test_without_the_region_the_checkpoint_is_uploaded_after_the_next_start(
    cluster: RealCluster, user: User
) -> None:
    task, node = await _start(user)
    cluster.processes.stop("region")
    os.kill(cluster.pid(node), signal.SIGUSR1)
    await _wait_until_stopped(cluster, node)
    assert not user.processes(task)
    cluster.heal()
    await _assert_resumed(user, task)


@pytest.mark.heavy
async def test_a_shutdown_during_a_restart_of_the_agent_still_drains(
    cluster: RealCluster, user: User
) -> None:
    task, node = await _start(user)
    cluster.processes.stop(node)
    pid = cluster._spawn(node).pid
    command = Path(f"/proc/{pid}/cmdline")
    await eventually(lambda: b"--settings-fd" in command.read_bytes(), 60, 0.01, what="its exec")
    os.kill(pid, signal.SIGUSR1)
    await _wait_until_stopped(cluster, node)
    await _assert_resumed(user, task)
