"""Beacons and probes over real UDP on loopback."""

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Callable
from unittest.mock import Mock

import pytest

from devcluster.ports import free_port
from intertie.base.background import cancel_and_wait
from intertie.base.clock import SystemClock, SystemIds
from intertie.errors import IntertieError, Reason
from intertie.rules.latency.probe import echo, probe
from intertie.transport.beacon_probe import measure_rtt_us
from regional.adapters.beacon.monitor import NetworkMonitor
from regional.adapters.beacon.prober import Prober, ProbeSettings
from serverlib.model.federation_session import Beacon as Named
from serverlib.model.federation_session import Beacons, RttReport
from serverlib.rpc.beacon_echo import BeaconServer, TokenBucket
from tests.support.clock import ShiftedClock
from tests.support.configs import region_config
from tests.support.regional_harness import RegionHarness
from tests.support.waiting import WAIT_TIMEOUT_S, eventually, let_pass

NONCE = bytes(range(16))
QUICK = ProbeSettings(interval_ms=100, timeout_ms=200, window=5, max_age_ms=60_000)


def now_ns() -> int:
    return SystemClock().now().boot_ns


@pytest.fixture
async def beacon() -> AsyncIterator[BeaconServer]:
    created = BeaconServer(SystemClock(), "127.0.0.1:0", 400)
    await created.start()
    yield created
    await created.stop()


@pytest.fixture
async def prober() -> AsyncIterator[Callable[..., tuple[Prober, list[RttReport]]]]:
    created: list[Prober] = []

    def make(settings: ProbeSettings = QUICK) -> tuple[Prober, list[RttReport]]:
        reports: list[RttReport] = []
        found = Prober(SystemClock(), SystemIds(), random.Random(1), settings, reports.append)
        found.start()
        created.append(found)
        return found, reports

    yield make
    for each in created:
        await each.stop()


async def test_probe_measures_the_round_trip(beacon: BeaconServer) -> None:
    rtt_us = await measure_rtt_us(f"127.0.0.1:{beacon.port}", NONCE, now_ns, 5.0)
    assert rtt_us is not None
    assert 0 < rtt_us < 5_000_000


async def test_unanswered_probe_is_lost() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as mute:
        mute.bind(("127.0.0.1", 0))
        port = mute.getsockname()[1]
        assert await measure_rtt_us(f"127.0.0.1:{port}", NONCE, now_ns, 0.2) is None
    assert await measure_rtt_us(f"127.0.0.1:{port}", NONCE, now_ns, 5.0) is None
    assert await measure_rtt_us("no-such-host.invalid:9", NONCE, now_ns, 5.0) is None


async def test_a_cancelled_probe_leaves_no_socket() -> None:
    for steps in [*range(10)] * 30:
        probing = asyncio.create_task(measure_rtt_us("127.0.0.1:9", NONCE, now_ns, 5.0))
        for _ in range(steps):
            await let_pass(0, "the probe takes one more step before it is cancelled")
        await cancel_and_wait(probing)  # The fixture `no_open_transports` finds a leak.


async def test_echo_with_a_wrong_nonce_is_ignored(beacon: BeaconServer) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as liar:
        liar.bind(("127.0.0.1", 0))
        liar.settimeout(WAIT_TIMEOUT_S)
        asked = asyncio.create_task(
            measure_rtt_us(f"127.0.0.1:{liar.getsockname()[1]}", NONCE, now_ns, 0.5)
        )
        _, sender = await asyncio.to_thread(liar.recvfrom, 100)
        forged = echo(probe(bytes(16)))
        assert forged is not None
        liar.sendto(forged, sender)
        assert await asked is None
    assert beacon.port


async def test_beacon_limits_its_rate_and_ignores_other_packets() -> None:
    created = BeaconServer(SystemClock(), "127.0.0.1:0", 8)
    await created.start()
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asking:
            asking.setblocking(False)
            asking.connect(("127.0.0.1", created.port))
            asking.send(b"x" * 24)
            asking.send(probe(NONCE) + b"more")
            for _ in range(50):
                asking.send(probe(NONCE))
            loop = asyncio.get_running_loop()
            answers = [await loop.sock_recv(asking, 100) for _ in range(2)]
            assert answers == [echo(probe(NONCE))] * 2
            # Two per second for one host, with a margin for the test's duration.
            assert created.answered <= 4
    finally:
        await created.stop()


def test_rate_limiter_allows_a_burst_of_one_second() -> None:
    rate = TokenBucket(4, 0)
    assert [rate.take(0) for _ in range(5)] == [True] * 4 + [False]
    assert [rate.take(250_000_000) for _ in range(2)] == [True, False]
    assert sum(rate.take(3_600_000_000_000) for _ in range(9)) == 4


