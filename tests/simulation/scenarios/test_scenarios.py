"""Runs every scenario file in this directory and compares its output with the recorded one.

See `tests.simulator.scenarios.runner` for the commands. Together, the scenarios cover every
transition of the state tables.
"""

from functools import cache
from pathlib import Path

import pytest

from tests.simulator.checkers.transitions import ALL_TRANSITIONS, Transition, format_coverage
from tests.simulator.scenarios.runner import ScenarioRunner
from tests.simulator.scenarios.transcript import run_scenario

TWO_HOURS = Path(__file__).with_name("flapping_network_reschedules_nothing.txt")
FILES = sorted(set(Path(__file__).parent.glob("*.txt")) - {TWO_HOURS})


@cache
def _run(path: Path) -> tuple[str, frozenset[Transition]]:
    """Return a scenario's current transcript and the transitions that it covers."""
    runner = ScenarioRunner()
    now = run_scenario(path.read_text(encoding="utf-8"), runner.execute)
    return now, frozenset(runner.coverage.transitions)


@pytest.mark.parametrize(
    "path", [*FILES, pytest.param(TWO_HOURS, marks=pytest.mark.heavy)], ids=lambda path: path.stem
)
def test_scenario_matches_its_recorded_output(path: Path, request: pytest.FixtureRequest) -> None:
    now, _ = _run(path)
    assert "VIOLATED" not in now, now
    if request.config.getoption("--rewrite", default=False):
        path.write_text(now, encoding="utf-8")
    assert now == path.read_text(encoding="utf-8"), "review the difference, then use --rewrite"


def test_scenarios_cover_every_transition() -> None:
    """An unreachable transition is an error in its table."""
    acquired = frozenset[Transition]().union(*(_run(path)[1] for path in FILES))
    assert acquired >= ALL_TRANSITIONS, format_coverage(acquired)
