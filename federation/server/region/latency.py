"""Round-trip times and bandwidths for the router (docs/tasks/latency.md).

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

from federation.domain.membership.distance import estimated_ms
from federation.domain.membership.locations import LocationConflict, find_conflicts
from federation.domain.membership.rtt_matrix import Matrix, RttMeasurement
from federation.domain.routing.coordinates import MIN_NEIGHBOURS, NO_COORDINATES, fit
from federation.domain.routing.latency import Estimated, Latencies, Measured
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.model.position import Position, parse_position
from intertie.rules.latency.stats import Stats
from serverlib.model.federation_session import BandwidthReport, RttReport

SWEEP_INTERVAL_NS = 1_000_000_000
"""Minimum interval between scans for expired measurements."""
FIT_INTERVAL_S = 60.0
"""Interval between fits of network coordinates. A fit runs only if an estimate was requested."""


BANDWIDTH_MAX_AGE_NS = 24 * 3_600_000_000_000
"""Maximum age of a bandwidth measurement. It is long because transfers occur only with tasks."""


@dataclass(frozen=True, slots=True)
class BandwidthSample:
    """A region's measured bandwidth, and the local boot time of its latest transfer."""

    bytes_per_s: int
    at_ns: int


class LatencyTracker:
    """Combines measured, declared and estimated values. Implements `Latencies`.

    Args:
        clock: Ages the measurements.
        declared: The round-trip times and bandwidths that the operator declared.
        max_age_ms: Age after which a round-trip measurement is discarded.
    """

    def __init__(self, clock: Clock, declared: Latencies, max_age_ms: int) -> None:
        self._clock = clock
        self._declared = declared
        self._max_age_ms = max_age_ms
        self._matrix = Matrix()
        self._swept_ns = 0
        self._expires_ns: dict[str, int] = {}
        """When the oldest measurement of each origin's last report expires."""
        self._coordinates = NO_COORDINATES
        self._needs_fit = False
        self._fits = 0
        self._positions: dict[str, Position] = {}
        self._parse_bandwidths: dict[str, BandwidthSample] = {}
        self._changes = 0

    def set_position(self, region: str, coordinates: str) -> None:
        """Record the geographic coordinates that a region reports. Empty text withdraws them."""
        parsed = parse_position(coordinates)
        self._changes += self._positions.pop(region, None) != parsed
        if parsed is not None:
            self._positions[region] = parsed

    def on_report(self, origin: str, report: RttReport | BandwidthReport) -> None:
        """Replace a region's measurements with those in a new report."""
        if isinstance(report, BandwidthReport):
            self._on_bandwidth(origin, report)
            return
        stats = {
            trip.region: Stats(
                p50_us=trip.p50_us,
                p95_us=trip.p95_us,
                samples=trip.samples,
                lost=trip.lost,
                age_ms=trip.age_ms,
                min_us=trip.min_us,
            )
            for trip in report.round_trips
            if trip.age_ms <= self._max_age_ms
        }
        now_ns = self._clock.now().boot_ns
        self._matrix = self._matrix.with_row(origin, stats, now_ns)
        oldest_ms = max((each.age_ms for each in stats.values()), default=0)
        self._expires_ns[origin] = now_ns + (self._max_age_ms - oldest_ms) * NS_PER_MS

    def _on_bandwidth(self, region: str, report: BandwidthReport) -> None:
        """Round to two significant digits, so that noise does not invalidate the router's cache."""
        at_ns = self._clock.now().boot_ns - report.age_ms * NS_PER_MS
        before, rounded = (
            self._parse_bandwidths.get(region),
            int(float(f"{report.bytes_per_s:.1e}")),
        )
        self._parse_bandwidths[region] = BandwidthSample(rounded, at_ns)
        self._changes += before is None or before.bytes_per_s != rounded

    @property
    def revision(self) -> int:
        """See `Latencies.revision`."""
        now_ns = self._clock.now().boot_ns
        if now_ns - self._swept_ns >= SWEEP_INTERVAL_NS:
            self._swept_ns = now_ns
            # The scan visits every pair of regions, so skip it while all rows are fresh.
            if any(self._expires_ns[origin] <= now_ns for origin in self._matrix.rows):
                self._matrix = self._matrix.without_stale(now_ns, self._max_age_ms)
        return self._matrix.revision + self._declared.revision + self._fits + self._changes

    def p95(self, origin: str, region: str) -> Measured | Estimated | None:
        """See `Latencies.p95`."""
        measured = self._matrix.get(origin, region)
        if measured is not None:
            age_ms = measured.age_ms(self._clock.now().boot_ns)
            return Measured(measured.stats.p95_us / 1000, age_ms)
        declared = self._declared.p95(origin, region)
        if declared is not None:
            return declared
        reverse = self._matrix.get(region, origin)
        if reverse is not None:
            return Estimated(reverse.stats.p95_us / 1000)
        return self._from_coordinates(origin, region)

    def _from_coordinates(self, origin: str, region: str) -> Estimated | None:
        self._needs_fit = True
        estimate_ms = self._coordinates.rtt_ms(origin, region)
        if estimate_ms is not None:
            return Estimated(estimate_ms)
        one, other = (
            self._positions.get(origin) or parse_position(origin),
            self._positions.get(region),
        )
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
        if not self._needs_fit or len(rows) <= MIN_NEIGHBOURS:
            return 0
        self._needs_fit = False
        pairs = {(a, b): m.stats.p95_us / 1000 for a, row in rows.items() for b, m in row.items()}
        self._coordinates = await asyncio.to_thread(fit, pairs, self._coordinates)
        self._fits += 1
        return 0

    def bandwidth(self, region: str) -> float | None:
        """See `Latencies.bandwidth`."""
        measured = self.measured_bandwidth(region)
        return self._declared.bandwidth(region) if measured is None else float(measured.bytes_per_s)

    def declared_bandwidth(self, region: str) -> float | None:
        """See `Latencies.declared_bandwidth`."""
        return self._declared.bandwidth(region)

    def measured_bandwidth(self, region: str) -> BandwidthSample | None:
        """Return a region's measured bandwidth, or None if there is no recent measurement."""
        measured = self._parse_bandwidths.get(region)
        if measured is None or self._clock.now().boot_ns - measured.at_ns > BANDWIDTH_MAX_AGE_NS:
            return None
        return measured

    def pairs(self, regions: Iterable[str]) -> list[tuple[str, str, RttMeasurement | None]]:
        """Return every ordered pair of the regions, with its measurement if it has one."""
        assert self.revision >= 0, "reading the revision drops expired measurements"
        return self._matrix.pairs(regions)

    def location_conflicts(self, regions: Iterable[str]) -> dict[str, list[LocationConflict]]:
        """Return the impossible round trips among the regions. See `find_conflicts`."""
        assert self.revision >= 0, "reading the revision drops expired measurements"
        positions = {id_: self._positions[id_] for id_ in regions if id_ in self._positions}
        return find_conflicts(self._matrix, positions)
