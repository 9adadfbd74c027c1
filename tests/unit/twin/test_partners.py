"""The twin applies a lending policy to the projects of a region's partners."""

import pytest

from intertie.base.values import changed
from intertie.model import spec as model
from intertie.model.lending import Lending, ProjectCap, Quantity
from intertie.rules.scheduling.rehearsal import Change
from intertie.rules.scheduling.snapshot import Arrival, RegionSnapshot, TwinSnapshot
from twin.traces.convert import task_spec
from twin.traces.nodes import node_groups, parse_nodes
from twin.workload.federation import FederationSimulation

PROJECTS = ("team", "team.east", "other.east")
TWO_GPUS = model.Resources(accelerators=model.Accelerators(count=2))
ARRIVAL = Arrival(name="", project="", spec=0, submit_ms=0, work_ms=60_000)
SNAPSHOT = TwinSnapshot(
    source="test",
    start_ms=0,
    duration_ms=600_000,
    regions=(
        RegionSnapshot(name="lab", jurisdiction="DE", nodes=node_groups(parse_nodes("1xA100:8"))),
    ),
    specs=(task_spec(TWO_GPUS, 1, 0, is_guest=True),),
    arrivals=tuple(changed(ARRIVAL, name=name, project=name) for name in PROJECTS),
)


@pytest.mark.parametrize(
    ("policy", "refused"),
    [
        (Lending(projects=("team",)), set()),
        (Lending(projects=("team.east",)), {"other.east"}),
        (Lending(projects=("other",)), {"team"}),
        (Lending(caps=(ProjectCap(project="team.east", limit=Quantity()),)), {"team.east"}),
    ],
)
def test_policy_binds_each_federation_separately(policy: Lending, refused: set[str]) -> None:
    simulation = FederationSimulation(SNAPSHOT, Change(lending={"lab": policy}), seed=1)
    simulation.run_until(SNAPSHOT.duration_ms)
    assert {task.project for task in simulation.results() if task.ended_ms is None} == refused
