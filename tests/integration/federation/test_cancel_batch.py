"""BatchCancelTasks: each item has its own checks and its own result."""

from collections.abc import Sequence

import pytest

from federation.app import Application
from federation.server.task.submit import MAX_BATCH
from intertie.api.federation.v1 import states_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import Reason
from intertie.model.spec import Placement
from intertie.transport.status import error_of
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import (
    FederationHarness,
    make_create,
    make_request_id,
    reason_of,
    wait_for_state,
)

PARENT = "projects/demo"
NOWHERE = Placement(never=("eu",))


def batch(names: Sequence[str]) -> pb.BatchCancelTasksRequest:
    request = pb.BatchCancelTasksRequest(parent=PARENT)
    for n, name in enumerate(names):
        request.requests.add(name=name, reason="done", request_id=make_request_id(1_000 + n))
    return request


def outcome(result: pb.BatchCancelTasksResult) -> str:
    if result.HasField("status"):
        return error_of(result.status).reason
    return states_pb2.TaskState.Name(result.task.state).removeprefix("TASK_STATE_")


async def test_each_item_has_its_own_result(
    harness: FederationHarness,
    replica: Application,
    tasks: TaskServiceStub,
    eu: FakeRegion,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("federation.server.task.cancel.STEP_TASKS", 3)
    bob = harness.tasks(replica.address, "project/demo/bob")
    stranger = harness.tasks(replica.address, "project/other/ann")
    waiting = (await tasks.CreateTask(make_create(1, placement=NOWHERE))).name
    array = (await tasks.CreateTask(make_create(2, placement=NOWHERE, array=3))).name
    ended = (await tasks.CreateTask(make_create(3))).name
    of_bob = (await bob.CreateTask(make_create(4, placement=NOWHERE))).name
    foreign = await stranger.CreateTask(make_create(5, parent="projects/other", placement=NOWHERE))
    await eu.run_of(ended)
    await eu.end(ended)
    await wait_for_state(tasks, ended, "SUCCEEDED")
    expected = [
        (of_bob, "PERMISSION_DENIED"),
        (array, "CANCELLED"),
        (foreign.name, "INVALID_FIELD"),
        (foreign.name.replace("other", "demo"), "NOT_FOUND"),
        (ended, "WRONG_STATE"),
        (waiting, "CANCELLED"),
        (waiting, "CANCELLED"),
    ]
    request = batch([name for name, _ in expected])

    for _ in range(2):  # The client repeats it after a lost response.
        results = (await tasks.BatchCancelTasks(request)).results
        assert list(map(outcome, results)) == [result for _, result in expected]

    assert results[-1].task.cancel_reason == "done"
    await wait_for_state(bob, of_bob, "PENDING")
    await wait_for_state(stranger, foreign.name, "PENDING")


async def test_a_batch_has_1_to_1000_items(tasks: TaskServiceStub) -> None:
    assert await reason_of(tasks.BatchCancelTasks(batch([]))) is Reason.INVALID_FIELD
    assert len((await tasks.BatchCancelTasks(batch([""] * MAX_BATCH))).results) == MAX_BATCH
    too_many = batch([""] * (MAX_BATCH + 1))
    assert await reason_of(tasks.BatchCancelTasks(too_many)) is Reason.TOO_LARGE
