"""Shrinking of failing plans, failure reports and the fuzzer's command line."""

from dataclasses import replace

from intertie.twin.__main__ import main
from intertie.twin.swarm.fuzz import report
from intertie.twin.swarm.generate import draw
from intertie.twin.swarm.plan import Ask
from intertie.twin.swarm.run import simulate
from intertie.twin.swarm.shrink import shrink
from tests.simulation.mutants.all import MUTANTS
from tests.simulation.mutants.rewriting import by_name, mutated


def test_shrink_removes_unneeded_faults_and_requests() -> None:
    plan = draw(6)
    assert plan.faults
    with mutated(by_name(MUTANTS, "skip_run_audit_event")):
        small = shrink(plan, "I14")
        assert simulate(small).violations, "it still fails"
    assert not small.faults, "no fault is needed to leave a record out"
    assert [ask.kind for ask in small.asks] in (["submit"], ["native"])


def test_failure_report_names_the_seed_invariant_and_replay_command() -> None:
    said: list[str] = []
    with mutated(by_name(MUTANTS, "skip_run_audit_event")):
        report(simulate(draw(6)), said.append, shrunk=False)
    assert said[0].startswith("seed 6 fails at commit ")
    assert "I14" in said[0]
    assert "python -m intertie.twin replay 6 --trace" in said[1]


def test_fuzz_and_replay_commands_exit_with_zero_for_passing_seeds() -> None:
    assert main(["fuzz", "--seeds", "2", "--first-seed", "11"]) == 0
    assert main(["replay", "11", "--trace"]) == 0


def test_a_plan_without_faults_ends_every_task() -> None:
    plan = replace(draw(3), faults=())
    asks: tuple[Ask, ...] = tuple(ask for ask in plan.asks if ask.kind == "submit")
    result = simulate(replace(plan, asks=asks))
    assert not result.violations
    assert result.ended >= result.tasks > 0
