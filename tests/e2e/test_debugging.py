"""`task top` and `task exec` on real processes."""

import json

import pytest

from intertie.errors import IntertieError, Reason
from intertie.model.spec import Gang
from tests.support.cluster import RealCluster, User


async def test_top_shows_the_usage_of_each_rank(cluster: RealCluster, user: User) -> None:
    script = 'if [ "$INTERTIE_NODE_RANK" = 0 ]; then echo busy; while :; do :; done; fi; sleep 600'
    task = await user.submit(script, gang=Gang(nodes=2))
    await user.wait_running(task)
    await user.wait_for_log(task, b"busy")
    shown = cluster.cli("task", "top", task.id, "-o", "json")
    assert shown.returncode == 0, shown.stderr
    busy, idle = json.loads(shown.stdout)["ranks"]
    assert int(busy["cpu_millis"]) > int(idle["cpu_millis"])
    assert int(busy["memory_bytes"]) > 0
    assert int(busy["output_age_ms"]) >= 900
    assert "output_age_ms" not in idle
    assert busy["node"] != idle["node"]

    await user.clear()
    with pytest.raises(IntertieError, match="it is CANCELLED") as refused:
        await user.client.task_stats(str(task.name))
    assert refused.value.reason is Reason.WRONG_STATE
