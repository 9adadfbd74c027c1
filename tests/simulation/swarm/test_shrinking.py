"""A failing plan is made smaller: what it does not take to fail is left out."""

from dataclasses import replace

from intertie.twin.__main__ import main
from intertie.twin.swarm.draw import draw
from intertie.twin.swarm.fuzz import report
from intertie.twin.swarm.plan import Ask
from intertie.twin.swarm.run import simulate
from intertie.twin.swarm.shrink import shrink
from tests.simulation.mutants.all import MUTANTS
from tests.simulation.mutants.rewriting import by_name, mutated


def test_faults_and_requests_that_it_does_not_take_are_left_out() -> None:
    plan = draw(6)
    assert plan.faults
    with mutated(by_name(MUTANTS, "records_no_transition")):
        small = shrink(plan, "I14")
        assert simulate(small).violations, "it still fails"
    assert not small.faults, "no fault is needed to leave a record out"
    assert [ask.kind for ask in small.asks] in (["submit"], ["native"])


def test_a_failure_is_told_with_all_that_is_needed_to_look_at_it() -> None:
    said: list[str] = []
    with mutated(by_name(MUTANTS, "records_no_transition")):
        report(simulate(draw(6)), said.append, shrunk=False)
    assert said[0].startswith("seed 6 fails at commit ")
    assert "I14" in said[0]
    assert "python -m intertie.twin replay 6 --trace" in said[1]


def test_the_command_says_how_seeds_went() -> None:
    assert main(["fuzz", "--seeds", "2", "--first-seed", "11"]) == 0
    assert main(["replay", "11", "--trace"]) == 0


def test_a_plan_without_faults_ends_every_task() -> None:
    plan = replace(draw(3), faults=())
    asks: tuple[Ask, ...] = tuple(ask for ask in plan.asks if ask.kind == "submit")
    result = simulate(replace(plan, asks=asks))
    assert not result.violations
    assert result.ended >= result.tasks > 0
