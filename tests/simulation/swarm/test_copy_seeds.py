"""The invariants hold while regions copy checkpoints, hand over their data and leave."""

from collections import Counter

import pytest

from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, Placement, Residency, Resources, RunSpec, TaskSpec
from intertie.model.task import TaskEvent
from intertie.model.validate import validate
from intertie.rules.residency.paths import ResidencyDecision
from tests.simulator.engine.history import Committed, Entry
from tests.simulator.swarm.features import DATA_FEATURES
from tests.simulator.swarm.fuzz import fuzz
from tests.simulator.swarm.generate import plan_of
from tests.simulator.swarm.plan import ClientRequest, NodePlan, Plan, RegionPlan
from tests.simulator.swarm.run import simulate


def departure() -> Plan:
    """A task that must stay in China saves checkpoints in a region that then leaves."""
    sites = {"suzhou": "CN/CN-JS/park", "hangzhou": "CN/CN-ZJ/bay", "berlin": "DE/DE-BE/mitte"}
    regions = tuple(
        RegionPlan(id=region, jurisdiction=site, nodes=(NodePlan(id=f"{region}-1"),))
        for region, site in sites.items()
    )
    spec = TaskSpec(
        run=RunSpec(command=("true",)),
        resources=Resources(cpu=500, memory=1 << 28, disk=1 << 20),
        checkpoint=CheckpointSpec(interval=10_000, copies=3),  # A handover is faster.
        placement=Placement(prefer=("suzhou",), spill_after=600_000),
        residency=Residency(within=("CN",)),
    )
    requests = (
        ClientRequest(kind="submit", at_ms=1_000, spec=spec, ms=40_000),
        ClientRequest(kind="leave", at_ms=20_000, region="suzhou", ms=1_000),
    )
    return Plan(seed=0, regions=regions, requests=requests, has_copies=True)


def test_copies_are_made_used_and_handed_over() -> None:
    history: list[Entry] = []
    assert not simulate(departure(), watch=history.append).violations
    events = (event for e in history if isinstance(e, Committed) for event in e.events)
    reasons = {event.reason for event in events if isinstance(event, TaskEvent)}
    assert {"CHECKPOINT_COPIED", "CHECKPOINT_COPY_USED", "RESULTS_HANDED_OVER"} <= reasons


def test_copy_in_a_forbidden_region_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "federation.domain.copies.regions.check_egress", lambda *_: ResidencyDecision(True, "", "")
    )
    violations = simulate(departure()).violations
    assert any(violation.invariant == "I7" for violation in violations)


def test_many_ordinary_plans_have_each_kind_of_data_and_valid_specs() -> None:
    counts = Counter[str]()
    for plan in map(plan_of, range(40)):
        assert plan.has_copies
        assert plan.workload.leaves_files
        specs = [request.spec for request in plan.requests if request.spec is not None]
        counts["departure"] += any(request.kind == "leave" for request in plan.requests)
        counts["input"] += any(request.reads_upstream for request in plan.requests)
        counts["payload"] += any(spec.payload for spec in specs)
        counts["bucket"] += any(spec.checkpoint and spec.checkpoint.uri for spec in specs)
        for spec in specs:
            validate(changed(spec, payload=None))  # The client completes the payload.
    assert min(counts.values()) >= 5, counts


def test_fuzzer_counts_seeds_and_lists_the_features_that_none_has_reached() -> None:
    lines: list[str] = []
    fuzz([9], jobs=1, write=lines.append)
    assert {"1  copy of results", "0  departure finished"} <= {line.strip() for line in lines}


@pytest.mark.heavy
@pytest.mark.timeout(900)
def test_every_feature_of_data_takes_effect_in_ordinary_seeds() -> None:
    missing = set(DATA_FEATURES)
    for seed in (2613, *range(300)):  # Few seeds have a departure with an earlier checkpoint.
        missing -= simulate(plan_of(seed, has_updates=False)).occurrences.keys()
        if not missing:
            return
    pytest.fail(f"these never happened: {sorted(missing)}")
