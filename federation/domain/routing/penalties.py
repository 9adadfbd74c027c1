"""Penalize regions that have recently had no offer for a scheduling class, or failed its runs.

A penalized region is sampled less often but never excluded, because its state may have changed.
Penalties decay and are not stored. `refusals.py` handles regions that refuse an assigned run.
"""

from collections.abc import Mapping

from federation.domain.routing.scheduling_class import SchedulingClass

HALF_LIFE_NS = 10_000_000_000
MIN_PENALTY = 0.01
"""A penalty below this value is dropped."""
MAX_CLASSES = 10_000


class RegionPenalties:
    """The penalty and the time of its last update, by class and region."""

    def __init__(self) -> None:
        self._by_class: dict[SchedulingClass, dict[str, tuple[float, int]]] = {}

    def record(self, scheduling_class: SchedulingClass, region: str, now_ns: int) -> None:
        """Record a rejection. Penalties of consecutive rejections add up."""
        assert region, "the region name is empty"
        if len(self._by_class) >= MAX_CLASSES:
            self._by_class.clear()
        regions = self._by_class.setdefault(scheduling_class, {})
        regions[region] = (1.0 + _decayed(regions.get(region), now_ns), now_ns)

    def clear(self, scheduling_class: SchedulingClass, region: str) -> None:
        """Clear the penalty of a region that has accepted a task of the scheduling class."""
        regions = self._by_class.get(scheduling_class)
        if regions is not None:
            regions.pop(region, None)

    def factors(self, scheduling_class: SchedulingClass, now_ns: int) -> Mapping[str, float]:
        """Return the factors for the weights of penalized regions."""
        regions = self._by_class.get(scheduling_class)
        if not regions:
            return {}
        penalties = {region: _decayed(entry, now_ns) for region, entry in regions.items()}
        for region, penalty in penalties.items():
            if penalty < MIN_PENALTY:
                del regions[region]
        if not regions:
            del self._by_class[scheduling_class]
        return {r: 1.0 / (1.0 + 9.0 * s) for r, s in penalties.items() if s >= MIN_PENALTY}


def _decayed(entry: tuple[float, int] | None, now_ns: int) -> float:
    if entry is None:
        return 0.0
    penalty, since_ns = entry
    assert now_ns >= since_ns, "the boot clock never goes back"
    return float(penalty * 2.0 ** (-(now_ns - since_ns) / HALF_LIFE_NS))
