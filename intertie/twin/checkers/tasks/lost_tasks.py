"""I1: no acknowledged task is lost. I3: at most one final result of a task is committed."""

from collections.abc import Callable, Mapping
from types import NoneType
from typing import Any

from intertie.model.task import Task
from intertie.twin.checkers.base import Checker
from intertie.twin.engine.history import Committed, Promised, PutBack


class Lost(Checker):
    """Compares client acknowledgements with the task store, whose name is `federation`."""

    invariants = ("I1", "I3")
    of_rows = frozenset({Task, NoneType})

    def __init__(self, federation: str) -> None:
        super().__init__()
        self._federation = federation
        self._live: set[str] = set()
        self._done: dict[str, Task] = {}
        self._promised: dict[str, str] = {}
        self._made: dict[str, str] = {}
        self._requests: dict[str, str] = {}

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        return {Promised: self._promise, Committed: self._commit, PutBack: self._put_back}

    def _put_back(self, entry: PutBack) -> None:
        """Reset to the backup: its tasks may end again, and newer requests may create new tasks."""
        if entry.host != self._federation:
            return
        for task in entry.tasks:
            self._done.pop(task.id, None)
            self._live.add(task.id)
        lacking = {key for _, key, _ in entry.rows} - {task.id for task in entry.tasks}
        self._requests = {r: made for r, made in self._requests.items() if made not in lacking}

    def _once(self, at_ms: int, value: object) -> None:
        """Check that a request ID creates only one task or array."""
        if isinstance(value, Task) and value.request_id:
            made = value.group or value.id
            first = self._requests.setdefault(value.request_id, made)
            if first != made:
                text = f"request {value.request_id} was executed twice: {first}, {made}"
                self.fail("I1", at_ms, text)

    def _promise(self, entry: Promised) -> None:
        made = self._made.setdefault(entry.request_id, entry.task)
        if made != entry.task:
            text = f"request {entry.request_id} created both {made} and {entry.task}"
            self.fail("I1", entry.at_ms, text)
        id_ = entry.task.rpartition("/")[2]
        self._promised[id_] = entry.request_id
        if id_ not in self._live and id_ not in self._done:
            self.fail("I1", entry.at_ms, f"{entry.task} was acknowledged but is not in the store")

    def _commit(self, entry: Committed) -> None:
        if entry.store != self._federation:
            return
        gone: list[str] = []
        for kind, key, value in entry.rows:
            if kind == "done" and isinstance(value, Task):
                before = self._done.get(key)
                if before is not None and before != value:
                    text = f"{key} ended as {before.state} and then as {value.state}"
                    self.fail("I3", entry.at_ms, text)
                self._done[key] = value
            elif kind == "task" and value is None:
                self._live.discard(key)
                gone.append(key)
            elif kind == "task":
                self._live.add(key)
                self._once(entry.at_ms, value)
                if key in self._done:
                    self.fail("I3", entry.at_ms, f"{key} is active again after it ended")
        for key in gone:
            if key in self._promised and key not in self._done:
                self.fail("I1", entry.at_ms, f"{key} was acknowledged but deleted without a result")
