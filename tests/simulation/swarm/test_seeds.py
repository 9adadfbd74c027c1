"""Random plans violate no invariant, and simulations are deterministic."""

import pytest

from intertie.twin.engine.history import Entry
from intertie.twin.swarm.generate import generate_plan
from intertie.twin.swarm.run import simulate


@pytest.mark.parametrize("seed", range(20))
def test_seed_violates_no_invariant(seed: int) -> None:
    result = simulate(generate_plan(seed))
    assert not result.violations, f"python -m intertie.twin replay {seed} --trace"
    assert result.tasks, "every plan submits tasks"


def test_same_seed_produces_the_same_history() -> None:
    histories: list[list[Entry]] = [[], []]
    for history in histories:
        simulate(generate_plan(7), watch=history.append)
    first, second = (list(map(repr, history)) for history in histories)
    assert first == second
    assert len(first) > 500
