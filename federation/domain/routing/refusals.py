"""Avoid regions that offer resources and then refuse the runs (docs/reference/routing.md).

An avoided region is asked only if no other region passes the filters. A lower weight would not be
enough, because a region that runs nothing is always free, and so makes the best offer.
Nothing here is stored: after a restart, a few refusals rebuild it.
"""

from collections import Counter
from dataclasses import dataclass, field

from federation.domain.routing.scheduling_class import SchedulingClass
from intertie.base.interfaces import NS_PER_S
from intertie.model.states import FailureClass

START_FAILURES = frozenset({FailureClass.INTERNAL, FailureClass.ENVIRONMENT})
"""Failures that count as a refusal if they happen before the program starts."""
REPEATED = 3
"""After this many refusals in a row, all tasks of a project avoid the region."""
AVOID_NS = 120 * NS_PER_S
"""The longest time for which a refusal has an effect. It exceeds the longest backoff of a task."""
_REPORT_NS = 600 * NS_PER_S
_MAX_CLASSES = 10_000


@dataclass(slots=True)
class RefusalSeries:
    """The refusals of a region since it last started a run. `last_ns` is boot time."""

    by_project: Counter[str] = field(default_factory=Counter)
    last_ns: int = 0
    last_reason: str = ""

    def applies_to(self, project: str) -> bool:
        """Return whether a project should avoid the region.

        A project can provoke refusals, so others follow it only if a second project agrees.
        """
        affected = {name for name, count in self.by_project.items() if count >= REPEATED}
        return project in affected or len(affected) > 1


class RegionRefusals:
    """The recent refusals of all regions."""

    def __init__(self) -> None:
        self._series: dict[str, RefusalSeries] = {}
        self._until_ns: dict[SchedulingClass, dict[str, int]] = {}

    def record(
        self, scheduling_class: SchedulingClass, region: str, reason: str, backoff: int, now_ns: int
    ) -> None:
        """Record a refusal. The class avoids the region for longer than the task's `backoff`."""
        series = self._series.setdefault(region, RefusalSeries())
        series.by_project[scheduling_class.project] += 1
        series.last_ns = now_ns
        series.last_reason = reason
        if len(self._until_ns) >= _MAX_CLASSES:
            del self._until_ns[next(iter(self._until_ns))]
        until_ns = self._until_ns.setdefault(scheduling_class, {})
        duration_ns = min(NS_PER_S << min(backoff, 10), AVOID_NS)
        until_ns[region] = max(now_ns + duration_ns, until_ns.get(region, 0))

    def on_run_started(self, region: str) -> None:
        """End a region's series of refusals."""
        self._series.pop(region, None)

    def avoided(self, scheduling_class: SchedulingClass, now_ns: int) -> dict[str, int]:
        """Return the regions that a class avoids now, and until when (boot_ns)."""
        own = self._until_ns.get(scheduling_class, {})
        regions = {region: until_ns for region, until_ns in own.items() if now_ns < until_ns}
        for region, series in self._series.items():
            until_ns = series.last_ns + AVOID_NS
            if now_ns < until_ns and series.applies_to(scheduling_class.project):
                regions[region] = max(until_ns, regions.get(region, 0))
        return regions

    def repeated(self, region: str, now_ns: int) -> RefusalSeries | None:
        """Return a region's series if it is long and recent enough to report."""
        series = self._series.get(region)
        if series is None or now_ns > series.last_ns + _REPORT_NS:
            return None
        return series if series.by_project.total() >= REPEATED else None
