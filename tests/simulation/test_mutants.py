"""Every mutant is detected by its recorded scenario or seed."""

from pathlib import Path

import pytest

from tests.simulation.mutants.all import MUTANTS
from tests.simulation.mutants.recorded import DETECTIONS, SEEDS, Detection
from tests.simulation.mutants.rewriting import Mutant, by_name, mutated
from tests.simulation.mutants.search import detect, search
from tests.simulator.scenarios.runner import ScenarioRunner
from tests.simulator.scenarios.transcript import parse, run_scenario

SCENARIOS = Path(__file__).parent / "scenarios"


@pytest.mark.parametrize("name", sorted(DETECTIONS))
def test_mutant_is_detected(name: str) -> None:
    mutant, recorded = by_name(MUTANTS, name), DETECTIONS[name]
    assert recorded.invariant in mutant.invariants
    assert recorded.invariant in _violated(mutant, recorded)


def _violated(mutant: Mutant, recorded: Detection) -> set[str]:
    if recorded.scenario is None:
        violation = detect(mutant, SEEDS[mutant.name])
        return {violation.invariant} if violation is not None else set()
    runner = ScenarioRunner(stop_at=recorded.invariant)
    text = (SCENARIOS / f"{recorded.scenario}.txt").read_text(encoding="utf-8")
    violated: set[str] = set()
    with mutated(mutant):
        for step in parse(text):
            if step.command and recorded.invariant not in violated:
                runner.execute(step.command)
                violated = {violation.invariant for violation in runner.violations}
    return violated


def test_mutated_code_is_restored_afterwards() -> None:
    text = (SCENARIOS / "tasks_queue_for_capacity.txt").read_text(encoding="utf-8")
    with mutated(by_name(MUTANTS, "ignore_allocated_cpu")):
        assert "VIOLATED" in run_scenario(text, ScenarioRunner().execute)
    assert run_scenario(text, ScenarioRunner().execute) == text


def test_search_tries_the_recorded_seed_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(SEEDS, "ack_without_commit", 7)
    output: list[str] = []
    assert search(by_name(MUTANTS, "ack_without_commit"), range(9), output.append) == 7
    assert [line.partition(",")[0] for line in output] == ["ack_without_commit: seed 7"]


def test_search_continues_after_a_stale_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    mutant = by_name(MUTANTS, "ignore_dependencies")
    detecting = SEEDS[mutant.name]
    monkeypatch.setitem(SEEDS, mutant.name, 47)
    output: list[str] = []
    assert search(mutant, [], output.append) is None
    assert output[-1] == "ignore_dependencies: survived 1 seeds"
    assert search(mutant, [detecting], output.append) == detecting


def test_every_mutant_has_a_detection_and_a_seed_below_500() -> None:
    names = {mutant.name for mutant in MUTANTS}
    assert len(names) >= 20
    assert names == DETECTIONS.keys() == SEEDS.keys()
    # Random plans rarely reach these. Their scenarios detect them in every run of the tests.
    rare = {"assign_before_resync", "start_fenced_run_at_home"}
    assert {name for name, seed in SEEDS.items() if seed >= 500} <= rare
