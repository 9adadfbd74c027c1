"""Measure round-trip times from this machine to the regions by probing their beacons.

A region whose beacon does not respond is omitted, so it counts as unmeasured.
"""

import asyncio
from collections.abc import Iterable, Mapping

from intertie.base.clock import SystemClock, SystemIds
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.spec import HERE, Latency, MeasuredRtt, TaskSpec
from intertie.model.validate.limits import MAX_MEASURED
from intertie.rules.latency.stats import Stats
from intertie.rules.latency.window import Window
from intertie.transport.beacon_probe import measure_rtt_us

PROBES = 20
"""With 20 probes, the 95th percentile is the second longest round trip."""
PROBE_INTERVAL_S, TIMEOUT_S = 0.05, 2.0
MS = 1_000


async def measure(beacons: Mapping[str, str]) -> dict[str, Stats]:
    """Probe beacons (region ID to host:port) concurrently. Takes one to three seconds."""
    measurements = await asyncio.gather(*(_probe(address) for address in beacons.values()))
    return {r: stats for r, stats in zip(beacons, measurements, strict=True) if stats is not None}


async def _probe(address: str) -> Stats | None:
    clock, ids = SystemClock(), SystemIds()

    async def probe_once(number: int) -> int | None:
        await asyncio.sleep(number * PROBE_INTERVAL_S)
        nonce = bytes.fromhex(ids.token_hex(16))
        return await measure_rtt_us(address, nonce, lambda: clock.now().boot_ns, TIMEOUT_S)

    trips = await asyncio.gather(*(probe_once(number) for number in range(PROBES)))
    now_ns = clock.now().boot_ns
    window = Window(PROBES, keep_ms=MS)
    for trip_us in trips:
        window.add(now_ns, trip_us)
    return window.stats(now_ns)


def needs_measuring(spec: TaskSpec) -> bool:
    """Return whether the spec has `latency.origin: here` and no measurements yet."""
    latency = spec.latency
    return latency is not None and latency.origin == HERE and not latency.measured


def with_measurements(spec: TaskSpec, measurements: Mapping[str, Stats]) -> TaskSpec:
    """Return the spec with the given round-trip times in `latency.measured`.

    Raises:
        IntertieError: UNREACHABLE if no beacon responded.
    """
    assert spec.latency is not None, "the spec has no latency limit"
    if not measurements:
        raise error(
            Reason.UNREACHABLE,
            "Cannot measure latency: no region's beacon responds from this machine.",
            remedy=(
                "Set latency.origin to the nearest region. To see which beacons respond, run "
                "`intertie region rtt --from here`."
            ),
        )
    return changed(spec, latency=_add_measurements(spec.latency, sorted(measurements.items())))


def _add_measurements(latency: Latency, measurements: Iterable[tuple[str, Stats]]) -> Latency:
    trips = (MeasuredRtt(region=r, p95=-(-stats.p95_us // MS)) for r, stats in measurements)
    return changed(latency, measured=tuple(trips)[:MAX_MEASURED])
