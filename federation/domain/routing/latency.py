"""The router's read-only view of round-trip times and bandwidths.

An unmeasured pair has no value, and it fails any latency limit (docs/tasks/latency.md).
"""

from bisect import bisect_left
from collections.abc import Mapping
from typing import Protocol

from intertie.base.values import Value
from intertie.model.spec import HERE, Latency, MeasuredRtt


class Measured(Value, frozen=True):
    """A p95 round-trip time measured with beacons. `age_ms` is the age of the newest probe."""

    p95_ms: float
    age_ms: int = 0


class Estimated(Value, frozen=True):
    """A p95 round-trip time that was derived without probing this pair."""

    p95_ms: float


class Latencies(Protocol):
    """Round-trip times from origins (region IDs or `latitude,longitude`) to regions."""

    @property
    def revision(self) -> int:
        """A number that increases with every change. It invalidates cached candidate sets."""
        ...

    def p95(self, origin: str, region: str) -> Measured | Estimated | None:
        """Return the round-trip time from an origin to a region, or None if it is unknown."""
        ...

    def bandwidth(self, region: str) -> float | None:
        """Return the measured or declared bandwidth to a region in bytes per second, or None."""
        ...

    def declared_bandwidth(self, region: str) -> float | None:
        """Return the bandwidth that the federation's operator has declared, or None."""
        ...


class KnownLatencies(Value, frozen=True):
    """A fixed table of latencies, for tests and for federations that do not measure."""

    pairs: Mapping[tuple[str, str], Measured | Estimated]
    bandwidths: Mapping[str, float]
    revision: int = 0

    def p95(self, origin: str, region: str) -> Measured | Estimated | None:
        """Return the round-trip time of a pair, if the table has it."""
        return self.pairs.get((origin, region))

    def bandwidth(self, region: str) -> float | None:
        """Return the bandwidth to a region, if the table has it."""
        return self.bandwidths.get(region)

    def declared_bandwidth(self, region: str) -> float | None:
        """See `Latencies.declared_bandwidth`."""
        return self.bandwidths.get(region)


def round_trip(bound: Latency, region: str, latencies: Latencies) -> Measured | Estimated | None:
    """Return the round-trip time from a task's origin. For `here`, use the client's measurement."""
    if bound.origin != HERE:
        return latencies.p95(bound.origin, region)
    index = bisect_left(bound.measured, region, key=_region)
    if index == len(bound.measured) or bound.measured[index].region != region:
        return None
    return Measured(float(bound.measured[index].p95))


def _region(rtt: MeasuredRtt) -> str:
    return rtt.region


UNMEASURED = KnownLatencies({}, {})
"""An empty table."""
