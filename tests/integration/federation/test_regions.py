"""A fake region connected to a real replica: runs, reconnects and protocol violations."""

from dataclasses import replace
from typing import Any

import grpc.aio
import pytest

from federation.app import Application
from intertie.api.federation.v1 import region_service_pb2, states_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import IntertieError, Reason
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Residency, Tolerance
from intertie.model.states import FailureClass, OnDisconnect, Outcome, RunState
from intertie.model.token import Epoch, Token
from intertie.transport.rpc_errors import error_from_rpc
from intertie.transport.versions import PROTOCOL_MAX
from serverlib.model.federation_session import Assign, CancelRun, LeaseGrant, RegionHello, RunClosed
from serverlib.telemetry.metrics import ALARMS
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import (
    FederationHarness,
    make_create,
    make_request_id,
    refusal_of,
    wait_for_state,
)
from tests.support.waiting import eventually

STRANGER = "projects/demo/tasks/01-00000000-0000-7000-8000-000000000000"


async def test_task_runs_in_a_region_and_is_closed(tasks: TaskServiceStub, eu: FakeRegion) -> None:
    created = await tasks.CreateTask(make_create())
    run = await eu.run_of(created.name)
    assert run.spec.run.command == ("true",)
    running = await wait_for_state(tasks, created.name, "RUNNING")
    assert running.region == "eu"
    assert running.runs[0].grant_sha256 == run.grant_sha256
    await eu.end(created.name)
    done = await wait_for_state(tasks, created.name, "SUCCEEDED")
    assert done.exit_code == 0
    await eventually(lambda: created.name in eu.closed)


@pytest.mark.short_leases
async def test_lease_has_the_configured_length(eu: FakeRegion) -> None:
    granted = await eventually(lambda: eu.received_of(LeaseGrant))
    leases = [(grant.seq, grant.lease_ms) for grant in granted if isinstance(grant, LeaseGrant)]
    assert leases == [(1, 3_000)]


