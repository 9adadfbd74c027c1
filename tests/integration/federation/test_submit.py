"""Submitting and cancelling tasks on a real replica: durability, idempotency and validation."""

from collections.abc import Callable
from typing import Any

import pytest

from federation.app import Application
from intertie.api.federation.v1 import states_pb2, task_spec_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import Reason
from intertie.model.spec import RunSpec
from intertie.transport.status import error_of
from intertie.wire.canonical import encode_spec
from intertie.wire.tasks import spec_from_pb, spec_to_pb
from tests.support.federation_harness import (
    FederationHarness,
    make_create,
    make_request_id,
    make_spec,
    reason_of,
    refusal_of,
)

PARENT = "projects/demo"


async def test_created_task_is_read_back_unchanged(tasks: TaskServiceStub) -> None:
    created = await tasks.CreateTask(make_create(name="nightly", labels={"team": "vision"}))
    assert created.name.startswith(f"{PARENT}/tasks/")
    read = await tasks.GetTask(pb.GetTaskRequest(name=created.name))
    assert read.name == created.name
    assert dict(read.spec.labels) == {"team": "vision"}
    assert read.state == created.state


async def test_task_survives_a_replica_restart(harness: FederationHarness) -> None:
    first = await harness.start()
    created = await harness.tasks(first.address).CreateTask(make_create())
    await first.stop()
    second = await harness.start()
    read = await harness.tasks(second.address).GetTask(pb.GetTaskRequest(name=created.name))
    assert read.name == created.name
    assert read.etag == created.etag


async def test_repeated_request_creates_one_task(tasks: TaskServiceStub) -> None:
    first = await tasks.CreateTask(make_create(7))
    second = await tasks.CreateTask(make_create(7))
    assert first.name == second.name
    listed = await tasks.ListTasks(pb.ListTasksRequest(parent=PARENT))
    assert [task.name for task in listed.tasks] == [first.name]


async def test_request_id_reused_with_another_payload_is_rejected(tasks: TaskServiceStub) -> None:
    created = await tasks.CreateTask(make_create(7))
    refused = await refusal_of(tasks.CreateTask(make_create(7, name="other")))
    assert refused.reason is Reason.REQUEST_ID_REUSED
    assert refused.metadata["result"] == created.name


async def test_request_may_be_repeated_after_a_git_commit(tasks: TaskServiceStub) -> None:
    def create(**env: str) -> pb.CreateTaskRequest:
        spec = encode_spec(make_spec(run=RunSpec(command=("true",), env=env)))
        return pb.CreateTaskRequest(
            parent=PARENT, canonical_spec=spec, request_id=make_request_id(7)
        )

    first = await tasks.CreateTask(create())
    for commit in ("a" * 40, "b" * 40 + "-dirty"):
        assert (await tasks.CreateTask(create(TASK_GIT_COMMIT=commit))).name == first.name
    changed_request = create(TASK_GIT_COMMIT="a" * 40, SEED="2")
    assert await reason_of(tasks.CreateTask(changed_request)) is Reason.REQUEST_ID_REUSED


async def test_two_projects_may_use_the_same_request_id(
    harness: FederationHarness, replica: Application
) -> None:
    first = await harness.tasks(replica.address).CreateTask(make_create(7))
    other = harness.tasks(replica.address, "project/other/eve")
    second = await other.CreateTask(make_create(7, parent="projects/other"))
    assert first.name != second.name


async def test_batch_items_succeed_or_fail_independently(tasks: TaskServiceStub) -> None:
    bad = spec_to_pb(make_spec(run=RunSpec()))
    items = [
        pb.BatchCreateTasksItem(spec=make_create(1).spec, request_id=make_create(1).request_id),
        pb.BatchCreateTasksItem(spec=bad, request_id=make_create(2).request_id),
        pb.BatchCreateTasksItem(spec=make_create(3).spec, request_id="no uuid"),
        pb.BatchCreateTasksItem(spec=make_create(1).spec, request_id=make_create(1).request_id),
    ]
    request = pb.BatchCreateTasksRequest(parent=PARENT, requests=items)
    results = (await tasks.BatchCreateTasks(request)).results
    assert results[0].task == results[3].task != ""
    assert [error_of(result.status).fields[0].field for result in results[1:3]] == [
        "run",
        "request_id",
    ]
    again = (await tasks.BatchCreateTasks(request)).results
    assert again[0].task == results[0].task


