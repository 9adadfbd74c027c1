"""Simulations are deterministic. The `seeds` check of `make test` looks for violations."""

from dataclasses import replace

import pytest

from intertie.model.task import TaskEvent
from regional.domain.runs.run import RegionRank
from serverlib.rules.failure.recovery import Action
from tests.simulator.engine.history import Committed, Entry
from tests.simulator.swarm.generate import generate_plan, plan_of
from tests.simulator.swarm.run import simulate


def test_same_seed_produces_the_same_history() -> None:
    histories: list[list[Entry]] = [[], []]
    for history in histories:
        simulate(generate_plan(189), watch=history.append)
    first, second = (list(map(repr, history)) for history in histories)
    assert first == second
    assert len(first) > 500


@pytest.mark.parametrize(
    "seed",
    [
        880014,
        880022,
        880046,
        880060,
        911510,
        920620,
        920630,
        921026,
        2000477,
        2000798,
        2000833,
        3000130,
        4000471,
        7000217,
        9000450,
        9001126,
        53986905,
        170404812,
        7000485,
        134000138,
        134000236,
        134000243,
        134000580,
        134000586,
        134000830,
        134001043,
        134005265,
        134007432,
        134008852,
        134009028,
        134003016,
        134004413,
        134004488,
        134005169,
    ],
)
def test_seed_that_once_failed_keeps_the_guarantees(seed: int) -> None:
    assert not simulate(plan_of(seed)).violations


@pytest.mark.heavy
def test_runs_are_preempted_under_faults() -> None:
    causes: set[str] = set()

    def watch(entry: Entry) -> None:
        for _, _, row in entry.rows if isinstance(entry, Committed) else ():
            if isinstance(row, RegionRank) and row.message.startswith("preempted"):
                causes.add(row.message)

    for seed in range(40):
        assert not simulate(generate_plan(seed), watch=watch).violations
        if len(causes) > 2:
            return
    raise AssertionError(f"the only preemptions were: {causes}")


@pytest.mark.heavy
def test_every_recovery_happens_under_faults() -> None:
    missing = set(Action)

    def watch(entry: Entry) -> None:
        for event in entry.events if isinstance(entry, Committed) else ():
            if isinstance(event, TaskEvent):
                missing.difference_update([a for a in Action if f"Intertie {a}" in event.message])

    for plan in map(generate_plan, range(40)):
        failing = replace(plan, workload=replace(plan.workload, diagnosed_rate=0.6))
        assert not simulate(failing, watch=watch).violations
        if not missing:
            return
    raise AssertionError(f"these never happened: {missing}")
