"""The generated plans use the features of projects, and each feature takes effect."""

import pytest

from intertie.model.validate import validate
from tests.simulator.swarm.features import PROJECT_FEATURES
from tests.simulator.swarm.generate import generate_base_plan, generate_plan
from tests.simulator.swarm.plan import PROJECTS
from tests.simulator.swarm.run import simulate

FIRST_SEEDS = (225, 233, 554, 605, 57, 252)
"""Short seeds that together show everything. If that changes, the test only gets slower."""


def test_every_feature_takes_effect_in_generated_seeds() -> None:
    missing = set(PROJECT_FEATURES)
    for seed in (*FIRST_SEEDS, *range(40)):
        result = simulate(generate_plan(seed))
        assert not result.violations
        assert result.tasks
        missing -= result.occurrences.keys()
        if not missing:
            return
    pytest.fail(f"these never happened: {sorted(missing)}")


def test_three_projects_submit_specs_that_the_server_would_accept() -> None:
    requests = [request for seed in range(20) for request in generate_plan(seed).requests]
    assert {request.project for request in requests if request.kind == "submit"} == set(PROJECTS)
    for request in requests:
        if request.spec is not None:
            validate(request.spec)


def test_features_keep_the_faults_and_only_homes_add_some() -> None:
    for seed in range(20):
        plan = generate_plan(seed)
        base = generate_base_plan(seed).faults
        assert tuple(fault for fault in plan.faults if fault in base) == base
        assert plan.faults == base or any(each.kind == "name_home" for each in plan.requests)