async def test_spec_can_be_sent_as_canonical_bytes(tasks: TaskServiceStub) -> None:
    plain = make_create(1, labels={"team": "vision"})
    data = encode_spec(spec_from_pb(plain.spec))
    items = [
        pb.BatchCreateTasksItem(canonical_spec=data, request_id=make_create(2).request_id),
        pb.BatchCreateTasksItem(canonical_spec=data, spec=plain.spec, request_id=plain.request_id),
        pb.BatchCreateTasksItem(
            canonical_spec=data.replace(b'"run"', b'"newer":1,"run"'), request_id=plain.request_id
        ),
    ]
    batch = pb.BatchCreateTasksRequest(parent=PARENT, requests=items)
    created, both, newer = (await tasks.BatchCreateTasks(batch)).results
    one = await tasks.GetTask(pb.GetTaskRequest(name=created.task))
    assert one.spec == (await tasks.CreateTask(plain)).spec
    assert [error_of(refused.status).fields[0].field for refused in (both, newer)] == [
        "canonical_spec",
        "spec.newer",
    ]


async def test_batch_must_have_1_to_1000_items(tasks: TaskServiceStub) -> None:
    empty = pb.BatchCreateTasksRequest(parent=PARENT)
    assert await reason_of(tasks.BatchCreateTasks(empty)) is Reason.INVALID_FIELD
    item = pb.BatchCreateTasksItem(spec=make_create(1).spec, request_id=make_create(1).request_id)
    many = pb.BatchCreateTasksRequest(parent=PARENT, requests=[item] * 1_001)
    assert await reason_of(tasks.BatchCreateTasks(many)) is Reason.TOO_LARGE


async def test_full_batch_is_durable_and_fully_listed(
    harness: FederationHarness, replica: Application
) -> None:
    tasks = harness.tasks(replica.address)
    items = [
        pb.BatchCreateTasksItem(spec=make_create(n).spec, request_id=make_create(n).request_id)
        for n in range(1_000)
    ]
    request = pb.BatchCreateTasksRequest(parent=PARENT, requests=items)
    created = [result.task for result in (await tasks.BatchCreateTasks(request)).results]
    assert len(set(created)) == 1_000
    await replica.stop()
    second = await harness.start()
    listed: list[str] = []
    token = ""
    while True:
        page = await harness.tasks(second.address).ListTasks(
            pb.ListTasksRequest(parent=PARENT, page_size=300, page_token=token)
        )
        listed += [task.name for task in page.tasks]
        token = page.next_page_token
        if not token:
            break
    assert sorted(listed) == sorted(created)
    orders = [name.rpartition("/")[2][3:] for name in listed]
    assert orders == sorted(orders, reverse=True)


async def test_array_creates_its_tasks_with_a_shared_spec(tasks: TaskServiceStub) -> None:
    first = await tasks.CreateTask(make_create(array=4, name="sweep"))
    listed = await tasks.ListTasks(
        pb.ListTasksRequest(parent=PARENT, filter=f'group = "{first.name.rpartition("/")[2]}"')
    )
    assert sorted(task.index for task in listed.tasks) == [0, 1, 2, 3]
    assert {task.spec.name for task in listed.tasks} == {"sweep"}


async def test_validate_only_checks_everything_and_creates_nothing(tasks: TaskServiceStub) -> None:
    request = make_create(1)
    request.validate_only = True
    checked = await tasks.CreateTask(request)
    assert checked.name == ""
    assert checked.spec.run.command == ["true"]
    assert not (await tasks.ListTasks(pb.ListTasksRequest(parent=PARENT))).tasks
    request.fail_if_unmatched = True
    assert (await refusal_of(tasks.CreateTask(request))).reason is Reason.NO_MATCHING_REGION


