"""Round-trip times and bandwidths for the router (docs/latency.md).

The round-trip time from an origin to a region comes from the first available source:

1. A recent measurement by the origin. Only this counts as measured.
2. A value that the operator declared.
3. The measurement in the opposite direction. It is only an estimate, because a region could use it
   to appear closer than it is.
4. Network coordinates, fitted to the regions that have enough measurements.
5. Geographic coordinates.

Bandwidth is measured from the federation to a region, using the transfers that tasks need.
"""

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass

from federation.domain.routing.latency import Estimated, Latencies, Measured
from intertie.latency import Matrix, Measurement, Stats, estimated_ms
from intertie.latency.coordinates import LEAST_NEIGHBOURS, NOWHERE, fit
from intertie.model.federation_session import BandwidthReport, RttReport
from intertie.model.position import Position, position
from intertie.ports import NS_PER_MS, Clock

SWEEP_NS = 1_000_000_000
"""Minimum interval between scans for expired measurements."""
FIT_EVERY_S = 60.0
"""Interval between fits of network coordinates. A fit runs only if an estimate was requested."""


BANDWIDTH_KEEP_NS = 24 * 3_600_000_000_000
"""Maximum age of a bandwidth measurement. It is long because transfers occur only with tasks."""


@dataclass(frozen=True, slots=True)
class Arrived:
    """A region's measured bandwidth, and the local boot time of its latest transfer."""

    bytes_per_s: int
    at_ns: int


class Distances:
    """Combines measured, declared and estimated values. Implements `Latencies`.

    Args:
        clock: Ages the measurements.
        declared: The round-trip times and bandwidths that the operator declared.
        max_age_ms: Age after which a round-trip measurement is discarded.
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
        """Record the geographic coordinates that a region reports."""
        found = position(coordinates)
        if found is not None and self._places.get(region) != found:
            self._places[region] = found
            self._changes += 1

    def heard(self, origin: str, report: RttReport | BandwidthReport) -> None:
        """Replace a region's measurements with those in a new report."""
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
        """Round to two significant digits, so that noise does not invalidate the router's cache."""
        at_ns = self._clock.now().boot_ns - report.age_ms * NS_PER_MS
        before, known = self._arrived.get(region), int(float(f"{report.bytes_per_s:.1e}"))
        self._arrived[region] = Arrived(known, at_ns)
        self._changes += before is None or before.bytes_per_s != known

    @property
    def revision(self) -> int:
        """See `Latencies.revision`."""
        now_ns = self._clock.now().boot_ns
        if now_ns - self._swept_ns >= SWEEP_NS:
            self._swept_ns = now_ns
            self._matrix = self._matrix.fresh(now_ns, self._keep_ms)
        return self._matrix.revision + self._declared.revision + self._fits + self._changes

    def p95(self, origin: str, region: str) -> Measured | Estimated | None:
        """See `Latencies.p95`."""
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
        """Refit network coordinates if an unmeasured pair was requested since the last fit.

        With hundreds of regions a fit takes seconds, so it runs in a thread. The previous
        coordinates stay in use until it finishes. Returns 0, because it runs as a sweeper that
        deletes nothing.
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
        """See `Latencies.bandwidth`."""
        found = self.arrived(region)
        return self._declared.bandwidth(region) if found is None else float(found.bytes_per_s)

    def arrived(self, region: str) -> Arrived | None:
        """Return a region's measured bandwidth, or None if there is no recent measurement."""
        found = self._arrived.get(region)
        if found is None or self._clock.now().boot_ns - found.at_ns > BANDWIDTH_KEEP_NS:
            return None
        return found

    def pairs(self, regions: Iterable[str]) -> list[tuple[str, str, Measurement | None]]:
        """Return every ordered pair of the regions, with its measurement if it has one."""
        assert self.revision >= 0, "reading the revision drops expired measurements"
        return self._matrix.pairs(regions)
