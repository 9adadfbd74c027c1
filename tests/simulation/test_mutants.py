"""Every mutant is detected by its recorded scenario or seed."""

from pathlib import Path

import pytest

from intertie.twin.scenarios.runner import Stage
from intertie.twin.scenarios.transcript import played
from tests.simulation.mutants.all import MUTANTS
from tests.simulation.mutants.recorded import DETECTIONS, SEEDS, Detection
from tests.simulation.mutants.rewriting import Mutant, by_name, mutated
from tests.simulation.mutants.search import detect, search

SCENARIOS = Path(__file__).parent / "scenarios"


@pytest.mark.parametrize("name", sorted(DETECTIONS))
def test_mutant_is_detected(name: str) -> None:
    mutant, recorded = by_name(MUTANTS, name), DETECTIONS[name]
    assert recorded.invariant in mutant.trips
    assert recorded.invariant in _violated(mutant, recorded)


def _violated(mutant: Mutant, recorded: Detection) -> set[str]:
    if recorded.scenario is None:
        violation = detect(mutant, SEEDS[mutant.name])
        return {violation.invariant} if violation is not None else set()
    stage = Stage()
    with mutated(mutant):
        played((SCENARIOS / f"{recorded.scenario}.txt").read_text(encoding="utf-8"), stage.play)
    return {violation.invariant for violation in stage.found}


def test_mutated_code_is_restored_afterwards() -> None:
    text = (SCENARIOS / "tasks_queue_for_capacity.txt").read_text(encoding="utf-8")
    with mutated(by_name(MUTANTS, "ignore_allocated_cpu")):
        assert "VIOLATED" in played(text, Stage().play)
    assert played(text, Stage().play) == text


def test_search_reports_detected_and_surviving_mutants() -> None:
    told: list[str] = []
    mutants = [by_name(MUTANTS, name) for name in ("ack_without_commit", "clock_ignores_suspend")]
    assert search(mutants, range(1), told.append) == {"ack_without_commit": 0}
    assert [line.partition(",")[0] for line in told] == [
        "ack_without_commit: seed 0",
        "clock_ignores_suspend: survived 1 seeds",
    ]


def test_every_mutant_has_a_detection_and_a_seed_below_500() -> None:
    names = {mutant.name for mutant in MUTANTS}
    assert len(names) >= 20
    assert names == DETECTIONS.keys() == SEEDS.keys()
    assert max(SEEDS.values()) < 500
