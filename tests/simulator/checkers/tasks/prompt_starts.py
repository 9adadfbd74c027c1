"""L10: a task that could start is assigned within a stated time."""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, TaskStartable


class PromptStartChecker(Checker):
    """Compares the time of each assignment with the time at which its last obstacle went away."""

    invariants = ("L10",)
    row_types = frozenset({Task})

    def __init__(self, federation: str) -> None:
        super().__init__()
        self._federation = federation
        self._startable: dict[str, TaskStartable] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {TaskStartable: self._on_startable, Committed: self._on_commit}

    def _on_startable(self, entry: TaskStartable) -> None:
        self._startable[entry.task] = entry

    def _on_commit(self, entry: Committed) -> None:
        if entry.store != self._federation or not self._startable:
            return
        for _, key, task in entry.rows:
            is_assigned = isinstance(task, Task) and task.state is not TaskState.PENDING
            if is_assigned and key in self._startable:
                self._check(entry.at_ms, self._startable.pop(key))

    def finish(self, at_ms: int) -> None:
        """Check the tasks that still wait."""
        for startable in self._startable.values():
            self._check(at_ms, startable)

    def _check(self, at_ms: int, startable: TaskStartable) -> None:
        waited_ms = at_ms - startable.at_ms
        if waited_ms > startable.within_ms:
            text = f"{startable.task} still waited {waited_ms} ms after {startable.cause}"
            self.fail("L10", at_ms, f"{text}; the limit is {startable.within_ms} ms")
