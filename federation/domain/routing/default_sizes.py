"""Finds the node classes that decide a task's default sizes, once for each scheduling class."""

from collections.abc import Sequence

import numpy as np

from federation.domain.membership.fleet import Fleet
from federation.domain.routing import fitting
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.vectorized.slices import BIT, Bits
from intertie.model.pool import NodeClass
from intertie.model.spec import TaskSpec
from intertie.model.validate import resource_requests
from serverlib.rules.capability.sizing import deciding_classes, smallest_classes

_LASTING_FILTERS = BIT["placement"] | BIT["residency"] | BIT["capability"]
_MAX_REGIONS = 64
"""Bounds the work for each scheduling class."""
_MAX_CACHED = 1_024


class SizingClasses:
    """Remembers each result until the capacity of a region, or the choice of regions, changes."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._cached: dict[SchedulingClass, tuple[object, list[list[NodeClass]]]] = {}

    def of(
        self,
        spec: TaskSpec,
        smallest: SchedulingClass,
        regions: Sequence[str],
        fails: Bits,
        named: set[str],
    ) -> list[list[NodeClass]]:
        """Return the node classes for each variant of a spec.

        Args:
            spec: Has unstated sizes.
            smallest: The class of the spec with the smallest sizes.
            regions: The region of each row of `fails`.
            fails: The filters that each region fails for `smallest`.
            named: The regions that the sizes must suit in any case.
        """
        allowed_rows = np.flatnonzero((fails & _LASTING_FILTERS) == 0)[:_MAX_REGIONS].tolist()
        feasible_rows = np.flatnonzero(fails == 0)[:_MAX_REGIONS].tolist()
        inputs = (self._fleet.capacity_revision, allowed_rows, feasible_rows, named)
        cached = self._cached.get(smallest)
        if cached is not None and cached[0] == inputs:
            return cached[1]
        members = self._fleet.members
        feasible = {regions[row] for row in feasible_rows}
        names = ({regions[row] for row in allowed_rows} | feasible | named) & members.keys()
        result = []
        for stated, request in zip(resource_requests(spec), smallest.requests, strict=True):
            suitable = {
                name: [c for c in members[name].classes if fitting.fits(request, c)]
                for name in names
            }
            deciding = deciding_classes(request, suitable, feasible, named)
            result.append(smallest_classes(stated, deciding))
        if len(self._cached) >= _MAX_CACHED:
            self._cached.clear()
        self._cached[smallest] = (inputs, result)
        return result
