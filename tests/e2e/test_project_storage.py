"""A region's limit on what one project's runs keep, on real processes."""

from collections.abc import Callable

import pytest

from intertie.model.states import TaskState
from tests.support.cluster import RealCluster, connect
from tests.support.waiting import eventually

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(300)]

SCRIPT = """head -c 1200K /dev/urandom > "$INTERTIE_OUTPUT_DIR/result"
    head -c 600K /dev/urandom > "$INTERTIE_CHECKPOINT_DIR/state" """


async def test_project_at_the_limit_waits_across_a_restart_until_it_deletes_a_task(
    new_cluster: Callable[[], RealCluster],
) -> None:
    cluster = new_cluster()
    cluster.change("region", "retention", max_project_bytes="1MiB")
    cluster.heal()
    async with connect(cluster) as user:
        large = await user.wait(await user.submit(SCRIPT, outputs=["result"]))
        assert large.state is TaskState.SUCCEEDED, large.message

        async def is_refused() -> bool:
            # The snapshot of a task that has succeeded can be dropped, so it does not count.
            assert "keeps 1.2MiB" in repr(await user.client.plan_task(user.spec("true")))
            return True

        await eventually(is_refused, 60, 0.2, what="the refusal")
        cluster.crash("region")
        cluster.heal()
        await eventually(is_refused, 60, 0.2, what="the refusal after a restart")
        waiting = await user.submit("true")
        await user.wait_until(waiting, lambda task: "task delete" in repr(task.wait), "the reason")
        explained = cluster.cli("task", "explain", waiting.id)
        assert "remedy: Delete finished tasks" in explained.stdout

        await user.client.delete_tasks([str(large.name)])
        user.names.remove(str(large.name))
        assert (await user.wait(waiting)).state is TaskState.SUCCEEDED
    cluster.end()
