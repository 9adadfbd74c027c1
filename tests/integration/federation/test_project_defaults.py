"""The limits and defaults that the configuration of a real replica gives every project."""

import math

import grpc.aio
import pytest

from intertie.api.federation.v1.project_service_pb2 import (
    GetProjectRequest,
    Project,
    ProjectTrust,
    SetProjectTrustRequest,
)
from intertie.api.federation.v1.project_service_pb2_grpc import ProjectServiceStub
from intertie.api.federation.v1.task_service_pb2 import ListRunLocationsRequest
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import Reason
from intertie.model.spec import Priority, Resources, RunSpec
from intertie.rules.scheduling.order import CORES_PER_DEVICE
from tests.support.clock import ShiftedClock
from tests.support.federation_harness import (
    PARENT,
    FederationHarness,
    make_create,
    refusal_of,
    wait_for_state,
)


async def get_project(channel: grpc.aio.Channel) -> Project:
    project: Project = await ProjectServiceStub(channel).GetProject(GetProjectRequest(name=PARENT))
    return project


async def test_new_project_gets_the_configured_priority_and_quota(
    harness: FederationHarness,
) -> None:
    harness.overrides["queue.default_max_priority"] = "opportunistic"
    harness.overrides["quotas.spec_bytes"] = "4KiB"
    address = (await harness.start()).address
    tasks = harness.tasks(address)
    assert "not entitled to normal" in (await refusal_of(tasks.CreateTask(make_create()))).message
    large = make_create(2, run=RunSpec(command=("x" * 4_096,)), priority=Priority.OPPORTUNISTIC)
    assert (await refusal_of(tasks.CreateTask(large))).reason is Reason.QUOTA_EXCEEDED
    assert (await tasks.CreateTask(make_create(3, priority=Priority.OPPORTUNISTIC))).name


async def test_calls_are_limited_per_identity(harness: FederationHarness) -> None:
    harness.overrides |= {"limits.calls_per_second": 0.001}
    address = (await harness.start()).address
    ann = harness.tasks(address)
    await ann.CreateTask(make_create(1))
    refusal = await refusal_of(ann.CreateTask(make_create(3)))
    assert "exceeded 0.001 calls per second" in refusal.message


async def test_calls_are_limited_per_project(harness: FederationHarness) -> None:
    harness.overrides["quotas.requests_per_second"] = 1
    channel = harness.channel((await harness.start()).address)

    async def call_repeatedly() -> None:
        for _ in range(500):  # Far below the default quota's burst.
            await get_project(channel)

    assert "its quota of 1 calls per second" in (await refusal_of(call_repeatedly())).message


async def test_usage_of_a_running_task_levels_off_by_the_half_life(
    harness: FederationHarness,
) -> None:
    clock = ShiftedClock()
    harness.overrides = {"jurisdiction": "DE/DE-HE", "queue.usage_half_life": "1s"}
    address = (await harness.start(clock)).address
    await harness.region(address).attach()
    tasks = harness.tasks(address)
    task = await tasks.CreateTask(make_create(resources=Resources(cpu=1_000)))
    await wait_for_state(tasks, task.name, "RUNNING")
    clock.shift_ms = 60_000
    usage_ms = (await get_project(harness.channel(address))).usage_ms
    assert usage_ms == pytest.approx(1_000 / math.log(2) / CORES_PER_DEVICE, abs=2)


async def test_an_untrusted_region_cannot_tell_which_runs_exist(harness: FederationHarness) -> None:
    harness.overrides["jurisdiction"] = "DE/DE-HE"
    address = (await harness.start()).address
    await harness.region(address).attach()
    tasks = harness.tasks(address)
    task = await tasks.CreateTask(make_create())
    await wait_for_state(tasks, task.name, "RUNNING")
    await harness.region(address, "us").attach()
    trust = SetProjectTrustRequest(name=PARENT, trust=ProjectTrust(regions=["eu"]), reason="test")
    await ProjectServiceStub(harness.channel(address, "admin/root")).SetProjectTrust(trust)
    locate = TaskServiceStub(harness.channel(address, "us:scheduler")).ListRunLocations
    existing = await refusal_of(locate(ListRunLocationsRequest(name=task.name, run=1)))
    absent = await refusal_of(locate(ListRunLocationsRequest(name=task.name, run=2)))
    assert existing.reason is Reason.NOT_FOUND
    assert absent.message == existing.message
