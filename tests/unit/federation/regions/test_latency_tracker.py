"""Latencies for routing: measured if possible, otherwise estimated, otherwise unknown."""

import pytest

from federation.domain.routing.latency import Estimated, KnownLatencies, Measured
from federation.server.region.latency import LatencyTracker
from federation.server.region.validation import check_hello, check_message
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.transport.versions import PROTOCOL_MAX
from serverlib.model.federation_session import BandwidthReport, RegionHello, RoundTrip, RttReport
from tests.support.clock import FakeClock

KEEP_MS = 120_000
HELLO = RegionHello(
    region="eu",
    incarnation="i",
    jurisdiction="DE",
    software="t",
    protocol_min=PROTOCOL_MAX,
    protocol_max=PROTOCOL_MAX,
)

PEER = Identity(
    spiffe_id=None,
    role=Role.SCHEDULER,
    project=None,
    region="eu",
    name="scheduler",
    serial="1",
    not_before_ms=0,
    not_after_ms=1,
)


def trip(region: str, p50_us: int = 100_000, p95_us: int = 187_250, **more: int) -> RoundTrip:
    return RoundTrip(region=region, p50_us=p50_us, p95_us=p95_us, samples=20, **more)


def report(*trips: RoundTrip) -> RttReport:
    return RttReport(round_trips=trips)


def make_tracker(clock: FakeClock, **declared: float) -> LatencyTracker:
    pairs = {("eu", region): Estimated(p95_ms) for region, p95_ms in declared.items()}
    return LatencyTracker(clock, KnownLatencies(pairs, {}), KEEP_MS)


def test_measurement_from_origin_has_priority() -> None:
    clock = FakeClock()
    known = make_tracker(clock, cn=5.0)
    assert known.p95("eu", "cn") == Estimated(5.0)
    known.on_report("cn", report(trip("eu", p95_us=1_000)))
    assert known.p95("eu", "cn") == Estimated(5.0)
    known.on_report("eu", report(trip("cn", age_ms=40)))
    assert known.p95("eu", "cn") == Measured(187.25, 40)


def test_reverse_measurement_is_an_estimate() -> None:
    known = make_tracker(FakeClock())
    known.on_report("cn", report(trip("eu")))
    assert known.p95("eu", "cn") == Estimated(187.25)
    assert known.p95("cn", "eu") == Measured(187.25)
    assert known.p95("eu", "us") is None


def test_old_measurement_expires_and_changes_revision() -> None:
    clock = FakeClock()
    known = make_tracker(clock)
    known.on_report("eu", report(trip("cn"), trip("us", age_ms=KEEP_MS + 1)))
    assert known.p95("eu", "us") is None
    revision = known.revision
    clock.advance(KEEP_MS / 1000 + 1)
    assert known.revision > revision
    assert known.p95("eu", "cn") is None
    assert ("eu", "cn", None) in known.pairs(["cn", "eu"])


def test_unchanged_p95_keeps_revision() -> None:
    known = make_tracker(FakeClock())
    known.on_report("eu", report(trip("cn")))
    revision = known.revision
    known.on_report("eu", report(trip("cn", p50_us=90_000)))
    assert known.revision == revision
    known.on_report("eu", report(trip("cn", p95_us=187_251)))
    assert known.revision == revision + 1


@pytest.mark.parametrize(
    "trips",
    [
        (trip("cn", p50_us=-1),),
        (trip("cn", p50_us=2, p95_us=1),),
        (trip("cn", p95_us=60_000_001),),
        (trip("cn", min_us=-1),),
        (trip("cn", min_us=100_001),),
        (trip("cn", lost=-1),),
        (trip("cn", age_ms=-1),),
        (trip("C N"),),
        (trip("cn"), trip("cn")),
        tuple(trip(f"r{n}") for n in range(1_001)),
    ],
)
def test_invalid_rtt_report_is_rejected(trips: tuple[RoundTrip, ...]) -> None:
    with pytest.raises(IntertieError, match="rtt_report") as caught:
        check_message(report(*trips), HELLO)
    assert caught.value.reason is Reason.INVALID_FIELD


@pytest.mark.parametrize("address", ["here", "host:", ":9", "host:0", "host:65536", "a b:9"])
def test_invalid_beacon_address_is_rejected(address: str) -> None:
    assert check_hello(changed(HELLO, beacon="[::1]:7"), PEER, "intertie.example") == PROTOCOL_MAX
    with pytest.raises(IntertieError, match=r"hello\.beacon"):
        check_hello(changed(HELLO, beacon=address), PEER, "intertie.example")


@pytest.mark.parametrize("text", ["nan,0", "1e9,0", "91,0", "1,2" + " " * 100, "1,2." + "0" * 100])
def test_invalid_coordinates_are_rejected(text: str) -> None:
    with pytest.raises(IntertieError, match=r"hello\.coordinates"):
        check_hello(changed(HELLO, coordinates=text), PEER, "intertie.example")


async def test_unmeasured_pair_is_estimated_from_other_pairs() -> None:
    clock = FakeClock()
    known = make_tracker(clock)
    ids = [f"r{number}" for number in range(8)]
    for one in ids:
        others = [other for other in ids if other != one and {one, other} != {"r0", "r7"}]
        rtt = {other: 20_000 * abs(int(one[1:]) - int(other[1:])) for other in others}
        known.on_report(one, report(*(trip(o, p50_us=rtt[o], p95_us=rtt[o]) for o in others)))
    before = known.revision
    await known.refit()
    assert known.revision == before, "no missing pair was requested"
    assert known.p95("r0", "r7") is None
    await known.refit()
    estimate = known.p95("r0", "r7")
    assert isinstance(estimate, Estimated)
    assert estimate.p95_ms == pytest.approx(140.0, rel=0.2)
    assert known.revision > before
    assert known.p95("r0", "nobody") is None


def test_latency_from_coordinates_is_estimated() -> None:
    known = make_tracker(FakeClock())
    munich, before = "48.14,11.58", known.revision
    assert known.p95(munich, "eu") is None, "eu has no position"
    known.set_position("eu", "50.11,8.68")
    known.set_position("us", "")
    assert known.revision > before
    estimate = known.p95(munich, "eu")
    assert isinstance(estimate, Estimated)
    assert 5 < estimate.p95_ms < 15, "300 km"
    assert known.p95(munich, "us") is None


def test_measured_bandwidth_overrides_declared_for_a_day() -> None:
    clock = FakeClock()
    known = LatencyTracker(clock, KnownLatencies({}, {"eu": 5e7}), KEEP_MS)
    assert (known.bandwidth("eu"), known.bandwidth("us")) == (5e7, None)
    known.on_report("eu", BandwidthReport(bytes_per_s=91_234_567, transfers=3))
    revision = known.revision
    assert known.bandwidth("eu") == 91e6
    known.on_report("eu", BandwidthReport(bytes_per_s=90_834_567, transfers=4))
    assert known.revision == revision, "small changes are ignored"
    clock.advance(86_401)
    assert known.bandwidth("eu") == 5e7


@pytest.mark.parametrize(
    "report",
    [
        BandwidthReport(bytes_per_s=0, transfers=1),
        BandwidthReport(bytes_per_s=10**13, transfers=1),
        BandwidthReport(bytes_per_s=1, transfers=0),
        BandwidthReport(bytes_per_s=1, transfers=1, age_ms=-1),
    ],
)
def test_invalid_bandwidth_report_is_rejected(report: BandwidthReport) -> None:
    with pytest.raises(IntertieError, match="bandwidth_report"):
        check_message(report, HELLO)
