"""The owner of a machine gets it back without asking the region."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from devcluster.faults import inject
from devcluster.layout import describe
from edge_agent.devices.plugin import is_in_host_pid_namespace
from intertie.base.values import changed
from intertie.model.spec import Accelerators
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from tests.support.cluster import RealCluster, User, is_running
from tests.support.waiting import eventually

pytestmark = pytest.mark.heavy
AGENT = "agent-1"


@pytest.fixture(scope="module")
def cluster(new_cluster: Callable[[], RealCluster]) -> RealCluster:
    cluster = new_cluster()
    cluster.layout.save(replace(describe(agents=1), fake_gpus="H100:1"))
    cluster.up()
    return cluster


async def start_guest(user: User) -> Task:
    spec = user.spec("exec sleep 600", attempts=1)
    resources = changed(spec.resources, accelerators=Accelerators(count=1))
    task = await user.create(changed(spec, resources=resources))
    await user.wait_running(task)
    return task


async def wait_for_outcome(user: User, task: Task) -> Outcome | None:
    ended = await user.wait_until(task, lambda t: bool(t.runs[0].outcome), "the end of its run")
    return ended.runs[0].outcome


def agent_command(cluster: RealCluster, verb: str) -> None:
    done = cluster.cli("server", "agent", verb, "--config", cluster.layout.config(AGENT))
    assert done.returncode == 0, done.stderr


@pytest.mark.skipif(not is_in_host_pid_namespace(), reason="drivers list the host's PIDs")
async def test_a_program_of_the_owner_reclaims_its_device(cluster: RealCluster, user: User) -> None:
    task = await start_guest(user)

    inject(cluster.layout.root, AGENT, "set", "foreign_memory=500MiB")

    assert await wait_for_outcome(user, task) is Outcome.RECLAIMED
    inject(cluster.layout.root, AGENT, "clear")
    again = await user.wait_until(task, is_running, "its next run")
    assert len(again.runs) == 2


async def test_a_pause_needs_no_region_and_survives_a_restart(
    cluster: RealCluster, user: User
) -> None:
    task = await start_guest(user)
    assert user.processes(task)
    cluster.freeze("region")

    agent_command(cluster, "pause")

    await eventually(lambda: not user.processes(task))
    cluster.crash(AGENT)
    cluster.heal()
    assert await wait_for_outcome(user, task) in (Outcome.RECLAIMED, Outcome.PREEMPTED)
    assert "lending is paused" in cluster.cli("pool", "node", "list", "-o", "json").stdout
    later = await user.submit("true")
    await user.wait_until(later, lambda t: t.wait is not None and not t.runs, "a reason to wait")

    agent_command(cluster, "resume")

    await user.wait_running(task)
    assert (await user.wait(later)).state is TaskState.SUCCEEDED
