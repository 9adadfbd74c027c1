"""Capacity offers and their holds."""

from itertools import pairwise
from typing import Any

from intertie.base.values import changed
from intertie.model.pool import ResourceRequest, Summary
from intertie.model.spec import Gang, TaskSpec
from regional.domain.events import CreateNative
from regional.domain.settings import Site
from serverlib.model.federation_session import Offer, OfferRelease, OfferRequest
from serverlib.runtime.effects import Tick
from tests.support.regional import Region, new_region, sent

GIB = 1 << 30
UNIT = ResourceRequest(cpu=1_000, memory=GIB, disk=GIB)


def _request(
    id_: str, count: int, *, hold_ms: int = 2_000, resources: ResourceRequest = UNIT, **more: Any
) -> OfferRequest:
    return OfferRequest(
        id=id_, resource_requests=(resources,), count=count, hold_ms=hold_ms, **more
    )


def _offer(region: Region, request: OfferRequest) -> Offer:
    (offer,) = sent(region.from_federation(request), Offer)
    assert isinstance(offer, Offer)
    return offer


def test_offer_counts_immediate_and_queued_units(connected: Region) -> None:
    offer = _offer(connected, _request("o1", 20))
    assert offer.units_now == 4
    assert offer.units == 12
    assert offer.variant == 0
    assert offer.hold_ms == 2_000


def test_unschedulable_run_does_not_reduce_offers(connected: Region, spec: TaskSpec) -> None:
    native = CreateNative(
        correlation_id=1,
        task="projects/eu/tasks/00-0197c3a0-0000-7000-8000-00000000ffff",
        spec=changed(spec, gang=Gang(nodes=16)),
        principal="op",
        request_id="n1",
        request_digest="d",
    )
    connected.handle(native)
    offer = _offer(connected, _request("o1", 20))
    assert (offer.units_now, offer.units) == (4, 12)


def test_held_resources_are_not_offered_again(connected: Region) -> None:
    assert _offer(connected, _request("o1", 3)).units_now == 3
    assert _offer(connected, _request("o2", 3)).units_now == 1


def test_request_without_hold_time_holds_nothing(connected: Region) -> None:
    assert _offer(connected, _request("p1", 4, hold_ms=0)).hold_ms == 0
    assert _offer(connected, _request("o2", 4)).units_now == 4


def test_hold_expires(connected: Region) -> None:
    _offer(connected, _request("o1", 4, hold_ms=500))
    connected.advance_ms(501)
    assert _offer(connected, _request("o2", 4)).units_now == 4


def test_a_released_hold_is_offered_again(connected: Region) -> None:
    _offer(connected, _request("o1", 4))
    connected.from_federation(OfferRelease(id="o1"))
    assert _offer(connected, _request("o2", 4)).units_now == 4


def test_an_assignment_uses_its_hold(connected: Region, spec: TaskSpec) -> None:
    _offer(connected, _request("o1", 4))
    connected.assign(spec, offer="o1")
    assert _offer(connected, _request("o2", 4)).units_now == 0
    for _ in range(3):
        connected.assign(spec, offer="o1")
    assert connected.core.pool.placed_runs == 4


def test_request_that_fits_no_node_is_refused(connected: Region) -> None:
    offer = _offer(
        connected, _request("o1", 1, resources=ResourceRequest(cpu=64_000, memory=1, disk=1))
    )
    assert (offer.units, offer.variant) == (0, -1)
    assert "no node" in offer.refusal


def test_the_first_variant_that_some_node_can_run_is_offered(connected: Region) -> None:
    gpu = ResourceRequest(cpu=1_000, memory=GIB, disk=GIB, devices=1)
    request = OfferRequest(id="o1", resource_requests=(gpu, UNIT), count=1, hold_ms=0)
    assert _offer(connected, request).variant == 1


def test_residency_is_checked_before_an_offer_is_made(connected: Region) -> None:
    offer = _offer(connected, _request("o1", 1, within=("FR",)))
    assert offer.units == 0
    assert offer.refusal.startswith("residency")


def test_no_immediate_units_while_runs_are_queued(connected: Region, spec: TaskSpec) -> None:
    for _ in range(5):
        connected.assign(spec)
    offer = _offer(connected, _request("o1", 4))
    assert offer.units_now == 0
    assert offer.expected_wait_ms > 0


def test_summaries_of_two_regions_drift_apart() -> None:
    instants: dict[str, list[int]] = {}
    for name in ("eu", "us"):
        region = new_region()
        region.restart(site=Site(region=name, jurisdiction="DE", incarnation="r1"))
        region.connect_federation()
        seen = instants.setdefault(name, [])
        for _ in range(400):
            region.advance_ms(100)
            seen += [region.now_ns for _ in sent(region.handle(Tick()), Summary)]
    gaps = {
        name: {(after - before) // 1_000_000 for before, after in pairwise(seen)}
        for name, seen in instants.items()
    }
    assert instants["eu"] != instants["us"]
    assert all(1_500 <= gap <= 2_100 for result in gaps.values() for gap in result)
