"""`task update` with real services."""

import pytest

from intertie.errors import IntertieError
from intertie.model.states import FailureClass, TaskState
from tests.support.cluster import RealCluster, User


async def test_the_node_enforces_the_new_timeout_of_a_running_task(
    cluster: RealCluster, user: User
) -> None:
    task = await user.submit("sleep 600")
    name = str(task.name)
    await user.wait_running(task)
    refused = cluster.cli("task", "update", name, "--set", "resources.cpu=0.37")
    assert refused.returncode
    assert "resources: refused, because the task has started" in refused.stderr
    for timeout in ("1h", "0s"):
        await user.client.update_task(name, {"run.timeout": timeout, "priority": "opportunistic"})
    for seconds in range(2, 120, 2):
        try:
            task = await user.client.update_task(name, {"run.timeout": f"{seconds}s"})
            break
        except IntertieError as refusal:
            if (await user.client.get_task(name)).is_final:
                break  # The node has applied the limit before it could confirm it.
            if "has already run" not in refusal.message:
                raise
    task = await user.wait(task)
    assert (task.failure_class, len(task.runs)) == (FailureClass.TIME_LIMIT, 1)
    with pytest.raises(IntertieError, match="has ended"):
        await user.client.update_task(name, {"run.timeout": "1h"})


@pytest.mark.heavy
async def test_a_run_outlives_its_first_timeout(cluster: RealCluster, user: User) -> None:
    task = await user.submit("sleep 23", timeout=20_000)
    await user.wait_running(task)
    result = cluster.cli("task", "update", task.id, "--set", "run.timeout=1h")
    assert result.returncode == 0, result.stderr
    task = await user.wait(task, 90)
    assert (task.state, len(task.runs)) == (TaskState.SUCCEEDED, 1)
