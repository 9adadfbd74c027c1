"""An operator limits run times, and a task with checkpoints continues, on real processes."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from devcluster.layout import REGION
from intertie.model.spec import CheckpointSpec, Placement
from intertie.model.states import FailureClass, Outcome, TaskState
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually

SAVES_ONCE = """
saved="$INTERTIE_CHECKPOINT_DIR/saved"
cat "$saved" && exit 0
trap 'echo continued > "$saved"; exit 143' TERM
sleep 600 & wait
"""


async def _cli(cluster: RealCluster, *arguments: str) -> str:
    result = await asyncio.to_thread(cluster.cli, *arguments)
    assert result.returncode == 0, result.stderr
    return " ".join((result.stdout + result.stderr).split())


@pytest.fixture
async def _limited_at_home(cluster: RealCluster, user: User) -> AsyncIterator[None]:
    project = user.client.project
    lend = ("pool", "lend", "--reason", "test")
    set_home = ("--context", "dev-admin", "project", "update", project, "--home")
    await _cli(cluster, *lend, "--add-home", project, "--longest-run", "6s")
    try:
        await _cli(cluster, *set_home, REGION)
        yield
    finally:
        await _cli(cluster, *lend, "--remove-home", project, "--longest-run", "none")
        await _cli(cluster, *set_home, "none")


@pytest.mark.usefixtures("_limited_at_home")
async def test_the_limit_binds_a_home_project_unless_a_task_saves_and_asks_to_continue(
    cluster: RealCluster, user: User
) -> None:
    async def is_limit_known() -> bool:
        plan = await user.client.plan_task(user.spec("true"))
        return any("stopped after 6s" in warning for warning in plan.warnings)

    await eventually(is_limit_known, what="the region's new terms")
    plain = await user.submit("sleep 600")
    saving = await user.submit(SAVES_ONCE, attempts=1, checkpoint=CheckpointSpec(max_requeues=1))
    too_long = await user.submit(
        "true", timeout=7_000, placement=Placement(never_nodes=("agent-1",))
    )

    explanation = await _cli(cluster, "task", "explain", too_long.id)
    assert "run.timeout of up to 6s" in explanation
    assert "has no run.timeout" not in explanation

    plain = await user.wait(plain)
    assert (plain.state, plain.failure_class) == (TaskState.FAILED, FailureClass.TIME_LIMIT)
    assert "longest run time of 6s" in plain.message

    saving = await user.wait(saving)
    assert [run.outcome for run in saving.runs] == [Outcome.TIMED_OUT, Outcome.SUCCEEDED]
    assert b"continued" in await user.logs(saving)
