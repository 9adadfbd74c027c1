"""`on_disconnect: duplicate`: a second run beside one that may have died; the first result counts.

A task is told by one run, and may have one more that still lives (`Task.other`). While the region
or the node of its only run is unreachable, it waits for a second region, as any task waits for its
first one, and stays where it is: if the first run is heard before that, nothing was started. How
two runs end is in `lifecycle`. Must not start a third.
"""

from typing import TYPE_CHECKING

from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.tasks import lifecycle
from intertie.model.money import Money
from intertie.model.spec import Budget
from intertie.model.task import Run, Task
from intertie.values import changed

if TYPE_CHECKING:
    from federation.domain.core import FederationCore


class Duplicates:
    """See the module's text."""

    def __init__(self, core: "FederationCore") -> None:
        self._core = core

    def is_due(self, task: Task) -> bool:
        """Whether a task is to have a second run, in time, that nobody looks for yet."""
        is_late = self._core.deadlines.is_over(task)
        return lifecycle.needs_duplicate(task) and not is_late and task.id not in self._core.queue

    def look(self, task: Task) -> None:
        """Look for a second region if it is time, and the guard lets runs start elsewhere."""
        if self.is_due(task) and self._core.recovery.guard.may_move():
            self._core.seek(task, self._demand(task))
            assert task.region, "it stays where it is until the second run is assigned"

    def _demand(self, task: Task) -> SchedulingClass:
        """What the task asks for, elsewhere, and with what its first run leaves of the budget."""
        core, spec, run = self._core, task.spec, task.run
        assert spec is not None, "a live task holds its spec"
        assert run is not None, "there is a first run"
        if spec.budget is not None:
            spec = changed(spec, budget=self._left(task, run, spec.budget))
        excluded = tuple(sorted({*task.excluded, run.region}))
        return core.router.classes.of_task(changed(task, spec=spec, excluded=excluded))

    def _left(self, task: Task, run: Run, budget: Budget) -> Budget:
        core = self._core
        scheduling_class = core.router.classes.of_task(task)
        first = core.router.quoted(scheduling_class, run.region, run.variant, core.now)
        return Budget(
            total=_less(budget.total, first.total), per_hour=_less(budget.per_hour, first.per_hour)
        )


def _less(bound: Money | None, price: Money | None) -> Money | None:
    if bound is None or price is None or price.currency != bound.currency:
        return bound
    return Money.of_nanos(bound.currency, max(0, bound.total_nanos - price.total_nanos))
