"""The federation's matrix of round-trip times between regions.

Each row holds one region's measurements and only that region can update it, so a region cannot make
itself look close to others. The two directions of a pair are stored separately. Unmeasured pairs
are absent and never count as close.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from intertie.base.interfaces import NS_PER_MS
from intertie.rules.latency.stats import Stats


@dataclass(frozen=True, slots=True)
class RttMeasurement:
    """Statistics of a pair, and the time of the last answered probe on the local boot clock."""

    stats: Stats
    at_ns: int

    def age_ms(self, now_ns: int) -> int:
        """Return the time since the last answered probe."""
        return max(0, (now_ns - self.at_ns) // NS_PER_MS)


Row = Mapping[str, RttMeasurement]


@dataclass(frozen=True, slots=True)
class Matrix:
    """Measurements by origin, then by destination. `revision` increases when a p95 changes."""

    revision: int = 0
    rows: Mapping[str, Row] = field(default_factory=dict)

    def get(self, origin: str, region: str) -> RttMeasurement | None:
        """Return the measurement from `origin` to `region`, or None."""
        return self.rows.get(origin, {}).get(region)

    def with_row(self, origin: str, stats: Mapping[str, Stats], now_ns: int) -> Matrix:
        """Return the matrix with the row of `origin` replaced."""
        row = {
            region: RttMeasurement(s, now_ns - s.age_ms * NS_PER_MS) for region, s in stats.items()
        }
        return _replace_row(self, origin, row)

    def without_stale(self, now_ns: int, keep_ms: int) -> Matrix:
        """Return the matrix without measurements older than `keep_ms`."""
        matrix = self
        for origin, row in self.rows.items():
            left = {region: m for region, m in row.items() if m.age_ms(now_ns) <= keep_ms}
            if len(left) < len(row):
                matrix = _replace_row(matrix, origin, left)
        return matrix

    def pairs(self, regions: Iterable[str]) -> list[tuple[str, str, RttMeasurement | None]]:
        """Return every ordered pair of the regions, with its measurement or None."""
        ids = sorted(regions)
        return [(origin, region, self.get(origin, region)) for origin in ids for region in ids]


def _replace_row(matrix: Matrix, origin: str, row: Row) -> Matrix:
    before = matrix.rows.get(origin, {})
    rows = {other: old for other, old in matrix.rows.items() if other != origin}
    if row:
        rows[origin] = row
    has_changed = _p95_by_region(before) != _p95_by_region(row)
    return replace(matrix, revision=matrix.revision + has_changed, rows=rows)


def _p95_by_region(row: Row) -> dict[str, int]:
    return {region: m.stats.p95_us for region, m in row.items()}
