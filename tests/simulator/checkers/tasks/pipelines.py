"""I15: tasks start after their upstream tasks, and an array's counts match its members."""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.dependencies import for_member
from intertie.model.spec import RunIf, TaskSpec
from intertie.model.states import TASK_FINAL, TaskState
from intertie.model.task import Task, TaskEvent
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, StoreRestored

_REASONS = ("ASSIGNED", "UPDATED", "UPDATE_PENDING")


class PipelineChecker(Checker):
    """Checks each commit of the store named `federation`, until that store is restored."""

    invariants = ("I15",)
    row_types = frozenset({Task})

    def __init__(self, federation: str) -> None:
        super().__init__()
        self._federation = federation
        self._is_restored = False
        self._specs: dict[str, TaskSpec] = {}
        self._tasks: dict[str, Task] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {Committed: self._on_commit, StoreRestored: self._on_restore}

    def _on_restore(self, entry: StoreRestored) -> None:
        # Regions then report runs in any order, and may not report those that have ended.
        self._is_restored |= entry.host == self._federation

    def _on_commit(self, entry: Committed) -> None:
        if entry.store != self._federation or self._is_restored:
            return
        self._specs |= {key: row for _, key, row in entry.rows if isinstance(row, TaskSpec)}
        written = {key: row for _, key, row in entry.rows if isinstance(row, Task)}
        before = {key: self._tasks.get(key) for key in written}
        self._tasks |= written
        # A commit can hold an assignment, and then the update that lowers the limit.
        last_reason = {
            event.task.rpartition("/")[2]: event.reason
            for event in entry.events
            if isinstance(event, TaskEvent) and event.reason in _REASONS
        }
        for task in written.values():
            spec = task.spec or self._specs[task.spec_ref]
            allowed = (TaskState.SUCCEEDED,) if spec.run_if is RunIf.SUCCESS else TASK_FINAL
            for id_ in for_member(spec, task.index).depends_on if task.runs else ():
                if self._tasks[id_].state not in allowed:
                    self.fail("I15", entry.at_ms, f"{task.id} has a run before {id_} succeeded")
            if task.group:
                array = self._tasks[task.group]
                old = before[task.id]
                # After an update has lowered the limit, members may finish but not be assigned.
                is_exempt = array.update is not None and task.epoch == (old or array).epoch
                is_exempt |= last_reason.get(task.id, "ASSIGNED") != "ASSIGNED"
                self._check_array(entry.at_ms, array, 0 if is_exempt else spec.max_parallel)

    def _check_array(self, at_ms: int, array: Task, max_parallel: int) -> None:
        assert array.members is not None, "the group of a member is an array"
        members = [task for task in self._tasks.values() if task.group == array.id]
        states, status = Counter(task.state for task in members), array.members
        actual = len(members), states[TaskState.SUCCEEDED], states[TaskState.FAILED]
        if actual != (status.size - status.uncreated, status.succeeded, status.failed):
            self.fail("I15", at_ms, f"{array.id} has {status}, but its members are {states}")
        active = sum(bool(task.region) and not task.is_final for task in members)
        if active > (max_parallel or active):
            self.fail("I15", at_ms, f"{array.id} runs {active} members; {max_parallel} are allowed")