@pytest.mark.parametrize(
    ("corrupt", "reason", "field"),
    [
        (lambda r: r.spec.run.ClearField("command"), Reason.INVALID_FIELD, "run"),
        (lambda r: setattr(r.spec, "array", -1), Reason.INVALID_FIELD, "array"),
        (lambda r: setattr(r.spec, "project", "other"), Reason.INVALID_FIELD, "project"),
        (lambda r: setattr(r, "request_id", ""), Reason.INVALID_FIELD, "request_id"),
        (lambda r: r.spec.run.env.update(A="x" * 300_000), Reason.TOO_LARGE, "run.env.A"),
        (lambda r: r.spec.run.command.append("y" * 200_000), Reason.TOO_LARGE, "run.command"),
        (lambda r: setattr(r.spec.run, "image", "Busy Box"), Reason.INVALID_FIELD, "run.image"),
        (lambda r: r.spec.run.env.update(TOKEN="abc"), Reason.INVALID_FIELD, "run.env.TOKEN"),
    ],
    ids=["nothing-to-run", "array", "project", "no-id", "env", "argv", "image", "credential"],
)
async def test_invalid_request_names_the_field(
    tasks: TaskServiceStub,
    corrupt: Callable[[pb.CreateTaskRequest], None],
    reason: Reason,
    field: str,
) -> None:
    request = make_create(1)
    corrupt(request)
    refused = await refusal_of(tasks.CreateTask(request))
    assert refused.reason is reason
    assert field in [violation.field for violation in refused.fields]


async def test_oversized_environment_is_rejected(tasks: TaskServiceStub) -> None:
    request = make_create(1)
    request.spec.run.env.update({f"A{n}": "x" * 100_000 for n in range(100)})
    assert await reason_of(tasks.CreateTask(request)) is Reason.TOO_LARGE
    assert (await tasks.CreateTask(make_create(2))).name


async def test_unknown_enum_value_is_rejected(tasks: TaskServiceStub) -> None:
    request = make_create(1)
    raw = request.spec.SerializeToString() + bytes([0x28, 0x63])  # kind = 99
    request.spec.CopyFrom(task_spec_pb2.TaskSpec.FromString(raw))
    refused = await refusal_of(tasks.CreateTask(request))
    assert (refused.reason, refused.fields[0].field) == (Reason.UNKNOWN_FIELD, "spec.kind")


# --- cancel ---------------------------------------------------------------------------------------


def cancel(name: str, request_id: str, **more: Any) -> pb.CancelTaskRequest:
    return pb.CancelTaskRequest(name=name, reason="enough", request_id=request_id, **more)


async def test_cancelling_a_pending_task_is_idempotent(tasks: TaskServiceStub) -> None:
    created = await tasks.CreateTask(make_create())
    request = cancel(created.name, make_request_id(50))
    done = await tasks.CancelTask(request)
    assert done.state == states_pb2.TASK_STATE_CANCELLED
    assert (await tasks.CancelTask(request)).etag == done.etag
    assert (await tasks.CancelTask(cancel(created.name, make_request_id(51)))).etag == done.etag
    events = await tasks.ListTaskEvents(pb.ListTaskEventsRequest(parent=created.name))
    assert [event.reason for event in events.events] == ["SUBMITTED", "CANCEL"]


async def test_cancel_with_a_stale_etag_is_rejected(tasks: TaskServiceStub) -> None:
    created = await tasks.CreateTask(make_create())
    assert (
        await reason_of(tasks.CancelTask(cancel(created.name, make_request_id(50), etag="77")))
        is Reason.ETAG_MISMATCH
    )


async def test_cancelling_an_unknown_task_is_not_found(tasks: TaskServiceStub) -> None:
    name = f"{PARENT}/tasks/01-00000000-0000-7000-8000-000000000000"
    assert await reason_of(tasks.CancelTask(cancel(name, make_request_id(50)))) is Reason.NOT_FOUND
