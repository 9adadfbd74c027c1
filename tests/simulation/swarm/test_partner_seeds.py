"""Two federations with equal names share their regions, and each keeps the guarantees."""

import pytest

from tests.simulator.swarm.partners import partner_plan_of
from tests.simulator.swarm.run import simulate


@pytest.mark.parametrize(
    ("seed", "situation"),
    [
        (21, "run of a partner"),
        (20, "partner overdue after a restore"),
        (344, "partner removed, or lost in a restore"),
        (9, "task beside faulty parties"),
    ],
)
def test_two_labs_keep_the_guarantees(seed: int, situation: str) -> None:
    result = simulate(partner_plan_of(seed))
    assert not result.violations
    assert result.occurrences[situation]


@pytest.mark.parametrize("seed", [74, 197, 642, 657, 765])
def test_seed_that_once_failed_keeps_the_guarantees(seed: int) -> None:
    assert not simulate(partner_plan_of(seed)).violations
