"""A machine whose processors are all taken, by tasks that are as nice as whoever renews leases."""

import os

import pytest

from intertie.model.states import Reachability, TaskState
from tests.support.cluster import Person
from tests.support.waiting import let_pass

pytestmark = pytest.mark.alone

LEASES_S = 2 * 8.0
"""Two of the region's leases, and more than two of an agent's."""
BURN = 'n=0; while [ $n -lt "$1" ]; do (while :; do :; done) & n=$((n + 1)); done; wait'


async def test_tasks_that_take_every_processor_end_no_lease(person: Person) -> None:
    moving = [await person.submit("exec sleep 600", move=True) for _ in range(2)]
    before = [await person.running(task) for task in moving]
    busy = await person.submit(BURN, str(2 * (os.cpu_count() or 1)))
    await person.running(busy)
    await let_pass(LEASES_S, "every processor is taken")
    for task, run in zip(moving, before, strict=True):
        now = await person.client.get_task(str(task.name))
        assert (now.state, now.run.token) == (TaskState.RUNNING, run.token), now
        told = [event async for event in person.client.list_task_events(str(task.name))]
        assert TaskState.UNKNOWN not in {event.after for event in told}
    regions = [region async for region in person.client.list_regions()]
    assert {region.reachability for region in regions} == {Reachability.REACHABLE}
