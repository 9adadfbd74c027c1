"""The invariants hold while regions copy checkpoints, hand over their data and leave."""

import random
from dataclasses import replace

import pytest

from federation.domain.copies import holders
from intertie.model.spec import CheckpointSpec, Placement, Residency, Resources, RunSpec, TaskSpec
from intertie.model.task import TaskEvent
from intertie.rules.residency.paths import ResidencyDecision
from tests.simulator.engine.history import Committed, Entry
from tests.simulator.swarm.generate import generate_plan
from tests.simulator.swarm.plan import ClientRequest, NodePlan, Plan, RegionPlan
from tests.simulator.swarm.run import simulate


def plan_with_copies(seed: int) -> Plan:
    plan, rng = generate_plan(seed), random.Random(seed)
    at_ms, region = rng.randint(5_000, plan.safety_ms), rng.choice(plan.regions).id
    leave = ClientRequest(kind="leave", at_ms=at_ms, region=region, ms=5_000)
    requests = (*plan.requests, leave) if seed % 2 == 0 else plan.requests
    return replace(plan, has_copies=True, requests=requests)


def departure(seed: int) -> Plan:
    """A task that must stay in China saves checkpoints in a region that then leaves."""
    sites = {"suzhou": "CN/CN-JS/park", "hangzhou": "CN/CN-ZJ/bay", "berlin": "DE/DE-BE/mitte"}
    regions = tuple(
        RegionPlan(id=region, jurisdiction=site, nodes=(NodePlan(id=f"{region}-1"),))
        for region, site in sites.items()
    )
    spec = TaskSpec(
        run=RunSpec(command=("true",)),
        resources=Resources(cpu=500, memory=1 << 28, disk=1 << 20),
        checkpoint=CheckpointSpec(interval=1_000, copies=3),
        placement=Placement(prefer=("suzhou",), spill_after=600_000),
        residency=Residency(within=("CN",)),
    )
    requests = (
        ClientRequest(kind="submit", at_ms=1_000, spec=spec),
        ClientRequest(kind="leave", at_ms=20_000, region="suzhou", ms=1_000),
        ClientRequest(kind="end", at_ms=61_000, n=0),
    )
    return Plan(seed=seed, regions=regions, requests=requests, has_copies=True)


def test_copies_are_made_used_and_handed_over() -> None:
    history: list[Entry] = []
    for seed in range(4):  # Simulated holders fail at random.
        assert not simulate(departure(seed), watch=history.append).violations
    events = (event for e in history if isinstance(e, Committed) for event in e.events)
    reasons = {event.reason for event in events if isinstance(event, TaskEvent)}
    assert {"CHECKPOINT_COPIED", "CHECKPOINT_COPY_USED", "RESULTS_HANDED_OVER"} <= reasons


def test_copy_in_a_forbidden_region_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(holders, "check_egress", lambda *_: ResidencyDecision(True, "", ""))
    violations = (each for seed in range(4) for each in simulate(departure(seed)).violations)
    assert any(violation.invariant == "I7" for violation in violations)


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(60))
def test_invariants_hold(seed: int) -> None:
    assert not simulate(plan_with_copies(seed)).violations
