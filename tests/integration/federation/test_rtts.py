"""Round-trip times that regions report to a real replica."""

from collections.abc import Awaitable, Callable

import pytest

from federation.app import Application
from intertie.api.federation.v1 import region_service_pb2 as regions_pb
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.api.federation.v1.status_service_pb2 import GetStatusRequest
from intertie.api.federation.v1.status_service_pb2_grpc import StatusServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.model.spec import Latency
from intertie.wire.tasks import spec_to_pb
from serverlib.model.federation_session import Beacons, RoundTrip, RttReport
from tests.support.clock import ShiftedClock
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import FederationHarness, make_spec
from tests.support.waiting import eventually

ListRtts = Callable[[], Awaitable[dict[tuple[str, str], int | None]]]


def report(region: str, p95_us: int) -> RttReport:
    return RttReport(round_trips=(RoundTrip(region=region, p50_us=1, p95_us=p95_us, samples=9),))


@pytest.fixture
def listed(harness: FederationHarness, replica: Application) -> ListRtts:
    stub = RegionServiceStub(harness.channel(replica.address))

    async def ask() -> dict[tuple[str, str], int | None]:
        response = await stub.ListRtts(regions_pb.ListRttsRequest())
        return {(r.origin, r.region): r.p95_us if r.measured else None for r in response.rtts}

    return ask


async def test_reported_rtt_is_listed_and_checked_against_max_rtt(
    harness: FederationHarness,
    replica: Application,
    eu: FakeRegion,
    tasks: TaskServiceStub,
    listed: ListRtts,
) -> None:
    us = harness.region(replica.address, "us", jurisdiction="US/US-VA/iad1")
    await us.attach()
    assert await listed() == dict.fromkeys([("eu", "eu"), ("eu", "us"), ("us", "eu"), ("us", "us")])
    req = spec_to_pb(make_spec(latency=Latency(max_rtt=50, origin="us")))

    async def verdict() -> tuple[str, bool]:
        plan = await tasks.PlanTask(pb.PlanTaskRequest(spec=req, parent="projects/demo"))
        (found,) = [r for r in plan.verdicts if r.region == "eu"]
        (check,) = [c for c in found.checks if c.name == "latency"]
        return check.have, check.passed

    assert await verdict() == ("no measurement", False)
    await us.send(report("eu", 40_000))

    async def holds() -> bool:
        return await verdict() == ("40.0 ms", True)

    await eventually(holds, what="a bound that holds")
    assert (await listed())["us", "eu"] == 40_000
    await us.send(report("eu", 60_000))

    async def is_too_far() -> bool:
        return await verdict() == ("60.0 ms", False)

    await eventually(is_too_far, what="a bound that does not hold")


async def test_region_receives_the_beacon_list(
    harness: FederationHarness, replica: Application
) -> None:
    us = harness.region(replica.address, "us")
    await us.attach()
    await eventually(lambda: us.received_of(Beacons), what="the beacons")
    assert us.received_of(Beacons)[0] == Beacons(beacons=())


async def test_measurement_is_discarded_after_its_maximum_age(harness: FederationHarness) -> None:
    clock = ShiftedClock()
    harness.overrides = {"timing.unknown_after": "5m"}
    address = (await harness.start(clock)).address
    eu, us = harness.region(address), harness.region(address, "us")
    await eu.attach()
    await us.attach()
    await us.send(report("eu", 40_000))
    stub = RegionServiceStub(harness.channel(address))

    async def is_measured() -> bool:
        return any(rtt.measured for rtt in (await stub.ListRtts(regions_pb.ListRttsRequest())).rtts)

    await eventually(is_measured)
    clock.shift_ms = 121_000
    assert not await is_measured()


async def test_status_names_both_regions_of_an_impossible_round_trip(
    harness: FederationHarness, replica: Application
) -> None:
    eu, us = harness.region(replica.address), harness.region(replica.address, "us")
    eu.coordinates, us.coordinates = "50.11,8.68", "39.04,-77.49"
    await eu.attach()
    await us.attach()
    stub = StatusServiceStub(harness.channel(replica.address))

    async def found(name: str) -> list[tuple[bool, str]]:
        status = await stub.GetStatus(GetStatusRequest())
        return [(each.passed, each.have) for each in status.conditions if each.name == name]

    async def expect(*texts: str) -> None:
        async def is_shown() -> bool:
            return await found("location") == [(False, text) for text in texts]

        await eventually(is_shown, what=f"the conditions {texts}")

    def shortest(region: str, min_us: int) -> RttReport:
        trip = RoundTrip(region=region, min_us=min_us, p50_us=90_000, p95_us=95_000, samples=9)
        return RttReport(round_trips=(trip,))

    await us.send(shortest("eu", 1_000))
    await expect("us and eu declare 6,549 km (65.5 ms), but only us measured 1.0 ms")
    await eu.send(shortest("us", 2_000))
    await expect("eu and us declare 6,549 km (65.5 ms), but both measured 2.0 ms")

    us.coordinates = ""
    await us.detach()
    await us.attach()
    await expect()
    for name in ("gateway", "beacon"):
        assert [(passed, have[:8]) for passed, have in await found(name)] == [
            (True, "none, so")
        ] * 2
