"""A real federation, with regions and clients of an invented next version."""

import pytest

from federation.app import Application
from intertie.api.federation.v1 import session_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import Reason
from intertie.wire.canonical import encode_spec
from serverlib.model.federation_session import LeaseGrant, LeaseRenew, RunClosed
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import (
    PARENT,
    FederationHarness,
    make_create,
    make_request_id,
    make_spec,
    refusal_of,
    wait_for_state,
)
from tests.support.next_version import (
    NEXT_VALUE,
    NextPeer,
    add_field,
    add_information,
    from_next,
    new_kind,
)
from tests.support.waiting import eventually


async def test_a_newer_region_runs_tasks_and_an_unknown_outcome_stops_only_its_update(
    harness: FederationHarness,
    replica: Application,
    tasks: TaskServiceStub,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    peer = NextPeer(monkeypatch, "tests.support.fakes.region_client.region_message_to_pb")
    region = harness.region(replica.address)
    await region.attach()
    await region.send(new_kind(session_pb2.RegionMessage))
    task = (await tasks.CreateTask(make_create())).name
    await region.run_of(task)
    await wait_for_state(tasks, task, "RUNNING")

    peer.change("RunUpdate", lambda update: setattr(update, "outcome", NEXT_VALUE))
    await region.end(task)
    await region.send(LeaseRenew(seq=77))
    await eventually(lambda: 77 in [m.seq for m in region.received_of(LeaseGrant)], what="a lease")
    await wait_for_state(tasks, task, "RUNNING")
    assert not region.received_of(RunClosed)

    peer.edits.clear()
    await region.report(task)
    await wait_for_state(tasks, task, "SUCCEEDED")


async def test_a_newer_client_can_read_and_cancel_but_no_constraint_is_dropped(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    request = from_next(make_create(), lambda message: add_field(message.spec.residency))
    plan = pb.PlanTaskRequest(parent=PARENT, spec=request.spec)
    for call in (tasks.CreateTask(request), tasks.PlanTask(plan)):
        refused = await refusal_of(call)
        assert (refused.reason, refused.fields[0].field) == (Reason.UNKNOWN_FIELD, "spec.residency")
    refused = await refusal_of(tasks.CreateTask(from_next(make_create(), add_field)))
    assert "request: has the unknown field number 1999" in refused.message

    batch = pb.BatchCreateTasksRequest(parent=PARENT)
    batch.requests.add(spec=request.spec, request_id=make_request_id(2))
    batch.requests.add(spec=make_create().spec, request_id=make_request_id(3))
    bad, good = (await tasks.BatchCreateTasks(batch)).results
    assert (bool(bad.status.code), bool(good.status.code)) == (True, False)

    listing = from_next(pb.ListTasksRequest(parent=PARENT), add_information)
    (task,) = (await tasks.ListTasks(listing)).tasks
    cancel = pb.CancelTaskRequest(name=task.name, request_id=make_request_id(4))
    await tasks.CancelTask(from_next(cancel, add_information))
    await wait_for_state(tasks, task.name, "CANCELLED")

    # Annotations are stored, but decide nothing: not even whether a request is a repetition.
    first = await tasks.CreateTask(make_create(5, annotations={"commit": "a"}))
    again = await tasks.CreateTask(make_create(5, annotations={"commit": "b"}))
    assert (again.name, dict(again.spec.annotations)) == (first.name, {"commit": "a"})
    assert not (await eu.run_of(first.name)).spec.annotations
    names = set()
    for annotations in ({"commit": "a"}, {"commit": "b"}, {}):
        data = encode_spec(make_spec(annotations=annotations))
        canonical = pb.CreateTaskRequest(
            parent=PARENT, canonical_spec=data, request_id=make_request_id(6)
        )
        names.add((await tasks.CreateTask(canonical)).name)
    assert len(names) == 1
