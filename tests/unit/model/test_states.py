"""The transition tables are complete, reach every state and have the expected final states."""

from collections.abc import Mapping
from typing import Any

import pytest

from intertie.model.states import (
    REGION_TRANSITIONS,
    RUN_TRANSITIONS,
    TASK_FINAL,
    TASK_TRANSITIONS,
    RegionState,
    RunState,
    TaskState,
    check_run,
    check_task,
)

TABLES: list[tuple[type[Any], Mapping[Any, frozenset[Any]], Any]] = [
    (TaskState, TASK_TRANSITIONS, TaskState.PENDING),
    (RunState, RUN_TRANSITIONS, RunState.ASSIGNED),
    (RegionState, REGION_TRANSITIONS, RegionState.REQUESTED),
]


def reach(table: Mapping[Any, frozenset[Any]], start: object) -> set[object]:
    seen, ahead = set(), {start}
    while ahead:
        state = ahead.pop()
        seen.add(state)
        ahead |= table[state] - seen
    return seen


@pytest.mark.parametrize(("states", "table", "first"), TABLES)
def test_table_covers_exactly_its_states(
    states: Any, table: Mapping[Any, frozenset[Any]], first: object
) -> None:
    assert set(table) == set(states)
    assert first in table
    assert frozenset().union(*table.values()) <= set(states)


@pytest.mark.parametrize(("states", "table", "first"), TABLES)
def test_every_state_is_reachable(
    states: Any, table: Mapping[Any, frozenset[Any]], first: object
) -> None:
    assert reach(table, first) == set(states)


@pytest.mark.parametrize(("states", "table", "first"), TABLES)
def test_every_state_can_reach_a_final_state(
    states: Any, table: Mapping[Any, frozenset[Any]], first: object
) -> None:
    final = {state for state in states if not table[state]}
    assert final
    assert first not in final
    assert all(reach(table, state) & final for state in states)


def test_final_task_states_have_no_transitions() -> None:
    assert {s for s, after in TASK_TRANSITIONS.items() if not after} == TASK_FINAL
    with pytest.raises(AssertionError, match="SUCCEEDED -> RUNNING"):
        check_task(TaskState.SUCCEEDED, TaskState.RUNNING)
    check_task(TaskState.PENDING, TaskState.ASSIGNED)


def test_cancelling_leads_only_to_final_states() -> None:
    assert TASK_TRANSITIONS[TaskState.CANCELLING] <= TASK_FINAL


def test_cancelled_is_reached_only_from_inactive_states() -> None:
    waiting = {TaskState.PENDING, TaskState.HELD, TaskState.CANCELLING}
    assert {s for s, after in TASK_TRANSITIONS.items() if TaskState.CANCELLED in after} == waiting


def test_ended_run_cannot_restart() -> None:
    check_run(RunState.ENDED, RunState.ENDED)
    check_run(RunState.RUNNING, RunState.QUEUED)
    with pytest.raises(AssertionError, match="ENDED -> RUNNING"):
        check_run(RunState.ENDED, RunState.RUNNING)
