"""I1: no acknowledged task is lost. I3: at most one final result of a task is committed."""

from collections.abc import Callable, Mapping
from types import NoneType
from typing import Any

from intertie.base.values import changed
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Run, Task, TaskEvent
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, StoreRestored, TaskAcknowledged


class LostTaskChecker(Checker):
    """Compares client acknowledgements with the tasks in the store named `federation`."""

    invariants = ("I1", "I3")
    row_types = frozenset({Task, NoneType})

    def __init__(self, federation: str) -> None:
        super().__init__()
        self._federation = federation
        self._live: set[str] = set()
        self._done: dict[str, Task] = {}
        self._acknowledged: dict[str, str] = {}
        self._task_by_request: dict[str, str] = {}
        self._requests: dict[str, str] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            TaskAcknowledged: self._on_acknowledged,
            Committed: self._on_commit,
            StoreRestored: self._on_restore,
        }

    def _on_restore(self, entry: StoreRestored) -> None:
        """Reset to the backup: its tasks may end again, and newer requests may create new tasks."""
        if entry.host != self._federation:
            return
        for task in entry.tasks:
            self._done.pop(task.id, None)
            self._live.add(task.id)
        missing = {key for _, key, _ in entry.rows} - {task.id for task in entry.tasks}
        for id_ in missing:  # An array creates its lost members again.
            self._done.pop(id_, None)
        self._requests = {
            r: created for r, created in self._requests.items() if created not in missing
        }

    def _check_idempotent(self, at_ms: int, value: object) -> None:
        """Check that a request ID creates only one task or array."""
        if isinstance(value, Task) and value.request_id:
            created = value.group or value.id
            first = self._requests.setdefault(value.request_id, created)
            if first != created:
                text = f"request {value.request_id} was executed twice: {first}, {created}"
                self.fail("I1", at_ms, text)

    def _on_acknowledged(self, entry: TaskAcknowledged) -> None:
        created = self._task_by_request.setdefault(entry.request_id, entry.task)
        if created != entry.task:
            text = f"request {entry.request_id} created both {created} and {entry.task}"
            self.fail("I1", entry.at_ms, text)
        id_ = entry.task.rpartition("/")[2]
        self._acknowledged[id_] = entry.request_id
        if id_ not in self._live and id_ not in self._done:
            self.fail("I1", entry.at_ms, f"{entry.task} was acknowledged but is not in the store")

    def _on_commit(self, entry: Committed) -> None:
        if entry.store != self._federation:
            return
        for event in entry.events:
            match event:  # A user's retry withdraws a failure.
                case TaskEvent(reason="RETRY", before=TaskState.FAILED):
                    self._done.pop(event.task.rpartition("/")[2], None)
        deleted: list[str] = []
        for kind, key, value in entry.rows:
            if kind == "done" and isinstance(value, Task):
                before = self._done.get(key)
                if before is not None and _result_of(before) != _result_of(value):
                    text = f"{key} ended as {before.state} and then as {value.state}"
                    self.fail("I3", entry.at_ms, text)
                self._done[key] = value
            elif kind == "task" and value is None:
                self._live.discard(key)
                deleted.append(key)
            elif kind == "task":
                self._live.add(key)
                self._check_idempotent(entry.at_ms, value)
                if key in self._done:
                    self.fail("I3", entry.at_ms, f"{key} is active again after it ended")
        for key in deleted:
            if key in self._acknowledged and key not in self._done:
                self.fail("I1", entry.at_ms, f"{key} was acknowledged but deleted without a result")


def _result_of(task: Task) -> Task:
    """Leave out what changes when the region of a lost run returns with later saves."""
    runs = tuple(_without_saves(run) if run.outcome is Outcome.LOST else run for run in task.runs)
    return changed(task, runs=runs, checkpoint=None, copies=(), items=())


def _without_saves(run: Run) -> Run:
    return changed(
        run,
        checkpoint=None,
        last_disk=None,
        seen_ms=0,
        useful_ms=0,
        lost_ms=0,
        staging_ms=0,
        billed_staging_ms=0,
    )
