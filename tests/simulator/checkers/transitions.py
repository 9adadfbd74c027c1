"""Measures which transitions of the state tables a history covers.

Tasks and runs log every state change. Regions and node runs are observed through their rows, so
only the last change of each commit is visible. A skipped intermediate state is inferred if the
table allows only one path.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from edge_agent.domain.run import TRANSITIONS, NodeRun
from federation.domain.membership.registry import RegionRecord
from intertie.model.states import (
    REGION_TRANSITIONS,
    RUN_TRANSITIONS,
    TASK_TRANSITIONS,
    RegionState,
    RunState,
)
from intertie.model.task import TaskEvent
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed

TABLES: Mapping[str, Mapping[Any, frozenset[Any]]] = {
    "task": TASK_TRANSITIONS,
    "run": RUN_TRANSITIONS,
    "region": REGION_TRANSITIONS,
    "node run": TRANSITIONS,
}
Transition = tuple[str, str, str]
"""Table name, old state, new state."""
ALL_TRANSITIONS: frozenset[Transition] = frozenset(
    (name, str(before), str(after))
    for name, table in TABLES.items()
    for before, following in table.items()
    for after in following
)


class TransitionCoverage(Checker):
    """Collects the covered transitions in `transitions`. Never reports a violation."""

    def __init__(self) -> None:
        super().__init__()
        self.transitions: set[Transition] = set()
        self._states: dict[tuple[str, str], str] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {Committed: self._on_commit}

    def _on_commit(self, entry: Committed) -> None:
        for event in entry.events:
            if isinstance(event, TaskEvent):
                self._on_task_event(event)
            elif isinstance(event, dict) and "state" in event and "token" in event:
                epoch = str(event["token"]).partition(".")[0]
                self._record_state(
                    "run", RunState.QUEUED, f"{event['task']}@{epoch}", event["state"]
                )
        for _, key, value in entry.rows:
            if isinstance(value, RegionRecord):
                self._record_state("region", RegionState.REQUESTED, key, value.state)
            elif isinstance(value, NodeRun):
                self._record_state("node run", value.phase, f"{entry.store}/{key}", value.phase)

    def _on_task_event(self, event: TaskEvent) -> None:
        if event.before is not None:
            self._add("task", event.before, event.after)
        if event.run_state is not None:  # The federation sees only some of the run states.
            key = f"{event.task}/{event.run}"
            self._record_state("run", RunState.ASSIGNED, key, event.run_state)

    def _record_state(self, table: str, first: str, key: str, state: str) -> None:
        before = self._states.get((table, key), first)
        self._states[table, key] = state
        if state in TABLES[table][before]:
            self._add(table, before, state)
            return
        intermediates = [
            middle for middle in TABLES[table][before] if state in TABLES[table][middle]
        ]
        if len(intermediates) == 1 and before != state:
            self._add(table, before, intermediates[0])
            self._add(table, intermediates[0], state)

    def _add(self, table: str, before: str, after: str) -> None:
        self.transitions.add((table, str(before), str(after)))


def format_coverage(covered: Iterable[Transition]) -> str:
    """Return a summary of the transition coverage that lists the missing transitions."""
    uncovered = sorted(ALL_TRANSITIONS - set(covered))
    missing = ", ".join(f"{table} {before} -> {after}" for table, before, after in uncovered)
    summary = (
        f"{len(ALL_TRANSITIONS) - len(uncovered)} of {len(ALL_TRANSITIONS)} transitions covered"
    )
    return f"{summary}; missing: {missing}" if missing else summary
