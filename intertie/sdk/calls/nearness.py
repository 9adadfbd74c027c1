"""How far regions are from here: the client probes their beacons, as regions do each other's.

A region whose beacon does not answer is left out: it is unmeasured, never near.
"""

import asyncio
from collections.abc import Iterable, Mapping

from intertie.clock import SystemClock, SystemIds
from intertie.errors import Reason, error
from intertie.latency import Stats, Window
from intertie.model.spec import HERE, Latency, MeasuredRtt, TaskSpec
from intertie.model.validate.limits import MAX_MEASURED
from intertie.transport.beacons.probe import measure_rtt_us
from intertie.values import changed

PROBES = 20
"""The 95th percentile of so many is the longest but one."""
EVERY_S, TIMEOUT_S = 0.05, 2.0
MS = 1_000


async def measure(beacons: Mapping[str, str]) -> dict[str, Stats]:
    """Probe beacons at host:port, by region, all at once; takes one to three seconds."""
    found = await asyncio.gather(*(_probe(address) for address in beacons.values()))
    return {r: stats for r, stats in zip(beacons, found, strict=True) if stats is not None}


async def _probe(address: str) -> Stats | None:
    clock, ids = SystemClock(), SystemIds()

    async def one(number: int) -> int | None:
        await asyncio.sleep(number * EVERY_S)
        nonce = bytes.fromhex(ids.token_hex(16))
        return await measure_rtt_us(address, nonce, lambda: clock.now().boot_ns, TIMEOUT_S)

    trips = await asyncio.gather(*(one(number) for number in range(PROBES)))
    now_ns = clock.now().boot_ns
    window = Window(PROBES, keep_ms=MS)
    for trip_us in trips:
        window.add(now_ns, trip_us)
    return window.stats(now_ns)


def needs_measuring(spec: TaskSpec) -> bool:
    """Whether a spec is bound to this place, and nobody has measured from it yet."""
    bound = spec.latency
    return bound is not None and bound.origin == HERE and not bound.measured


def measured(spec: TaskSpec, found: Mapping[str, Stats]) -> TaskSpec:
    """The spec with what was measured from here.

    Raises:
        IntertieError: UNREACHABLE if no beacon answered.
    """
    assert spec.latency is not None, "only a bound needs measurements"
    if not found:
        raise error(
            Reason.UNREACHABLE,
            "No region's beacon answers from here, so nobody knows how far the regions are.",
            remedy="Name the region that is nearest to you as latency.origin; `intertie region rtt"
            " --from here` shows what answers.",
        )
    return changed(spec, latency=_with(spec.latency, sorted(found.items())))


def _with(bound: Latency, found: Iterable[tuple[str, Stats]]) -> Latency:
    trips = (MeasuredRtt(region=r, p95=-(-stats.p95_us // MS)) for r, stats in found)
    return changed(bound, measured=tuple(trips)[:MAX_MEASURED])
