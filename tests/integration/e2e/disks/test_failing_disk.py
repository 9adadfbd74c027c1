"""A disk below a store that refuses (EIO) or hangs: what runs goes on, nothing acked is lost."""

import asyncio
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from intertie.model.states import TaskState
from intertie.sdk.connection import Patience
from tests.support.cluster import RealCluster
from tests.support.disks.failing import FailingDisk
from tests.support.native import NoCompilerError
from tests.support.waiting import let_pass

HANG_S = int(os.environ.get("INTERTIE_TEST_HANG_S", "12"))
"""How long one sync takes: longer than any lease here."""
pytestmark = [pytest.mark.alone, pytest.mark.timeout(180 + 4 * HANG_S)]
TASKS = 20


@pytest.fixture(scope="module")
def disk(tmp_path_factory: pytest.TempPathFactory) -> FailingDisk:
    return FailingDisk(tmp_path_factory.mktemp("faults"))


@pytest.fixture(scope="module")
def place(new_cluster: Callable[[], Any], disk: FailingDisk) -> Any:
    """A federation of its own, whose disks can fail."""
    cluster = new_cluster()
    try:
        cluster.processes.environment = disk.environment
    except NoCompilerError:
        pytest.skip("no C compiler on this machine")
    cluster.up(1)
    return cluster


@pytest.mark.parametrize("fault", ["refuses", "hangs"])
@pytest.mark.parametrize("service", ["federation", "region"])
async def test_a_disk_that_fails_loses_no_task_and_stops_none(
    place: Any, person_of: Callable[[RealCluster], Any], disk: FailingDisk, service: str, fault: str
) -> None:
    store: Path = place.layout.process(service) / "store.sqlite"
    async with person_of(place) as person:
        task = await person.submit("sleep 1000")
        run = await person.running(task)
        person.client.connection.patience = Patience(call_s=20.0 + HANG_S, retry_s=60.0 + HANG_S)
        if fault == "refuses":
            disk.refuse(store)
        else:
            disk.slow_down(store, HANG_S)
        try:
            submitting = [asyncio.create_task(person.submit("true")) for _ in range(TASKS)]
            await let_pass(3, "the disk fails")
            assert person.processes(task)
        finally:
            disk.heal()
        made = await asyncio.gather(*submitting)
        ended = await person.all_ended(made, within_s=60 + HANG_S)
        assert {each.state for each in ended} == {TaskState.SUCCEEDED}
        listed = [str(each.name) async for each in person.client.list_tasks()]
        assert len(listed) == len(set(listed))
        assert set(person.names) <= set(listed)
        assert (await person.running(task)).token == run.token
        assert person.processes(task)
