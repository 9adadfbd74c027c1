"""Simulations are deterministic. The `seeds` check of `make test` looks for violations."""

from intertie.twin.engine.history import Entry
from intertie.twin.swarm.generate import generate_plan
from intertie.twin.swarm.run import simulate


def test_generated_plans_submit_tasks() -> None:
    assert all(simulate(generate_plan(seed)).tasks for seed in range(3))


def test_same_seed_produces_the_same_history() -> None:
    histories: list[list[Entry]] = [[], []]
    for history in histories:
        simulate(generate_plan(7), watch=history.append)
    first, second = (list(map(repr, history)) for history in histories)
    assert first == second
    assert len(first) > 500
