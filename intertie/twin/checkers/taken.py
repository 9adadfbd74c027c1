"""Which rows of the transition tables a history takes: a row that nothing takes was never tried.

Tasks and runs write each change into the log. Regions and runs on their nodes are seen by their
rows, of several changes in one commit only the last: where the table has one way only, it was that.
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
    "run on its node": TRANSITIONS,
}
Row = tuple[str, str, str]
"""Table, state before, state after."""
ROWS: frozenset[Row] = frozenset(
    (name, str(before), str(after))
    for name, table in TABLES.items()
    for before, following in table.items()
    for after in following
)


class Taken(Checker):
    """See the module's text. `rows` are those that were taken; none of them is wrong."""

    def __init__(self) -> None:
        super().__init__()
        self.rows: set[Row] = set()
        self._states: dict[tuple[str, str], str] = {}

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        """Commits."""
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
                self._moved("run on its node", value.phase, f"{entry.store}/{key}", value.phase)

    def _task(self, event: TaskEvent) -> None:
        if event.before is not None:
            self._take("task", event.before, event.after)
        if event.run_state is not None:  # as the federation knows it: it hears of some states only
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
    """How much of the tables was taken, and what was not."""
    left = sorted(ROWS - set(taken))
    missing = ", ".join(f"{table} {before} -> {after}" for table, before, after in left)
    share = f"{len(ROWS) - len(left)} of {len(ROWS)} transitions taken"
    return f"{share}; never: {missing}" if missing else share
