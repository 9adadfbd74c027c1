"""A schedule with a clean-up step, among the faults of ordinary seeds."""

import random
from dataclasses import replace

import pytest

from intertie.base.values import changed
from intertie.model.spec import Resources, RunIf, RunSpec, ScheduleSpec, TaskSpec
from intertie.model.units import MIB
from intertie.model.validate.defaults import with_defaults
from tests.simulation.mutants.rewriting import Cut, Mutant, mutated
from tests.simulator.swarm.generate import generate_base_plan
from tests.simulator.swarm.plan import ClientRequest, Plan
from tests.simulator.swarm.restores import add_federation_restore
from tests.simulator.swarm.run import simulate

LENGTH_MS = 270_000
STEP = with_defaults(
    TaskSpec(
        run=RunSpec(command=("true",)), resources=Resources(cpu=250, memory=256 * MIB, disk=MIB)
    )
)


def plan_with_schedule(seed: int) -> Plan:
    """Every second seed restores the federation."""
    plan = generate_base_plan(seed, safety_ms=LENGTH_MS)
    if seed % 2 and all(fault.kind != "federation_restore" for fault in plan.faults):
        plan = add_federation_restore(random.Random(seed), plan)
    first = len(plan.requests)
    schedule = changed(STEP, schedule=ScheduleSpec(cron="* * * * *"))
    clean_up = changed(STEP, run_if=RunIf.ALWAYS)
    requests = (
        ClientRequest(kind="submit", at_ms=100, project="nightly", spec=schedule),
        ClientRequest(kind="submit", at_ms=5_000, project="nightly", spec=clean_up, n=1),
        ClientRequest(kind="end", at_ms=LENGTH_MS, n=first),
    )
    return replace(plan, requests=(*plan.requests, *requests))


def run_seeds(seeds):
    results = {seed: simulate(plan_with_schedule(seed)) for seed in seeds}
    assert {seed: r.violations for seed, r in results.items() if r.violations} == {}
    assert sum(r.occurrences["scheduled runs"] for r in results.values()) > len(results)


def test_each_time_runs_once():
    run_seeds((0, 17, 65))


@pytest.mark.heavy
@pytest.mark.parametrize("first", range(0, 200, 10))
def test_200_seeds(first):
    run_seeds(range(first, first + 10))


@pytest.mark.heavy
def test_the_checker_notices_a_time_that_runs_again_after_a_restore():
    where = "federation.domain.tasks.schedules:Schedules"
    cuts = (
        Cut(f"{where}.recover_member", "index >= status.next_index", "False"),
        Cut(f"{where}._advance", "at_ms < self.generations.current.since_ms", "False"),
    )
    with mutated(Mutant("repeat_a_time", "A restore repeats no time", ("I15",), cuts)):
        results = (simulate(plan_with_schedule(seed)) for seed in range(1, 40, 2))
        assert any("runs again" in v.text for result in results for v in result.violations)
