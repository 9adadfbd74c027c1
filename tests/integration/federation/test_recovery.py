"""Held tasks, force-fencing, the circuit breaker and restores, on a real replica."""

import asyncio
import getpass
from pathlib import Path

import pytest

from federation.adapters.restore.new_generation import start_generation
from federation.app import Application
from intertie.api.federation.v1 import region_service_pb2 as region_pb
from intertie.api.federation.v1 import states_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.spec import Tolerance
from intertie.model.states import FailureClass, Outcome
from intertie.rules.audit.entry import AuditEntry, merge_outcomes
from servercli.generation import restore
from serverlib.model.federation_session import LeaseGrant
from serverlib.rpc.log import AuditLog
from serverlib.store.memory import MemoryStore
from serverlib.store.open import open_store
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import (
    FederationHarness,
    make_create,
    make_request_id,
    refusal_of,
    wait_for_state,
)
from tests.support.slow_erasure import SlowErasure, open_stores
from tests.support.waiting import eventually

ADMIN = "admin/root"


async def test_held_task_shows_its_reason_and_can_be_retried(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    created = await tasks.CreateTask(make_create(tolerance=Tolerance(max_attempts=1)))
    await eu.run_of(created.name)
    retry = pb.RetryTaskRequest(
        name=created.name, reason="more disk", request_id=make_request_id(7)
    )
    assert (await refusal_of(tasks.RetryTask(retry))).reason is Reason.WRONG_STATE
    await eu.end(created.name, Outcome.FAILED, failure=FailureClass.IO)
    held = await wait_for_state(tasks, created.name, "HELD")
    assert held.held.reason == "its only attempt is used up"
    assert "resources.disk" in held.held.remedy
    assert [failure.region for failure in held.held.failures] == ["eu"]
    again = await tasks.RetryTask(retry)
    assert again.attempts == 0
    assert (await tasks.RetryTask(retry)).name == created.name, "the same request once"
    run = await eu.run_of(created.name, 2)
    assert run.token.epoch.n == 2
    await eu.end(created.name)
    await wait_for_state(tasks, created.name, "SUCCEEDED")
    assert (await refusal_of(tasks.RetryTask(replace_id(retry, make_request_id(8))))).reason is (
        Reason.WRONG_STATE
    )


def replace_id(request: pb.RetryTaskRequest, id_: str) -> pb.RetryTaskRequest:
    """Return a copy of the request with a new request ID."""
    return pb.RetryTaskRequest(name=request.name, reason=request.reason, request_id=id_)


@pytest.mark.short_leases
async def test_force_fence_requires_an_unreachable_region(
    harness: FederationHarness, replica: Application, tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    created = await tasks.CreateTask(make_create())
    await eu.run_of(created.name)
    await wait_for_state(tasks, created.name, "RUNNING")
    attestation = pb.FenceRunRequest(
        name=created.name, attestation="the site burned down", request_id=make_request_id(9)
    )
    assert (await refusal_of(tasks.FenceRun(attestation))).reason is Reason.WRONG_STATE
    stranger = harness.tasks(replica.address, "project/other/eve")
    refusal = await refusal_of(stranger.FenceRun(attestation))
    assert refusal.reason in (Reason.PERMISSION_DENIED, Reason.NOT_FOUND)
    admin = harness.tasks(replica.address, ADMIN)
    assert (await refusal_of(admin.FenceRun(attestation))).reason is Reason.WRONG_STATE
    await eu.detach()
    await wait_for_state(tasks, created.name, "UNKNOWN")
    short = pb.FenceRunRequest(
        name=created.name, attestation="dead", request_id=make_request_id(10)
    )
    assert (await refusal_of(admin.FenceRun(short))).reason is Reason.INVALID_FIELD
    fenced = await admin.FenceRun(attestation)
    assert fenced.state == states_pb2.TASK_STATE_PENDING
    assert fenced.runs[0].attestation.reason == "the site burned down"
    assert "root" in fenced.runs[0].attestation.by


async def test_closed_circuit_breaker_cannot_be_acknowledged(
    harness: FederationHarness, replica: Application
) -> None:
    regions = RegionServiceStub(harness.channel(replica.address, ADMIN))
    status = await regions.GetCircuitBreaker(region_pb.GetCircuitBreakerRequest())
    assert not status.is_open
    attestation = region_pb.AcknowledgeCircuitBreakerRequest(
        reason="I looked", request_id=make_request_id(1)
    )
    assert (
        await refusal_of(regions.AcknowledgeCircuitBreaker(attestation))
    ).reason is Reason.WRONG_STATE


async def test_forged_high_water_mark_does_not_stop_the_federation(
    harness: FederationHarness, replica: Application, eu: FakeRegion, tasks: TaskServiceStub
) -> None:
    granted = await eventually(lambda: eu.received_of(LeaseGrant))
    (mark,) = {grant.high_water for grant in granted[:1] if isinstance(grant, LeaseGrant)}
    assert mark is not None
    assert (mark.generation, bool(mark.proof)) == (1, True)
    eu.high_water = changed(mark, mark_ms=mark.mark_ms + 10**6)
    await eu.detach()
    await eu.attach()
    created = await tasks.CreateTask(make_create(2))
    await eu.run_of(created.name)


async def test_each_restore_starts_a_new_generation() -> None:
    store, clock = MemoryStore(), SystemClock()
    first = await start_generation(store, clock, "olga", "the disk died")
    second = await start_generation(store, clock, "olga", "again")
    assert (first.number, second.number, second.by) == (2, 3, "olga")


def test_restore_is_audited_with_actor_and_reason(tmp_path: Path) -> None:
    config = tmp_path / "federation.toml"
    config.write_text(f'state_dir = "{tmp_path}"\nlisten = "127.0.0.1:0"\n')
    restore(config, "the disk died")

    async def read() -> list[AuditEntry]:
        store = open_store(f"sqlite:///{tmp_path / 'store.sqlite'}")
        found = merge_outcomes([entry async for entry in AuditLog(store).read()])
        await store.close()
        return found

    (act,) = asyncio.run(read())
    assert (act.actor, act.action) == (getpass.getuser(), "federation restore")
    assert (act.subject, act.reason, act.outcome) == ("generations/2", "the disk died", "OK")


@pytest.mark.short_leases
async def test_planned_stop_extends_leases(replica: Application, eu: FakeRegion) -> None:
    await eventually(lambda: eu.received_of(LeaseGrant))
    await replica.stop()

    def longer() -> bool:
        return any(
            isinstance(grant, LeaseGrant) and grant.lease_ms == 6_000
            for grant in eu.received_of(LeaseGrant)
        )

    await eventually(longer, what="a lease of twice its length")


async def test_a_stopped_replica_has_closed_its_store(
    harness: FederationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    erasure = SlowErasure(monkeypatch)
    replica = await harness.start()
    await erasure.started()
    assert open_stores(harness.state)
    await replica.stop()
    assert not open_stores(harness.state)
