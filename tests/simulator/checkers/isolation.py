"""Faults stay local, in plans with a faulty region, node and tenant.

- L6: the tasks of other projects that a healthy region can run succeed, and can be listed.
- L7: no batch of events takes unbounded work.
"""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.wire.tasks import task_to_pb
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, InternalError
from tests.simulator.engine.host import WorkLimitError

BYSTANDERS = ("bystander-1", "bystander-2")
"""Projects whose programs never fail, and whose tasks fit a healthy node."""


class IsolationChecker(Checker):
    """Follows the tasks of the bystanders, and the hosts' limits on work."""

    invariants = ("L6", "L7")
    row_types = frozenset({Task})

    def __init__(self) -> None:
        super().__init__()
        self._tasks: dict[str, Task] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {Committed: self._on_commit, InternalError: self._on_error}

    def _on_commit(self, entry: Committed) -> None:
        for _, _, task in entry.rows:
            if isinstance(task, Task) and task.project in BYSTANDERS:
                self._tasks[task.id] = task
                try:
                    task_to_pb(task)
                except ValueError as error:
                    self.fail("L6", entry.at_ms, f"the API cannot encode {task.id}: {error}")

    def _on_error(self, entry: InternalError) -> None:
        if WorkLimitError.__name__ in entry.error:
            self.fail("L7", entry.at_ms, f"{entry.host}: {entry.error}")

    def finish(self, at_ms: int) -> None:
        """Check that every task of a bystander has succeeded."""
        for task in self._tasks.values():
            self.occurrences["task beside faulty parties"] += 1
            must_succeed = task.members is None and not _has_impossible_deadline(task)
            if must_succeed and task.state is not TaskState.SUCCEEDED:
                runs = [f"{r.node or r.region} {r.outcome or r.state}" for r in task.runs[-4:]]
                self.fail("L6", at_ms, f"{task.id} is {task.state} after {runs}: {task.message}")


def _has_impossible_deadline(task: Task) -> bool:
    """A user's update can make the deadline shorter than the stated duration."""
    spec = task.spec
    return bool(spec and spec.estimate and 0 < spec.tolerance.deadline < spec.estimate.duration)
