"""Measures which transitions of the state tables a history covers.

Tasks and runs log every state change. Regions and node runs are observed through their rows, so
only the last change of each commit is visible. A skipped intermediate state is inferred if the
table allows only one path.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from edge_agent.domain.run import TRANSITIONS, NodeRun
from federation.domain.regions.registry import RegionRecord
from intertie.model.states import (
    REGION_TRANSITIONS,
    RUN_TRANSITIONS,
    TASK_TRANSITIONS,
    RegionState,
    RunState,
)
from intertie.model.task import TaskEvent
from intertie.twin.checkers.base import Checker
from intertie.twin.engine.history import Committed

TABLES: Mapping[str, Mapping[Any, frozenset[Any]]] = {
    "task": TASK_TRANSITIONS,
    "run": RUN_TRANSITIONS,
    "region": REGION_TRANSITIONS,
    "node run": TRANSITIONS,
}
Row = tuple[str, str, str]
"""Table name, old state, new state."""
ROWS: frozenset[Row] = frozenset(
    (name, str(before), str(after))
    for name, table in TABLES.items()
    for before, following in table.items()
    for after in following
)


class Taken(Checker):
    """Collects the covered transitions in `transitions`. Never reports a violation."""

    def __init__(self) -> None:
        super().__init__()
        self.rows: set[Row] = set()
        self._states: dict[tuple[str, str], str] = {}

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        return {Committed: self._commit}

    def _commit(self, entry: Committed) -> None:
        for event in entry.events:
            if isinstance(event, TaskEvent):
                self._task(event)
            elif isinstance(event, dict) and "state" in event and "token" in event:
                epoch = str(event["token"]).partition(".")[0]
                self._moved("run", RunState.QUEUED, f"{event['task']}@{epoch}", event["state"])
        for _, key, value in entry.rows:
            if isinstance(value, RegionRecord):
                self._moved("region", RegionState.REQUESTED, key, value.state)
            elif isinstance(value, NodeRun):
                self._moved("node run", value.phase, f"{entry.store}/{key}", value.phase)

    def _task(self, event: TaskEvent) -> None:
        if event.before is not None:
            self._take("task", event.before, event.after)
        if event.run_state is not None:  # The federation sees only some of the run states.
            key = f"{event.task}/{event.run}"
            self._moved("run", RunState.ASSIGNED, key, event.run_state)

    def _moved(self, table: str, first: str, key: str, state: str) -> None:
        before = self._states.get((table, key), first)
        self._states[table, key] = state
        if state in TABLES[table][before]:
            self._take(table, before, state)
            return
        ways = [way for way in TABLES[table][before] if state in TABLES[table][way]]
        if len(ways) == 1 and before != state:
            self._take(table, before, ways[0])
            self._take(table, ways[0], state)

    def _take(self, table: str, before: str, after: str) -> None:
        self.rows.add((table, str(before), str(after)))


def told(taken: Iterable[Row]) -> str:
    """Return a summary of the transition coverage that lists the missing transitions."""
    left = sorted(ROWS - set(taken))
    missing = ", ".join(f"{table} {before} -> {after}" for table, before, after in left)
    share = f"{len(ROWS) - len(left)} of {len(ROWS)} transitions covered"
    return f"{share}; missing: {missing}" if missing else share
