"""Round trips and bandwidths as the router reads them: what was measured, else declared.

A bound is held by what the origin itself measured. Where it measured nothing, what the other side
measured backwards is an estimate, for a region could make itself look near by it; what the
federation's operator declared is one too. Last, coordinates estimate what neither knows: those
that fit the measurements of regions that have enough, and those on the map. What was not measured
of late is not known any more.

Bandwidth is towards a region from the federation, by the transfers that its tasks needed.
"""

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass

from federation.domain.routing.latency import Estimated, Latencies, Measured
from intertie.latency import Matrix, Measurement, Stats, estimated_ms
from intertie.latency.coordinates import LEAST_NEIGHBOURS, NOWHERE, fit
from intertie.model.federation_session import BandwidthReport, RttReport
from intertie.model.position import Position, position
from intertie.ports import Clock

MS = 1_000_000
SWEEP_NS = 1_000_000_000
"""Old measurements are looked for once in so long, at most."""
FIT_EVERY_S = 60.0
"""Coordinates are fitted once in so long, and only if somebody asks for a missing pair."""


BANDWIDTH_KEEP_NS = 24 * 3_600_000_000_000
"""Age at which a bandwidth is forgotten: transfers come with tasks, not by the clock."""


@dataclass(frozen=True, slots=True)
class Arrived:
    """How fast data came to a region, and when the newest transfer in it ended, on our clock."""

    bytes_per_s: int
    at_ns: int


class Distances:
    """See the module's text; a `Latencies`.

    Args:
        clock: time.
        declared: what is known besides; bandwidths too.
        keep_ms: age at which a measurement is forgotten.
    """

    def __init__(self, clock: Clock, declared: Latencies, keep_ms: int) -> None:
        self._clock = clock
        self._declared = declared
        self._keep_ms = keep_ms
        self._matrix = Matrix()
        self._swept_ns = 0
        self._coordinates = NOWHERE
        self._asked = False
        self._fits = 0
        self._places: dict[str, Position] = {}
        self._arrived: dict[str, Arrived] = {}
        self._changes = 0

    def placed(self, region: str, coordinates: str) -> None:
        """Keep where a region says that it is."""
        found = position(coordinates)
        if found is not None and self._places.get(region) != found:
            self._places[region] = found
            self._changes += 1

    def heard(self, origin: str, report: RttReport | BandwidthReport) -> None:
        """Keep what a region measured, instead of what it measured before."""
        if isinstance(report, BandwidthReport):
            self._transferred(origin, report)
            return
        stats = {
            trip.region: Stats(
                p50_us=trip.p50_us,
                p95_us=trip.p95_us,
                samples=trip.samples,
                lost=trip.lost,
                age_ms=trip.age_ms,
            )
            for trip in report.round_trips
            if trip.age_ms <= self._keep_ms
        }
        self._matrix = self._matrix.heard(origin, stats, self._clock.now().boot_ns)

    def _transferred(self, region: str, report: BandwidthReport) -> None:
        """To two digits: candidate sets are made again for what changes, not for what trembles."""
        at_ns = self._clock.now().boot_ns - report.age_ms * MS
        before, known = self._arrived.get(region), int(float(f"{report.bytes_per_s:.1e}"))
        self._arrived[region] = Arrived(known, at_ns)
        self._changes += before is None or before.bytes_per_s != known

    @property
    def revision(self) -> int:
        """As in `Latencies`."""
        now_ns = self._clock.now().boot_ns
        if now_ns - self._swept_ns >= SWEEP_NS:
            self._swept_ns = now_ns
            self._matrix = self._matrix.fresh(now_ns, self._keep_ms)
        return self._matrix.revision + self._declared.revision + self._fits + self._changes

    def p95(self, origin: str, region: str) -> Measured | Estimated | None:
        """As in `Latencies`."""
        found = self._matrix.get(origin, region)
        if found is not None:
            age_ms = found.age_ms(self._clock.now().boot_ns)
            return Measured(found.stats.p95_us / 1000, age_ms)
        declared = self._declared.p95(origin, region)
        if declared is not None:
            return declared
        back = self._matrix.get(region, origin)
        if back is not None:
            return Estimated(back.stats.p95_us / 1000)
        return self._from_coordinates(origin, region)

    def _from_coordinates(self, origin: str, region: str) -> Estimated | None:
        self._asked = True
        estimate_ms = self._coordinates.rtt_ms(origin, region)
        if estimate_ms is not None:
            return Estimated(estimate_ms)
        one, other = self._places.get(origin) or position(origin), self._places.get(region)
        if one is None or other is None:
            return None
        return Estimated(estimated_ms(one, other))

    async def refit(self) -> int:
        """Fit coordinates to what is measured now, if somebody asked for a missing pair since.

        A fit of hundreds of regions takes seconds of a thread; until then the last ones count.
        """
        rows = self._matrix.rows
        if not self._asked or len(rows) <= LEAST_NEIGHBOURS:
            return 0
        self._asked = False
        pairs = {(a, b): m.stats.p95_us / 1000 for a, row in rows.items() for b, m in row.items()}
        self._coordinates = await asyncio.to_thread(fit, pairs, self._coordinates)
        self._fits += 1
        return 0

    def bandwidth(self, region: str) -> float | None:
        """As in `Latencies`."""
        found = self.arrived(region)
        return self._declared.bandwidth(region) if found is None else float(found.bytes_per_s)

    def arrived(self, region: str) -> Arrived | None:
        """What was measured towards a region; None if nothing, or too long ago."""
        found = self._arrived.get(region)
        if found is None or self._clock.now().boot_ns - found.at_ns > BANDWIDTH_KEEP_NS:
            return None
        return found

    def pairs(self, regions: Iterable[str]) -> list[tuple[str, str, Measurement | None]]:
        """Every ordered pair of these regions, measured of late or not."""
        assert self.revision >= 0, "asked for, so that what is old is gone"
        return self._matrix.pairs(regions)
