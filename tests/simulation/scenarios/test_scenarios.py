"""Runs every scenario file in this directory and compares its output with the recorded one.

See `intertie.twin.scenarios.runner` for the commands. Together, the scenarios cover every
transition of the state tables.
"""

from functools import cache
from pathlib import Path

import pytest

from intertie.twin.checkers.transitions import ROWS, Row, told
from intertie.twin.scenarios.runner import Stage
from intertie.twin.scenarios.transcript import played

FILES = sorted(Path(__file__).parent.glob("*.txt"))


@cache
def _play(path: Path) -> tuple[str, frozenset[Row]]:
    """Return a scenario's current transcript and the transitions that it covers."""
    stage = Stage()
    now = played(path.read_text(encoding="utf-8"), stage.play)
    return now, frozenset(stage.taken.rows)


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_scenario_matches_its_recorded_output(path: Path, request: pytest.FixtureRequest) -> None:
    now, _ = _play(path)
    assert "VIOLATED" not in now, now
    if request.config.getoption("--rewrite", default=False):
        path.write_text(now, encoding="utf-8")
    assert now == path.read_text(encoding="utf-8"), "look at it, then run with --rewrite"


def test_scenarios_cover_every_transition() -> None:
    """An unreachable transition is an error in its table."""
    taken = frozenset[Row]().union(*(_play(path)[1] for path in FILES))
    assert taken >= ROWS, told(taken)
