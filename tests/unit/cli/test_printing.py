"""Table output."""

import pytest

from intertie.cli.options import Format
from intertie.cli.printing import Column, View


def test_a_table_shows_the_first_line_of_a_message(capsys: pytest.CaptureFixture[str]) -> None:
    view: View[str] = View("errors", [Column("REASON", str, brief=True)], str, lambda _: {})
    view.print_list(["uv failed\nsecond line"], Format.TABLE)
    assert capsys.readouterr().out.splitlines() == ["REASON", "uv failed ..."]
    view.print_one("uv failed\nsecond line", Format.TABLE)
    assert "second line" in capsys.readouterr().out
