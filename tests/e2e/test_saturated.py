"""Leases are renewed while tasks saturate every CPU at the same priority as the services."""

import os

import pytest

from intertie.model.states import Reachability, TaskState
from tests.support.cluster import User, last_run
from tests.support.waiting import let_pass

pytestmark = [pytest.mark.short_leases, pytest.mark.alone]

LEASES_S = 2 * 8.0
"""Two region leases, which is more than two agent leases."""
BURN = 'n=0; while [ $n -lt "$1" ]; do (while :; do :; done) & n=$((n + 1)); done; wait'


@pytest.mark.heavy
async def test_cpu_saturation_does_not_expire_leases(user: User) -> None:
    moving = [await user.submit("exec sleep 600", move=True) for _ in range(2)]
    before = [await user.wait_running(task) for task in moving]
    busy = await user.submit(BURN, str(2 * (os.cpu_count() or 1)))
    await user.wait_running(busy)
    await let_pass(LEASES_S, "every processor is taken")
    for task, run in zip(moving, before, strict=True):
        now = await user.client.get_task(str(task.name))
        assert (now.state, last_run(now).token) == (TaskState.RUNNING, run.token), now
        events = [event async for event in user.client.list_task_events(str(task.name))]
        assert TaskState.UNKNOWN not in {event.after for event in events}
    regions = [region async for region in user.client.list_regions()]
    assert {region.reachability for region in regions} == {Reachability.REACHABLE}