async def test_tasks_assigned_together_share_a_signature(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    items = [
        pb.BatchCreateTasksItem(spec=make_create(i).spec, request_id=make_create(i).request_id)
        for i in range(50)
    ]
    created = await tasks.BatchCreateTasks(
        pb.BatchCreateTasksRequest(parent="projects/demo", requests=items)
    )
    for result in created.results:
        await eu.run_of(result.task)
    envelopes = {m.envelope for m in eu.received_of(Assign) if isinstance(m, Assign)}
    assert len(envelopes) <= 2
    assert len({run.grant_sha256 for run in eu.runs.values()}) == 50


async def test_running_task_is_cancelled_through_its_region(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    created = await tasks.CreateTask(make_create())
    await wait_for_state(tasks, created.name, "RUNNING")
    response = await tasks.CancelTask(
        pb.CancelTaskRequest(name=created.name, reason="enough", request_id=make_request_id(99))
    )
    assert response.state == states_pb2.TASK_STATE_CANCELLING
    done = await wait_for_state(tasks, created.name, "CANCELLED")
    assert done.cancel_reason == "enough"


async def test_lost_assignment_is_resent_after_a_reconnect(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    eu.ignored = {Assign}
    created = await tasks.CreateTask(make_create())
    await wait_for_state(tasks, created.name, "ASSIGNED")
    await eu.detach()
    eu.ignored = set()
    await eu.attach()
    run = await eu.run_of(created.name)
    assert run.token.epoch == Epoch(1, 1)
    await wait_for_state(tasks, created.name, "RUNNING")


async def test_unreported_end_is_found_by_the_run_inventory(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    created = await tasks.CreateTask(make_create())
    await wait_for_state(tasks, created.name, "RUNNING")
    await eu.detach()
    await eu.end(created.name)
    await eu.attach()
    await wait_for_state(tasks, created.name, "SUCCEEDED")


async def test_run_missing_from_the_inventory_becomes_unknown(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    created = await tasks.CreateTask(make_create())
    await wait_for_state(tasks, created.name, "RUNNING")
    await eu.detach()
    eu.runs.clear()
    await eu.attach()
    await wait_for_state(tasks, created.name, "UNKNOWN")
    events = await tasks.ListTaskEvents(pb.ListTaskEventsRequest(parent=created.name))
    assert "MISSING" in [event.reason for event in events.events]


@pytest.mark.short_leases
async def test_movable_task_is_rescheduled_once_after_the_lease_expires(
    harness: FederationHarness, tasks: TaskServiceStub, replica: Application, eu: FakeRegion
) -> None:
    us = harness.region(replica.address, "us", jurisdiction="US/US-VA/iad1")
    tolerance = Tolerance(on_disconnect=OnDisconnect.MOVE, move_after=100)
    created = await tasks.CreateTask(make_create(tolerance=tolerance))
    await wait_for_state(tasks, created.name, "RUNNING")
    await eu.run_of(created.name)
    await eu.detach()
    await us.attach()
    unknown = await wait_for_state(tasks, created.name, "UNKNOWN")
    assert unknown.wait.next_time.seconds > 0
    await us.run_of(created.name, 2)
    await wait_for_state(tasks, created.name, "RUNNING")
    await eu.attach()
    await eventually(lambda: eu.received_of(CancelRun))
    (stop,) = eu.received_of(CancelRun)
    assert isinstance(stop, CancelRun)
    assert stop.superseded
    await eventually(lambda: created.name in eu.closed)
    task = await tasks.GetTask(pb.GetTaskRequest(name=created.name))
    assert (task.region, len(task.runs)) == ("us", 2)


async def test_region_that_rejects_for_residency_is_excluded(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    eu.refusal = "RESIDENCY_VIOLATION"
    created = await tasks.CreateTask(make_create())

    async def refused() -> bool:
        task = await tasks.GetTask(pb.GetTaskRequest(name=created.name))
        return list(task.excluded) == ["eu"]

    await eventually(refused)
    assert len(eu.received_of(Assign)) == 1


async def test_plan_shows_every_region_with_its_checks(
    harness: FederationHarness, tasks: TaskServiceStub, replica: Application, eu: FakeRegion
) -> None:
    us = harness.region(replica.address, "us", jurisdiction="US/US-VA/iad1")
    await us.attach()
    spec = make_create(residency=Residency(within=("DE",))).spec
    request = pb.PlanTaskRequest(parent="projects/demo", spec=spec)

    async def both() -> Any:
        plan = await tasks.PlanTask(request)
        known = {v.region: v for v in plan.verdicts}
        return plan if len(known) == 2 and known["eu"].feasible else None

    plan = await eventually(both)
    assert plan.chosen == "eu"
    (us_verdict,) = [v for v in plan.verdicts if v.region == "us"]
    failed = [check.name for check in us_verdict.checks if not check.passed]
    assert failed == ["residency"]


async def test_explain_shows_why_a_task_waits(tasks: TaskServiceStub) -> None:
    created = await tasks.CreateTask(make_create())

    async def is_recorded() -> Any:
        plan = await tasks.ExplainTask(pb.ExplainTaskRequest(name=created.name))
        return plan if plan.wait.detail else None

    plan = await eventually(is_recorded)
    assert plan.remedy.startswith("No region is connected")


# --- files ----------------------------------------------------------------------------------------


async def test_logs_are_relayed_unchanged(tasks: TaskServiceStub, eu: FakeRegion) -> None:
    created = await tasks.CreateTask(make_create())
    await wait_for_state(tasks, created.name, "RUNNING")
    eu.logs[created.name, "stdout"] = bytes(range(256)) * 1_000
    request = pb.ReadTaskLogsRequest(name=created.name)
    chunks = [chunk async for chunk in tasks.ReadTaskLogs(request)]
    assert b"".join(chunk.data for chunk in chunks) == eu.logs[created.name, "stdout"]
    assert [chunk.offset for chunk in chunks] == [0, 65_536, 131_072, 196_608]


async def test_tail_of_a_live_log_starts_at_the_right_offset(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    created = await tasks.CreateTask(make_create())
    await wait_for_state(tasks, created.name, "RUNNING")
    eu.logs[created.name, "stdout"] = b"x" * 200_000 + b"the end"
    request = pb.ReadTaskLogsRequest(name=created.name, tail_bytes=7)
    chunks = [chunk async for chunk in tasks.ReadTaskLogs(request)]
    assert [(chunk.offset, chunk.data) for chunk in chunks] == [(200_000, b"the end")]


async def test_tail_of_a_finished_log_starts_at_the_right_offset(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    created = await tasks.CreateTask(make_create())
    await wait_for_state(tasks, created.name, "RUNNING")
    eu.logs[created.name, "stdout"] = b"x" * 100_000 + b"the end"
    await eu.end(created.name)
    await wait_for_state(tasks, created.name, "SUCCEEDED")
    for tail, begin in ((7, 100_000), (1 << 40, 0)):
        request = pb.ReadTaskLogsRequest(name=created.name, tail_bytes=tail)
        chunks = [chunk async for chunk in tasks.ReadTaskLogs(request)]
        assert chunks[0].offset == begin
        assert chunks[-1].data.endswith(b"the end")


async def test_followed_logs_end_with_the_run(tasks: TaskServiceStub, eu: FakeRegion) -> None:
    created = await tasks.CreateTask(make_create())
    await wait_for_state(tasks, created.name, "RUNNING")
    eu.logs[created.name, "stdout"] = b"one\n"
    stream = aiter(tasks.ReadTaskLogs(pb.ReadTaskLogsRequest(name=created.name, follow=True)))
    assert (await anext(stream)).data == b"one\n"
    eu.logs[created.name, "stdout"] = b"one\ntwo\n"
    await eu.end(created.name)
    assert b"".join([chunk.data async for chunk in stream]) == b"two\n"


async def test_following_a_pending_task_waits_for_its_first_run(
    harness: FederationHarness, replica: Application, tasks: TaskServiceStub
) -> None:
    created = await tasks.CreateTask(make_create())
    stream = aiter(tasks.ReadTaskLogs(pb.ReadTaskLogsRequest(name=created.name, follow=True)))
    eu = harness.region(replica.address, logs={(created.name, "stdout"): b"hello"})
    await eu.attach()
    assert (await anext(stream)).data == b"hello"


async def test_outputs_are_listed_and_read_from_an_offset(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    created = await tasks.CreateTask(make_create())
    await wait_for_state(tasks, created.name, "RUNNING")
    await eu.end(created.name, outputs={"b.txt": b"bb", "a.txt": b"0123456789"})
    await wait_for_state(tasks, created.name, "SUCCEEDED")
    listed = await tasks.ListTaskOutputs(
        pb.ListTaskOutputsRequest(parent=created.name, page_size=1)
    )
    assert [output.path for output in listed.outputs] == ["a.txt"]
    rest = await tasks.ListTaskOutputs(
        pb.ListTaskOutputsRequest(
            parent=created.name, page_size=1, page_token=listed.next_page_token
        )
    )
    assert [output.path for output in rest.outputs] == ["b.txt"]
    request = pb.ReadTaskOutputRequest(name=created.name, path="a.txt", offset=4)
    assert b"".join([c.data async for c in tasks.ReadTaskOutput(request)]) == b"456789"


async def test_logs_of_a_task_without_runs_are_not_found(tasks: TaskServiceStub) -> None:
    created = await tasks.CreateTask(make_create())
    refused = await refusal_of(tasks.ReadTaskLogs(pb.ReadTaskLogsRequest(name=created.name)))
    assert refused.reason is Reason.NOT_FOUND
    empty = await tasks.ListTaskOutputs(pb.ListTaskOutputsRequest(parent=created.name))
    assert not empty.outputs


async def test_read_from_an_unreachable_region_fails(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    created = await tasks.CreateTask(make_create())
    await wait_for_state(tasks, created.name, "RUNNING")
    await eu.detach()
    refused = await refusal_of(tasks.ReadTaskLogs(pb.ReadTaskLogsRequest(name=created.name)))
    assert refused.reason is Reason.REGION_UNREACHABLE


# --- rejected sessions ------------------------------------------------------------------------


async def attach_refused(region: FakeRegion) -> IntertieError:
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await region.attach()
    return error_from_rpc(refused.value)


async def test_region_must_match_its_certificate(
    harness: FederationHarness, replica: Application
) -> None:
    liar = harness.region(replica.address, "us")
    liar.region = "eu"
    assert (await attach_refused(liar)).reason is Reason.PERMISSION_DENIED


async def test_region_with_a_changed_jurisdiction_is_rejected(
    harness: FederationHarness, replica: Application, eu: FakeRegion
) -> None:
    await eu.detach()
    moved = harness.region(
        replica.address, jurisdiction="US/US-VA/iad1", incarnation=eu.incarnation
    )
    refused = await attach_refused(moved)
    assert refused.reason is Reason.PERMISSION_DENIED
    assert refused.metadata["jurisdiction"] == "US/US-VA/iad1"
    assert refused.metadata["joined_in"] in refused.remedy
    await eu.attach()


async def test_project_named_like_a_region_cannot_submit(
    harness: FederationHarness, replica: Application, eu: FakeRegion
) -> None:
    namesake = harness.tasks(replica.address, "project/eu/ann")
    refused = await refusal_of(namesake.CreateTask(make_create(parent="projects/eu")))
    assert refused.reason is Reason.PERMISSION_DENIED


async def test_unsupported_protocol_version_is_rejected(
    harness: FederationHarness, replica: Application
) -> None:
    old = harness.region(replica.address, protocol=(7, 9))
    assert (await attach_refused(old)).reason is Reason.VERSION_UNSUPPORTED


async def test_second_process_of_a_region_is_rejected_while_the_first_is_connected(
    harness: FederationHarness, replica: Application, eu: FakeRegion
) -> None:
    twin = harness.region(replica.address, incarnation="life-2")
    assert (await attach_refused(twin)).reason is Reason.SESSION_TAKEN
    await eu.detach()

    async def admitted() -> bool:
        try:
            await twin.attach()
        except grpc.aio.AioRpcError:  # The federation has not noticed the disconnect yet.
            return False
        return True

    await eventually(admitted)


async def test_duplicate_of_a_live_region_raises_an_alarm(
    harness: FederationHarness, replica: Application, eu: FakeRegion
) -> None:
    await attach_refused(harness.region(replica.address, incarnation="life-2"))
    await eu.summarise()
    await eventually(replica.metrics.counter(ALARMS, "region_session_taken")._value.get)


async def test_new_session_of_the_same_process_replaces_the_old_one(
    harness: FederationHarness, replica: Application, eu: FakeRegion
) -> None:
    again = harness.region(replica.address)
    await again.attach()
    failure = await eu.ended()
    assert failure is not None
    assert error_from_rpc(failure).reason is Reason.SESSION_TAKEN


@pytest.mark.parametrize(
    "message",
    [
        RunUpdate(task=STRANGER, token=Token(Epoch(1, 1), 1), revision=1, state=RunState.ENDED),
        RunUpdate(task="nonsense", token=Token(Epoch(1, 1), 1), revision=1, state=RunState.RUNNING),
        RunUpdate(task=STRANGER, token=Token(Epoch(0, 0), 0), revision=1, state=RunState.RUNNING),
        RegionHello(
            region="eu",
            incarnation="life-1",
            jurisdiction="DE",
            software="x",
            protocol_min=PROTOCOL_MAX,
            protocol_max=PROTOCOL_MAX,
        ),
    ],
    ids=["an-end-without-outcome", "no-name", "no-token", "a-second-hello"],
)
async def test_protocol_violation_closes_the_session(eu: FakeRegion, message: Any) -> None:
    await eu.send(message)
    failure = await eu.ended()
    assert failure is not None
    assert error_from_rpc(failure).reason is Reason.INVALID_FIELD


async def test_ban_closes_the_session_of_a_region(replica: Application, eu: FakeRegion) -> None:
    replica.bans.ban(ids=["spiffe://eu.intertie.example/scheduler"])
    failure = await eu.ended()
    assert failure is not None
    assert error_from_rpc(failure).reason is Reason.BANNED


async def test_update_for_a_run_of_another_region_is_ignored(
    harness: FederationHarness, tasks: TaskServiceStub, replica: Application, eu: FakeRegion
) -> None:
    created = await tasks.CreateTask(make_create())
    run = await eu.run_of(created.name)
    us = harness.region(replica.address, "us", jurisdiction="US/US-VA/iad1")
    await us.attach()
    us.runs[created.name] = replace(run, state=RunState.RUNNING)
    await us.end(created.name, Outcome.FAILED, failure=FailureClass.USER)
    await eventually(lambda: us.received_of(RunClosed))
    task = await tasks.GetTask(pb.GetTaskRequest(name=created.name))
    assert (task.region, len(task.runs)) == ("eu", 1)


async def test_regions_are_listed_with_their_reachability(
    harness: FederationHarness, replica: Application, eu: FakeRegion
) -> None:
    stub = RegionServiceStub(harness.channel(replica.address, "admin/ann"))

    async def seen() -> Any:
        region = await stub.GetRegion(region_service_pb2.GetRegionRequest(name="regions/eu"))
        return region if region.summary.classes else None

    region = await eventually(seen)
    assert region.reachability == states_pb2.REACHABILITY_REACHABLE
    assert region.state == states_pb2.REGION_STATE_ACTIVE
    await eu.detach()

    async def lost() -> bool:
        listed = await stub.ListRegions(region_service_pb2.ListRegionsRequest())
        return bool(listed.regions[0].reachability == states_pb2.REACHABILITY_UNREACHABLE)

    await eventually(lost)


async def test_request_with_nul_is_rejected(tasks: TaskServiceStub) -> None:
    created = await tasks.CreateTask(make_create())
    cancel = pb.CancelTaskRequest(name=created.name, reason="a\0b", request_id=make_request_id(9))
    refusal = await refusal_of(tasks.CancelTask(cancel))
    assert refusal.reason is Reason.INVALID_FIELD
    assert refusal.message == "reason: must not contain NUL characters"
