"""Spread the members of an array over regions (`placement.spread`).

Each member that enters the queue prefers the feasible region with the fewest other members. As with
`placement.prefer`, it goes elsewhere if that region offers nothing for `placement.spill_after`.
"""

from collections import Counter

from federation.domain.effects import EffectBuffer
from federation.domain.routing.router import Router
from federation.domain.task_state.lifecycle import spec_of
from intertie.model.task import Task


class RegionSpread:
    """Counts the members of each array by the region that they have or wait for."""

    def __init__(self, effects: EffectBuffer, router: Router) -> None:
        self._effects = effects
        self._router = router
        self._regions: dict[str, str] = {}
        self._counts: Counter[tuple[str, str]] = Counter()

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Count a member in the region of its run."""
        if not (after.group and spec_of(after).placement.spread):
            return
        if after.is_final:
            self._place(after, "")
        elif before is None or before.region != after.region:
            self._place(after, after.region)

    def choose(self, task: Task) -> None:
        """Choose the region that a pending member prefers."""
        placement = spec_of(task).placement
        if not (task.group and placement.spread):
            return
        self._place(task, "")
        router = self._router
        candidates = router.candidate_set(router.classes.of_task(task), self._effects.now)
        free = {router.regions[row]: candidates.free[row] for row in candidates.rows.tolist()}

        def rank(region: str) -> tuple[bool, bool, int, float]:
            is_full = free[region] < 1 and not placement.spill_after
            members = self._counts[task.group, region]
            return region not in placement.prefer, is_full, members, -free[region]

        self._place(task, min(free, key=rank, default=""))

    def region_of(self, task: Task) -> str:
        """Return the region that a member has or prefers, or ""."""
        return self._regions.get(task.id, "")

    def _place(self, member: Task, region: str) -> None:
        if previous := self._regions.pop(member.id, ""):
            self._counts[member.group, previous] -= 1
            if not self._counts[member.group, previous]:
                del self._counts[member.group, previous]
        if region:
            self._regions[member.id] = region
            self._counts[member.group, region] += 1
