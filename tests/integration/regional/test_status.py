"""How a scheduler says it is: its way to the federation, its log, its nodes."""

from typing import Any

from intertie.api.federation.v1.status_service_pb2 import GetStatusRequest
from intertie.api.federation.v1.status_service_pb2_grpc import StatusServiceStub
from intertie.model.spec import TaskSpec
from intertie.store.backup.archive import RESTORED
from intertie.wire.status import STATUS
from tests.support.regional_harness import Place
from tests.support.waiting import eventually


async def conditions(place: Place) -> dict[tuple[str, str], Any]:
    channel = place.identity_channels("eu:operator/o1").get(place.address, place.server_name)
    answer = await StatusServiceStub(channel).GetStatus(GetStatusRequest())
    return {(c.subject, c.name): c for c in STATUS.from_pb(answer).conditions}


async def test_a_scheduler_tells_its_way_up_its_log_and_its_nodes(
    place: Place, spec: TaskSpec
) -> None:
    await place.start()
    agent = await place.agent()
    await place.attached()
    found = await conditions(place)
    assert found["eu", "store"].passed
    assert found["eu", "federation"].have == "1 of 1 stand"
    assert found["nodes/n1", "node"].have.startswith("REACHABLE")
    assert not found["eu", "backup"].passed
    task = place.federation.assign("eu", spec).task
    await eventually(lambda: agent.runs and agent.run_of(task), what="the start")
    agent.end(task)

    async def is_cosigned() -> bool:
        log = (await conditions(place))["eu", "metering log"]
        return bool(log.passed) and log.have != "0 cosigned"

    await eventually(is_cosigned, what="the run's records are cosigned")


async def test_what_waits_for_a_cosignature_and_a_node_that_is_away_do_not_hold(
    place: Place, spec: TaskSpec
) -> None:
    place.witness.is_unavailable = True
    await place.start()
    agent = await place.agent()
    await place.attached()
    await agent.stop()

    async def is_told() -> bool:
        found = await conditions(place)
        return not found["nodes/n1", "node"].passed

    await eventually(is_told, what="the node is told to be away")


async def test_a_restored_region_says_so_until_it_knows_what_became_of_its_runs(
    place: Place,
) -> None:
    place.state.mkdir()
    (place.state / RESTORED).touch()
    place.witness.is_unavailable = True
    await place.start()
    waits = (await conditions(place))["eu", "runs"]
    assert (waits.passed, waits.runbook) == (False, "A restored region")
    assert "guests wait for the metering log" in waits.have
    place.witness.is_unavailable = False

    async def is_known() -> bool:
        return bool((await conditions(place))["eu", "runs"].passed)

    await eventually(is_known, what="the federation has judged its runs")