async def test_port_in_use_is_reported(beacon: BeaconServer) -> None:
    with pytest.raises(IntertieError, match=r"beacon\.listen") as caught:
        await BeaconServer(SystemClock(), f"127.0.0.1:{beacon.port}", 4).start()
    assert caught.value.reason is Reason.CONFIG_INVALID


async def test_prober_reports_only_beacons_that_respond(
    beacon: BeaconServer, prober: Callable[..., tuple[Prober, list[RttReport]]]
) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as mute:
        mute.bind(("127.0.0.1", 0))
        found, reports = prober()
        found.set_beacons(
            Beacons(
                beacons=(
                    Named(region="eu", address=f"127.0.0.1:{beacon.port}"),
                    Named(region="us", address=f"127.0.0.1:{mute.getsockname()[1]}"),
                )
            )
        )

        def is_full() -> bool:
            trips = reports[-1].round_trips if reports else ()
            return [t.region for t in trips] == ["eu"] and trips[0].samples == QUICK.window

        await eventually(is_full, what="a full window of the one that answers")
    (trip,) = reports[-1].round_trips
    assert 0 < trip.min_us <= trip.p50_us <= trip.p95_us


async def test_via_overrides_the_advertised_address(
    beacon: BeaconServer, prober: Callable[..., tuple[Prober, list[RttReport]]]
) -> None:
    via = {"eu": f"127.0.0.1:{beacon.port}"}
    found, reports = prober(
        ProbeSettings(interval_ms=100, timeout_ms=200, window=5, max_age_ms=60_000, via=via)
    )
    found.set_beacons(Beacons(beacons=(Named(region="eu", address="no-such-host.invalid:1"),)))
    await eventually(lambda: reports and reports[-1].round_trips, what="a round trip")


async def test_region_advertises_the_configured_addresses(harness: RegionHarness) -> None:
    harness.overrides |= {
        "beacon.listen": "127.0.0.1:0",
        "beacon.advertise": "eu.example:1",
        "gateway.listen": "127.0.0.1:0",
        "gateway.advertise": "eu.example:2",
        "gateway.services_listen": "127.0.0.1:0",
        "gateway.services_advertise": "services.eu.example:3",
    }
    await harness.start()
    await harness.wait_connected()
    hello = harness.federation.hellos[-1]
    assert hello.gateway is not None
    addresses = (hello.beacon, hello.gateway.address, hello.gateway.service_address)
    assert addresses == ("eu.example:1", "eu.example:2", "services.eu.example:3")


async def test_probes_older_than_the_maximum_age_are_not_reported(beacon: BeaconServer) -> None:
    settings = ("beacon.interval=100ms", "beacon.timeout=60s")
    clock, client = ShiftedClock(), Mock()
    monitor = NetworkMonitor(
        "eu", region_config(*settings).beacon, clock, SystemIds(), random.Random(1)
    )
    await monitor.start(lambda: [client])
    try:
        address = f"127.0.0.1:{beacon.port}"
        monitor.set_beacons(Beacons(beacons=(Named(region="us", address=address),)))

        def reported() -> bool:
            return any(call.args[1].round_trips for call in client.method_calls[-1:])

        await eventually(reported, what="a round trip")
        await beacon.stop()
        clock.shift_ms = 61_000
        await eventually(lambda: not reported(), what="a report without old probes")
    finally:
        await monitor.stop()


async def test_own_beacon_is_measured_behind_nat_and_answers_for_no_other_region() -> None:
    port = free_port(udp=True)
    settings = region_config("beacon.interval=100ms", f"beacon.listen=0.0.0.0:{port}").beacon
    client = Mock()
    monitor = NetworkMonitor("eu", settings, SystemClock(), SystemIds(), random.Random(1))
    await monitor.start(lambda: [client])
    try:
        own = Named(region="eu", address="127.0.0.1:9")
        other = Named(region="us", address=f"localhost:{port}")
        monitor.set_beacons(Beacons(beacons=(own, other)))

        def samples() -> dict[str, int]:
            reports = [call.args[1] for call in client.method_calls[-1:]]
            return {trip.region: trip.samples for each in reports for trip in each.round_trips}

        await eventually(lambda: samples().get("eu", 0) >= 3, what="round trips to itself")
        assert "us" not in samples()
        assert await measure_rtt_us(other.address, NONCE, now_ns, 5.0) is not None
    finally:
        await monitor.stop()


@pytest.mark.parametrize(
    ("listen", "host"), [("0.0.0.0", "127.0.1.1"), ("[::]", "127.0.1.1"), ("[::]", "[::1]")]
)
async def test_beacon_answers_at_each_address_of_its_machine(listen: str, host: str) -> None:
    created = BeaconServer(SystemClock(), f"{listen}:0", 400)
    try:
        if listen == "[::]":
            socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    await created.start()
    try:
        assert await measure_rtt_us(f"{host}:{created.port}", NONCE, now_ns, 5.0) is not None
    finally:
        await created.stop()
