"""I22: a finished departure loses nothing.

In the commit in which a region leaves, a member has each item that the region had. At the end of
the history, the API still sends the readers of such an item to a member that has it. Damage in
that member is no fault of the departure.
"""

from types import NoneType

from federation.domain.membership.registry import RegionRecord
from federation.domain.rows import DONE, LIVE
from intertie.base.values import changed
from intertie.model.spec import TaskSpec
from intertie.model.states import RegionState
from intertie.model.task import Task
from tests.simulator.checkers.data.items import DataChecker, listed_items
from tests.simulator.engine.history import Committed


class DepartureChecker(DataChecker):
    """Looks for data that only the regions that have left can serve."""

    invariants = ("I22",)
    row_types = frozenset({Task, TaskSpec, RegionRecord, NoneType})

    def __init__(self, federation: str) -> None:
        super().__init__(federation)
        self._tasks: dict[tuple[str, str], object] = {}
        self._specs: dict[str, TaskSpec] = {}

    def _on_commit(self, entry: Committed) -> None:
        if entry.store != self._federation:
            return
        for kind, key, row in entry.rows:
            if kind in (LIVE, DONE):
                self._tasks[kind, key] = row
            elif isinstance(row, TaskSpec):
                self._specs[key] = row
        left_before = self._in_state(RegionState.LEFT)
        super()._on_commit(entry)
        for region in sorted(self._in_state(RegionState.LEFT) - left_before):
            self._check_departure(entry.at_ms, region)

    def _check_departure(self, at_ms: int, region: str) -> None:
        self.occurrences["departure finished"] += 1
        left = self._in_state(RegionState.LEFT)
        for task in self._tasks.values():
            if not isinstance(task, Task):
                continue
            for item in listed_items(changed(task, spec=task.spec or self._specs[task.spec_ref])):
                stored_in = self._stored_in(item)
                if region not in stored_in:
                    continue
                self.occurrences[f"departure with {item.label}"] += 1
                if stored_in | self._damaged_in(item) <= left:
                    self.fail("I22", at_ms, f"{region} has left with {item}")

    def finish(self, at_ms: int) -> None:
        """Check that readers find what was handed over."""
        left = self._in_state(RegionState.LEFT)
        for item in self._listed_items():
            stored_in = self._stored_in(item)
            members = (stored_in | self._damaged_in(item)) - left
            if stored_in & left and members.isdisjoint(item.read_from):
                text = f"{item} is read from {list(item.read_from)}, and is in {sorted(stored_in)}"
                self.fail("I22", at_ms, f"{text}, but {sorted(left)} left")
