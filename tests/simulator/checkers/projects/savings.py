"""I20: a running task moves only as docs/tasks/savings.md allows.

It is interruptible, its run has saved a checkpoint, and the destination is within its residency.
For cost or carbon, the destination is at least 15% cheaper or greener. That also depends on the
sizes and speeds of variants, and is not checked with those. Otherwise it moves at most five times.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any

from federation.domain.billing.price_changes import AnnouncedPrices
from federation.domain.routing.prices import Prices
from intertie.model.pool import Summary
from intertie.model.spec import Objective, TaskSpec
from intertie.model.task import Run, Task
from intertie.model.token import Epoch
from intertie.rules.residency.paths import check_path_bounds
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, MessageSent, NodeJoined, StoreRestored

_MAX_RATIO = 0.85
_MAX_MOVES = 5


class SavingsChecker(Checker):
    """Checks each move when the federation commits its decision."""

    invariants = ("I20",)
    row_types = frozenset({Task, TaskSpec, AnnouncedPrices})

    def __init__(self) -> None:
        super().__init__()
        self._sites: dict[str, str] = {}
        self._specs: dict[str, TaskSpec] = {}
        self._prices = Prices()
        self._intensities: defaultdict[str, set[float]] = defaultdict(set)
        """Each value that a region has sent. The federation may not have the newest."""
        self._decided: set[tuple[str, Epoch, str]] = set()
        self._arrived: set[tuple[str, Epoch]] = set()

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            NodeJoined: self._on_node_joined,
            Summary: self._on_summary,
            Committed: self._on_commit,
            StoreRestored: lambda entry: self._on_commit(entry.as_commit),
        }

    def _on_node_joined(self, entry: NodeJoined) -> None:
        self._sites[entry.region] = entry.site

    def _on_summary(self, entry: MessageSent) -> None:
        assert isinstance(entry.message, Summary), "registered for Summary only"
        if (grid := entry.message.grid) is not None:
            self._intensities[entry.source].update(point.factor for point in grid.points)

    def _on_commit(self, entry: Committed) -> None:
        earlier_prices = self._prices
        for _, key, row in entry.rows:
            if isinstance(row, AnnouncedPrices):
                self._prices = Prices(row.common, row.by_region, row.epoch, row.held)
            elif isinstance(row, TaskSpec):
                self._specs[key] = row
        for _, _, task in entry.rows:
            if not isinstance(task, Task) or (run := task.run) is None:
                continue
            self._count_arrival(task, run)
            move = (task.id, run.token.epoch, run.move_to)
            if run.move_to and move not in self._decided:
                self._decided.add(move)
                # The decision can precede a change of prices in the same commit.
                problem = self._problem(task, run, earlier_prices)
                if problem and self._problem(task, run, self._prices):
                    text = f"{task.id} moves from {run.region} to {run.move_to}, but {problem}"
                    self.fail("I20", entry.at_ms, text)

    def _count_arrival(self, task: Task, run: Run) -> None:
        has_moved = len(task.runs) > 1 and task.runs[-2].moved_to == run.region
        if has_moved and run.resumed_step and (task.id, run.token.epoch) not in self._arrived:
            self._arrived.add((task.id, run.token.epoch))
            spec = task.spec or self._specs[task.spec_ref]
            self.occurrences[f"move for {spec.objective}"] += 1

    def _problem(self, task: Task, run: Run, prices: Prices) -> str:
        spec = task.spec or self._specs[task.spec_ref]
        residency = spec.residency
        site = self._sites[run.move_to]
        if not spec.tolerance.interruptible or task.is_workspace:
            return "it may not be interrupted"
        if task.checkpoint is None or task.checkpoint.token.epoch != run.token.epoch:
            return "its run has saved nothing"
        if not check_path_bounds(site, residency.within, residency.not_within).allowed:
            return "its residency forbids that"
        if spec.objective is Objective.COST:
            here, there = (
                float(prices.of(region, task.price_epoch).price("cpu.held_core_ms"))
                for region in (run.region, run.move_to)
            )
        elif spec.objective is Objective.CARBON:
            here = max(self._intensities[run.region])
            there = min(self._intensities[run.move_to])
        else:
            moves = sum(bool(each.moved_to) for each in task.runs)
            return f"it has already moved {moves} times" if moves >= _MAX_MOVES else ""
        if there > _MAX_RATIO * here and not spec.run.variants:
            return f"{there:g} instead of {here:g} is no clear saving"
        return ""
