"""A task that could start does so within a stated time, whichever event has made that possible."""

import pytest

from tests.simulator.swarm.waiting import OBSTACLES, WaitingRun, kind_of


@pytest.mark.parametrize("seed", range(len(OBSTACLES)), ids=kind_of)
def test_each_kind_of_event_starts_a_waiting_task(seed: int) -> None:
    assert WaitingRun(seed).run() == []


@pytest.mark.heavy
@pytest.mark.parametrize("first", range(0, 500, 50))
def test_500_seeds(first: int) -> None:
    violations = {seed: WaitingRun(seed).run() for seed in range(first, first + 50)}
    assert {seed: found for seed, found in violations.items() if found} == {}
