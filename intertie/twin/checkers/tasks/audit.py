"""I14: every state change has an audit event in the same commit, and the events have no gaps."""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.states import RunState, TaskState
from intertie.model.task import Task, TaskEvent
from intertie.twin.checkers.base import Checker
from intertie.twin.engine.history import Committed, PutBack
from regional.domain.runs.run import RegionRun


class Audit(Checker):
    """Compares the state of each committed task and run with its audit events."""

    invariants = ("I14",)

    def __init__(self) -> None:
        super().__init__()
        self._told: dict[str, TaskState] = {}
        self._runs: dict[tuple[str, str], RunState] = {}

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        return {Committed: self._commit, PutBack: self._put_back}

    def _put_back(self, entry: PutBack) -> None:
        self._told.update((str(task.name), task.state) for task in entry.tasks)
        for kind, key, run in entry.rows:
            if kind == "run" and isinstance(run, RegionRun):
                self._runs[entry.host, key] = run.state

    def _commit(self, entry: Committed) -> None:
        facts: set[tuple[str, str]] = set()
        for event in entry.events:
            if isinstance(event, TaskEvent):
                self._event(entry.at_ms, event)
            elif isinstance(event, dict) and "state" in event:
                facts.add((event["task"], event["state"]))
        for kind, key, value in entry.rows:
            if isinstance(value, Task) and kind in ("task", "done"):
                told = self._told.get(str(value.name))
                if told is not value.state:
                    text = f"{value.name} is {value.state}, but its last event has state {told}"
                    self.fail("I14", entry.at_ms, text)
            elif isinstance(value, RegionRun) and kind == "run":
                before = self._runs.get((entry.store, key))
                self._runs[entry.store, key] = value.state
                if before is not value.state and (value.task, value.state.value) not in facts:
                    text = (
                        f"{entry.store}: {key} changed from {before} to {value.state} with no event"
                    )
                    self.fail("I14", entry.at_ms, text)

    def _event(self, at_ms: int, event: TaskEvent) -> None:
        before = self._told.get(event.task)
        if before is not event.before:
            text = (
                f"{event.task}: event starts at {event.before}, the previous one ended at {before}"
            )
            self.fail("I14", at_ms, text)
        self._told[event.task] = event.after
