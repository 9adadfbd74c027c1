"""The status conditions of a scheduler."""

from typing import Any

from intertie.api.federation.v1.status_service_pb2 import GetStatusRequest
from intertie.api.federation.v1.status_service_pb2_grpc import StatusServiceStub
from intertie.base.values import changed
from intertie.model.spec import TaskSpec
from intertie.wire.status import STATUS
from serverlib.store.backup.archive import RESTORED
from tests.support.regional_harness import RegionHarness
from tests.support.waiting import eventually


async def conditions(harness: RegionHarness) -> dict[tuple[str, str], Any]:
    channel = harness.identity_channels("eu:operator/o1").get(harness.address, harness.server_name)
    response = await StatusServiceStub(channel).GetStatus(GetStatusRequest())
    return {(c.subject, c.name): c for c in STATUS.from_pb(response).conditions}


async def test_status_reports_the_federation_session_log_and_nodes(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    found = await conditions(harness)
    assert found["eu", "store"].passed
    assert found["eu", "federation"].have == "1 of 1 connected"
    assert found["nodes/n1", "node"].have.startswith("REACHABLE")
    assert not found["eu", "backup"].passed
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: agent.runs and agent.run_of(task), what="the start")
    agent.end(task)

    async def is_cosigned() -> bool:
        log = (await conditions(harness))["eu", "metering log"]
        return bool(log.passed) and log.have != "0 cosigned"

    await eventually(is_cosigned, what="the run's records are cosigned")


async def test_unreachable_node_fails_its_condition(harness: RegionHarness, spec: TaskSpec) -> None:
    harness.witness.is_unavailable = True
    await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    await agent.stop()

    async def is_failing() -> bool:
        found = await conditions(harness)
        return not found["nodes/n1", "node"].passed

    await eventually(is_failing, what="an unreachable node in the status")


async def test_absurd_node_is_refused_and_named_until_it_is_fixed(harness: RegionHarness) -> None:
    await harness.start()
    agent = harness.make_agent()
    honest = agent.capability
    agent.capability = changed(honest, cpu=2**31 - 1)
    agent.start()
    await eventually(lambda: agent.problem, what="the refusal")
    refused = (await conditions(harness))["nodes/n1", "session"]
    assert not refused.passed
    assert "cpu_millis is 2147483647" in refused.have
    agent.capability = honest
    await eventually(lambda: agent.is_attached, what="the fixed node attaches")
    assert ("nodes/n1", "session") not in await conditions(harness)


async def test_restored_region_fails_its_condition_until_it_has_resynced(
    harness: RegionHarness,
) -> None:
    harness.state.mkdir()
    (harness.state / RESTORED).touch()
    harness.witness.is_unavailable = True
    await harness.start()
    waits = (await conditions(harness))["eu", "runs"]
    assert (waits.passed, waits.runbook) == (False, "A restored region")
    assert "runs wait for the metering log" in waits.have
    harness.witness.is_unavailable = False

    async def is_known() -> bool:
        return bool((await conditions(harness))["eu", "runs"].passed)

    await eventually(is_known, what="a finished resync")
