"""A slow save ends after an eviction, and the user sees what the interruption cost."""

import json

import pytest

from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec
from tests.e2e.test_checkpoints import CD, cli, evict, output
from tests.support.cluster import RealCluster, User, last_run

SLOW_SAVER = """
[ $INTERTIE_RUN = 1 ] || exec stat -c %s step-2
save() { for i in $(seq 40); do head -c 512K /dev/urandom; sleep 0.5; done > step-$1; }
trap 'save 2; exit 1' TERM
save 1
while :; do sleep 1 & wait; done
"""
SAVE_BYTES = 20 << 20


@pytest.mark.heavy
@pytest.mark.timeout(300)
async def test_a_save_of_20_seconds_ends_without_a_declared_write_time(
    cluster: RealCluster, user: User
) -> None:
    spec = user.spec(CD + SLOW_SAVER, checkpoint=CheckpointSpec())
    resources = changed(spec.resources, disk=4 * SAVE_BYTES)
    run = changed(spec.run, timeout=3_600_000)
    task = await user.create(changed(spec, resources=resources, run=run))
    await user.wait_until(task, lambda t: bool(t.run and t.run.save_warning), "the warning", 90)
    assert "may be cut off" in await cli(cluster, "task", "show", task.id)
    await evict(cluster, task)
    cost = last_run(await user.wait(task, 120)).move_cost
    assert await output(user, task) == [str(SAVE_BYTES)]
    assert cost is not None
    assert (cost.snapshot_bytes, cost.old_saves_bytes) == (2 * SAVE_BYTES, SAVE_BYTES)
    assert cost.repeated_ms < 19_000 < cost.pause_ms, "the save is a part of the pause"
    assert "after run 1: paused" in await cli(cluster, "task", "show", task.id)
    shown = json.loads(await cli(cluster, "task", "show", task.id, "-o", "json"))
    assert int(shown["runs"][1]["move_cost"]["old_saves_bytes"]) == SAVE_BYTES
    events = await cli(cluster, "task", "events", task.id)
    assert events.index("SLOW_SAVES") < events.index("EVICTED") < events.index("MOVE_COST")
