"""Find regions whose declared coordinates contradict a measured round trip.

Two regions conflict if the shortest round trip that either measures is shorter than light in fiber
needs between their coordinates. A conflict does not tell which of them is wrong, and a region can
avoid one by delaying its answers. So conflicts are only reported, and never affect routing.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from federation.domain.membership.distance import KM_PER_MS, distance_km
from federation.domain.membership.rtt_matrix import Matrix
from intertie.model.position import Position

TOLERANCE_KM = 200.0
"""Coordinates may name a city, or be rounded to whole degrees, which moves each by up to 79 km."""


class LocationConflict(NamedTuple):
    """A round trip that `origin` has measured to `region`, and the distance that they declare."""

    origin: str
    region: str
    rtt_ms: float
    distance_km: float

    @property
    def light_ms(self) -> float:
        """The round trip of light in fiber over the distance."""
        return 2 * self.distance_km / KM_PER_MS


def find_conflicts(
    matrix: Matrix, positions: Mapping[str, Position]
) -> dict[str, list[LocationConflict]]:
    """Return the conflicts among the regions in `positions`, by the region to check first.

    That is the region of a pair that conflicts with more regions, or else the one that measured.
    So one region with false coordinates or false reports is one entry, however many it affects.
    """
    conflicts = list(_conflicts(matrix, positions))
    pairs = {frozenset((each.origin, each.region)) for each in conflicts}
    counts = Counter(region for pair in pairs for region in pair)
    suspects: dict[frozenset[str], str] = {}
    by_suspect = defaultdict(list)
    for conflict in conflicts:
        pair = (conflict.origin, conflict.region)
        # `max` prefers the origin in a tie. Both directions of a pair go into the same entry.
        suspect = suspects.setdefault(frozenset(pair), max(pair, key=counts.__getitem__))
        by_suspect[suspect].append(conflict)
    return dict(by_suspect)


def _conflicts(matrix: Matrix, positions: Mapping[str, Position]) -> Iterator[LocationConflict]:
    for origin, position in sorted(positions.items()):
        for region, measurement in matrix.rows.get(origin, {}).items():
            if region not in positions:
                continue
            # A region that reports no minimum still reports the median, which is never shorter.
            rtt_ms = (measurement.stats.min_us or measurement.stats.p50_us) / 1000
            declared_km = distance_km(position, positions[region])
            if rtt_ms / 2 * KM_PER_MS < declared_km - TOLERANCE_KM:
                yield LocationConflict(origin, region, rtt_ms, declared_km)
