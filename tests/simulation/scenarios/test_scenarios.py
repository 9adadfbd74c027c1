"""Each file here is a scenario: commands to a simulated federation, and what came of them.

Together they take every row of the transition tables.
"""

from functools import cache
from pathlib import Path

import pytest

from intertie.twin.checkers.taken import ROWS, Row, told
from intertie.twin.scenarios.stage import Stage
from intertie.twin.scenarios.transcript import played

FILES = sorted(Path(__file__).parent.glob("*.txt"))


@cache
def _play(path: Path) -> tuple[str, frozenset[Row]]:
    """What a file prints now, and the transitions that it takes."""
    stage = Stage()
    now = played(path.read_text(encoding="utf-8"), stage.play)
    return now, frozenset(stage.taken.rows)


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_a_scenario_plays_as_recorded(path: Path, request: pytest.FixtureRequest) -> None:
    now, _ = _play(path)
    assert "VIOLATED" not in now, now
    if request.config.getoption("--rewrite", default=False):
        path.write_text(now, encoding="utf-8")
    assert now == path.read_text(encoding="utf-8"), "look at it, then run with --rewrite"


def test_every_transition_is_taken_by_a_scenario() -> None:
    """A row that nothing can take is a fault of its table."""
    taken = frozenset[Row]().union(*(_play(path)[1] for path in FILES))
    assert taken >= ROWS, told(taken)
