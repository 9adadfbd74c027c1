"""Shrinking of failing plans, failure reports and the fuzzer's command line."""

from dataclasses import replace

from tests.simulation.mutants.all import MUTANTS
from tests.simulation.mutants.rewriting import by_name, mutated
from tests.simulator.__main__ import main
from tests.simulator.swarm.fuzz import report
from tests.simulator.swarm.generate import generate_base_plan, generate_plan
from tests.simulator.swarm.plan import ClientRequest
from tests.simulator.swarm.run import simulate
from tests.simulator.swarm.shrink import shrink


def test_shrink_removes_unneeded_faults_and_requests() -> None:
    plan = generate_base_plan(6)
    assert plan.faults
    with mutated(by_name(MUTANTS, "skip_run_audit_event")):
        small = shrink(plan, "I14")
        assert simulate(small).violations, "it still fails"
    assert not small.faults, "this mutant fails without any fault"
    assert [request.kind for request in small.requests] in (["submit"], ["native"])


def test_failure_report_names_the_seed_invariant_and_replay_command() -> None:
    lines: list[str] = []
    with mutated(by_name(MUTANTS, "skip_run_audit_event")):
        report(simulate(generate_plan(6)), lines.append, shrink_plan=False)
    assert lines[0].startswith("seed 6 fails at commit ")
    assert "I14" in lines[0]
    assert "python -m tests.simulator replay 6 --trace" in lines[1]


def test_fuzz_and_replay_commands_exit_with_zero_for_passing_seeds() -> None:
    assert main(["fuzz", "--seeds", "2", "--first-seed", "47"]) == 0
    assert main(["replay", "47", "--trace"]) == 0


def test_a_plan_without_faults_ends_every_task() -> None:
    plan = replace(generate_base_plan(12), faults=())
    requests: tuple[ClientRequest, ...] = tuple(
        request for request in plan.requests if request.kind == "submit"
    )
    result = simulate(replace(plan, requests=requests))
    assert not result.violations
    assert result.ended >= result.tasks > 0
