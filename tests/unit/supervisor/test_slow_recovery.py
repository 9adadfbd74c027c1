"""A new supervisor waits for a slow exit, because a run that it gives up on needs a reboot."""

import itertools
from unittest.mock import Mock

import pytest

from edge_agent.supervisor.domain.record import MS
from edge_agent.supervisor.machine.recovery import recover
from edge_agent.supervisor.report import Usage
from tests.unit.supervisor.test_table import key_of, new_table, running


@pytest.mark.parametrize(("exit_s", "is_unkillable"), [(45, False), (1_000, True)])
def test_only_a_process_that_stays_is_unkillable(exit_s: int, *, is_unkillable: bool) -> None:
    table = new_table()
    running(table, key_of())
    run = table.runs[key_of()]
    group = Mock(kill=Mock(side_effect=[[7]] * exit_s + [[]]), usage=Usage)
    backend = Mock(existing=lambda: {run.mark: group})
    one_second_each = itertools.count(0, 1_000 * MS)

    _, (lost,) = recover([run], backend, clock=lambda: next(one_second_each), t_kill_ms=10_000)

    assert lost.unkillable is is_unkillable
