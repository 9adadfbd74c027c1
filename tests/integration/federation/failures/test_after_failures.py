"""Held tasks, vouched deaths, the guard and a restored store, over a real link and server."""

import asyncio
import getpass
from pathlib import Path
from typing import Any

from federation.adapters.restore.__main__ import main as restore
from federation.adapters.restore.__main__ import start_generation
from federation.app import Application
from intertie.api.federation.v1 import region_service_pb2 as region_pb
from intertie.api.federation.v1 import states_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.audit.entry import AuditEntry, settled
from intertie.audit.log import AuditLog
from intertie.clock import SystemClock
from intertie.errors import Reason
from intertie.model.federation_session import LeaseGrant
from intertie.model.spec import Tolerance
from intertie.model.states import FailureClass, Outcome
from intertie.store.memory import MemoryStore
from intertie.store.open import open_store
from intertie.values import changed
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import Place, make_create, make_request_id, refusal_of
from tests.support.waiting import eventually

ADMIN = "admin/root"


async def _reaches(tasks: TaskServiceStub, name: str, state: str) -> Any:
    number = states_pb2.TaskState.Value(f"TASK_STATE_{state}")

    async def there() -> Any:
        task = await tasks.GetTask(pb.GetTaskRequest(name=name))
        return task if task.state == number else None

    return await eventually(there, what=f"{name} in {state}")


async def test_a_held_task_tells_why_and_runs_again_when_a_person_says_so(
    tasks: TaskServiceStub,
    eu: FakeRegion,
) -> None:
    made = await tasks.CreateTask(make_create(tolerance=Tolerance(max_attempts=1)))
    await eu.run_of(made.name)
    retry = pb.RetryTaskRequest(name=made.name, reason="more disk", request_id=make_request_id(7))
    assert (await refusal_of(tasks.RetryTask(retry))).reason is Reason.WRONG_STATE
    await eu.end(made.name, Outcome.FAILED, failure=FailureClass.IO)
    held = await _reaches(tasks, made.name, "HELD")
    assert held.held.reason == "its only attempt is used up"
    assert "resources.disk" in held.held.remedy
    assert [failure.region for failure in held.held.failures] == ["eu"]
    again = await tasks.RetryTask(retry)
    assert again.attempts == 0
    assert (await tasks.RetryTask(retry)).name == made.name, "the same request once"
    run = await eu.run_of(made.name, 2)
    assert run.token.epoch.n == 2
    await eu.end(made.name)
    await _reaches(tasks, made.name, "SUCCEEDED")
    assert (await refusal_of(tasks.RetryTask(replace_id(retry, make_request_id(8))))).reason is (
        Reason.WRONG_STATE
    )


def replace_id(request: pb.RetryTaskRequest, id_: str) -> pb.RetryTaskRequest:
    """The same request as a new one."""
    return pb.RetryTaskRequest(name=request.name, reason=request.reason, request_id=id_)


async def test_only_an_administrator_vouches_for_a_run_and_only_of_a_silent_region(
    place: Place,
    replica: Application,
    tasks: TaskServiceStub,
    eu: FakeRegion,
) -> None:
    made = await tasks.CreateTask(make_create())
    await eu.run_of(made.name)
    await _reaches(tasks, made.name, "RUNNING")
    word = pb.FenceRunRequest(
        name=made.name, attestation="the site burned down", request_id=make_request_id(9)
    )
    assert (await refusal_of(tasks.FenceRun(word))).reason is Reason.PERMISSION_DENIED
    admin = place.tasks(replica.address, ADMIN)
    assert (await refusal_of(admin.FenceRun(word))).reason is Reason.WRONG_STATE
    await eu.detach()
    await _reaches(tasks, made.name, "UNKNOWN")
    short = pb.FenceRunRequest(name=made.name, attestation="dead", request_id=make_request_id(10))
    assert (await refusal_of(admin.FenceRun(short))).reason is Reason.INVALID_FIELD
    fenced = await admin.FenceRun(word)
    assert fenced.state == states_pb2.TASK_STATE_PENDING
    assert fenced.runs[0].attestation.reason == "the site burned down"
    assert "root" in fenced.runs[0].attestation.by


async def test_the_guard_is_shown_and_has_nothing_to_let_go(
    place: Place,
    replica: Application,
) -> None:
    regions = RegionServiceStub(place.channel(replica.address, ADMIN))
    status = await regions.GetCircuitBreaker(region_pb.GetCircuitBreakerRequest())
    assert not status.frozen
    word = region_pb.AcknowledgeCircuitBreakerRequest(
        reason="I looked", request_id=make_request_id(1)
    )
    assert (await refusal_of(regions.AcknowledgeCircuitBreaker(word))).reason is Reason.WRONG_STATE


async def test_a_region_is_told_marks_and_a_false_one_halts_nothing(
    place: Place,
    replica: Application,
    eu: FakeRegion,
    tasks: TaskServiceStub,
) -> None:
    granted = await eventually(lambda: eu.received_of(LeaseGrant))
    (mark,) = {grant.high_water for grant in granted[:1] if isinstance(grant, LeaseGrant)}
    assert mark is not None
    assert (mark.generation, bool(mark.proof)) == (1, True)
    eu.high_water = changed(mark, mark_ms=mark.mark_ms + 10**6)
    await eu.detach()
    await eu.attach()
    made = await tasks.CreateTask(make_create(2))
    await eu.run_of(made.name)


async def test_each_restore_begins_a_generation() -> None:
    store, clock = MemoryStore(), SystemClock()
    first = await start_generation(store, clock, "olga", "the disk died")
    second = await start_generation(store, clock, "olga", "again")
    assert (first.number, second.number, second.by) == (2, 3, "olga")


def test_a_restore_is_in_the_audit_log_with_who_and_why(tmp_path: Path) -> None:
    config = tmp_path / "federation.toml"
    config.write_text(f'state_dir = "{tmp_path}"\nlisten = "127.0.0.1:0"\n')
    assert restore(["--config", str(config), "--reason", "the disk died"]) == 0

    async def read() -> list[AuditEntry]:
        store = open_store(f"sqlite:///{tmp_path / 'store.sqlite'}")
        found = settled([entry async for entry in AuditLog(store).read()])
        await store.close()
        return found

    (act,) = asyncio.run(read())
    assert (act.actor, act.act) == (getpass.getuser(), "federation restore")
    assert (act.subject, act.reason, act.outcome) == ("generations/2", "the disk died", "OK")


async def test_a_planned_stop_first_makes_the_leases_longer(
    replica: Application, eu: FakeRegion
) -> None:
    await eventually(lambda: eu.received_of(LeaseGrant))
    await replica.stop()

    def longer() -> bool:
        return any(
            isinstance(grant, LeaseGrant) and grant.lease_ms == 6_000
            for grant in eu.received_of(LeaseGrant)
        )

    await eventually(longer, what="a lease of twice its length")
