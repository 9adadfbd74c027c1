"""The duration and cost of the tasks in a list, and the order of its columns."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

from federation.console.pages.task_usage import read_statement
from intertie.errors import IntertieError, invalid
from intertie.formats.task_record import run_time_ms
from intertie.model.task import Task
from intertie.model.validate import resource_request
from serverlib.console.visit import Visit


@dataclass(slots=True)
class ListedUsage:
    """`costs` are by task ID and currency. `problem` says why they are unknown."""

    now_ms: int
    costs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    problem: IntertieError | None = None

    async def read_costs(self, visit: Visit, tasks: Sequence[Task]) -> None:
        """Read the charges so far. The list is shown even if that fails."""
        started = [task for task in tasks if task.runs or task.members]
        try:
            self.costs = (await read_statement(visit, *started))["by_group"] if started else {}
        except IntertieError as exc:
            self.problem = exc

    def cost(self, tasks: Sequence[Task]) -> dict[str, Decimal]:
        """Return the total by currency."""
        totals: dict[str, Decimal] = {}
        for task in tasks:
            for currency, amount in self.costs.get(task.id, {}).items():
                totals[currency] = totals.get(currency, 0) + Decimal(amount)
        return totals

    def duration_ms(self, tasks: Sequence[Task]) -> int:
        """Return the time of all runs. An array counts from its submission to its end."""
        total = 0
        for task in tasks:
            if task.members is not None:
                total += (task.ended_ms or self.now_ms) - task.created_ms
            total += run_time_ms(task, self.now_ms)
        return total

    def sort(self, tasks: Sequence[Task], order: str) -> list[Task]:
        """Sort by a column, in descending order if it starts with `-`. Raises INVALID_FIELD."""
        keys: dict[str, Callable[[Task], Any]] = {
            "name": lambda task: (task.spec.name.casefold() if task.spec else "", task.index),
            "state": lambda task: task.state,
            "region": lambda task: task.region,
            "user": lambda task: task.user,
            "accelerators": _device_millis,
            "duration": lambda task: self.duration_ms([task]),
            "cost": lambda task: sorted(self.cost([task]).items()),
            "submitted": lambda task: task.created_ms,
        }
        if (column := order.removeprefix("-")) not in keys:
            raise invalid("sort", f"must be one of {', '.join(keys)}")
        return sorted(tasks, key=keys[column], reverse=order.startswith("-"))


def _device_millis(task: Task) -> int:
    if task.spec is None:
        return 0
    request = resource_request(task.spec)
    return request.device_millis * request.nodes
