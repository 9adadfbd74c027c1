"""I14: every state change has an audit event in the same commit, and the events have no gaps."""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.states import RunState, TaskState
from intertie.model.task import Task, TaskEvent
from regional.domain.runs.run import RegionRank
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, StoreRestored


class AuditChecker(Checker):
    """Compares the state of each committed task and run with its audit events."""

    invariants = ("I14",)

    def __init__(self) -> None:
        super().__init__()
        self._audited_states: dict[str, TaskState] = {}
        self._runs: dict[tuple[str, str], RunState] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {Committed: self._on_commit, StoreRestored: self._on_restore}

    def _on_restore(self, entry: StoreRestored) -> None:
        for name in list(filter(entry.lacks, self._audited_states)):
            del self._audited_states[name]
        self._audited_states.update((str(task.name), task.state) for task in entry.tasks)
        for kind, key, run in entry.rows:
            if kind == "run" and isinstance(run, RegionRank):
                self._runs[entry.host, key] = run.state

    def _on_commit(self, entry: Committed) -> None:
        facts: set[tuple[str, str]] = set()
        for event in entry.events:
            if isinstance(event, TaskEvent):
                self._check_event(entry.at_ms, event)
            elif isinstance(event, dict) and "state" in event:
                facts.add((event["task"], event["state"]))
        for kind, key, value in entry.rows:
            if isinstance(value, Task) and kind in ("task", "done"):
                audited = self._audited_states.get(str(value.name))
                if audited is not value.state:
                    text = f"{value.name} is {value.state}, but its last event has state {audited}"
                    self.fail("I14", entry.at_ms, text)
            elif isinstance(value, RegionRank) and kind == "run":
                before = self._runs.get((entry.store, key))
                self._runs[entry.store, key] = value.state
                if before is not value.state and (value.task, value.state.value) not in facts:
                    text = (
                        f"{entry.store}: {key} changed from {before} to {value.state} with no event"
                    )
                    self.fail("I14", entry.at_ms, text)

    def _check_event(self, at_ms: int, event: TaskEvent) -> None:
        before = self._audited_states.get(event.task)
        if before is not event.before:
            text = (
                f"{event.task}: event starts at {event.before}, the previous one ended at {before}"
            )
            self.fail("I14", at_ms, text)
        self._audited_states[event.task] = event.after
