"""Each guard that is taken away is noticed, by the play that is recorded for it."""

from pathlib import Path

import pytest

from intertie.twin.scenarios.runner import Stage
from intertie.twin.scenarios.transcript import played
from tests.simulation.mutants.all import MUTANTS
from tests.simulation.mutants.hunting import hunt, noticed
from tests.simulation.mutants.recorded import RECORDED, SEARCHED, Recorded
from tests.simulation.mutants.rewriting import Mutant, by_name, mutated

SCENARIOS = Path(__file__).parent / "scenarios"


@pytest.mark.parametrize("name", sorted(RECORDED))
def test_a_missing_guard_is_noticed(name: str) -> None:
    mutant, recorded = by_name(MUTANTS, name), RECORDED[name]
    assert recorded.invariant in mutant.trips
    assert recorded.invariant in _violated(mutant, recorded)


def _violated(mutant: Mutant, recorded: Recorded) -> set[str]:
    if recorded.seed is not None:
        violation = noticed(mutant, recorded.seed)
        return {violation.invariant} if violation is not None else set()
    stage = Stage()
    with mutated(mutant):
        played((SCENARIOS / f"{recorded.play}.txt").read_text(encoding="utf-8"), stage.play)
    return {violation.invariant for violation in stage.found}


def test_a_mutant_leaves_the_code_as_it_was() -> None:
    text = (SCENARIOS / "more_than_there_is_room_for.txt").read_text(encoding="utf-8")
    with mutated(by_name(MUTANTS, "counts_nothing_as_taken")):
        assert "VIOLATED" in played(text, Stage().play)
    assert played(text, Stage().play) == text


def test_a_search_tells_which_seed_notices_a_missing_guard() -> None:
    told: list[str] = []
    mutants = [by_name(MUTANTS, name) for name in ("acks_without_a_commit", "counts_no_suspend")]
    assert not hunt(mutants, range(1), told.append)
    assert [line.partition(",")[0] for line in told] == [
        "acks_without_a_commit: seed 0",
        "counts_no_suspend: lives on after 1 seeds",
    ]


def test_each_guard_is_missed_by_a_play_and_by_a_seed_of_the_first_500() -> None:
    names = {mutant.name for mutant in MUTANTS}
    assert len(names) >= 20
    assert names == RECORDED.keys() == SEARCHED.keys()
    assert max(SEARCHED.values()) < 500
