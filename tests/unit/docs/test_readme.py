"""The README agrees with its translation, the plot and the pages that repeat parts of it.

tests/e2e/test_first_steps.py runs its commands.
"""

import csv
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
ENGLISH = (ROOT / "README.md").read_text(encoding="utf-8")
CHINESE = (ROOT / "README.zh-CN.md").read_text(encoding="utf-8")


def _code(page: str) -> list[str]:
    """Return the code blocks without their comments, and the diagrams without their labels."""
    blocks = re.findall(r"^```.*?^```", page, re.DOTALL | re.MULTILINE)
    return [
        re.sub(r'".*?"' if block.startswith("```mermaid") else r" +# .*", "", block)
        for block in blocks
    ]


def _links(page: str) -> list[str]:
    """Return the targets of the links, with the English page for each translated one."""
    return re.findall(r"\]\((.*?)\)", page.replace(".zh-CN", ""))


def _figures(page: str) -> list[list[str]]:
    """Return the numbers in each row of the tables."""
    rows = re.findall(r"^\|.*", page, re.MULTILINE)
    return [sorted(re.findall(r"\d+(?:[.,]\d+)*", row)) for row in rows]


@pytest.mark.parametrize("page", [ENGLISH, CHINESE], ids=["English", "Chinese"])
def test_figures_are_those_of_the_plot(page: str) -> None:
    table = (ROOT / "docs/figures/decisions.csv").read_text(encoding="utf-8")
    rows = {row["router"]: row for row in csv.DictReader(table.splitlines())}
    routers = ("Intertie", "Intertie without history", "idle first", "least loaded")
    regrets = [f"{float(rows[name]['regret_mean']):.2f}" for name in routers]
    *losses, last_loss = (f"{float(rows[name]['guests_lost']):.2f}" for name in routers)
    caption = page.partition("decisions.svg")[2].partition("\n## ")[0]
    assert re.findall(r"\d+\.\d+", caption) == regrets + losses
    assert last_loss == losses[-1], "the README gives one loss for both baselines"


def test_site_opens_like_the_readme() -> None:
    front_page = (ROOT / "docs/README.md").read_text(encoding="utf-8")
    paragraphs = ENGLISH.split("\n\n")
    [diagram] = (each for each in paragraphs if each.startswith("```mermaid"))
    assert paragraphs[2] in front_page
    assert diagram in front_page


def test_lab_commands_are_those_of_the_lab_page() -> None:
    [commands] = (block for block in _code(ENGLISH) if "server init" in block)
    assert commands in (ROOT / "docs/start/lab.md").read_text(encoding="utf-8")


def test_translation_is_current() -> None:
    assert _code(CHINESE) == _code(ENGLISH)
    assert _figures(CHINESE) == _figures(ENGLISH)
    assert _links(CHINESE) == _links(ENGLISH)


def test_translation_of_the_lab_page_is_current() -> None:
    english = (ROOT / "docs/start/lab.md").read_text(encoding="utf-8")
    chinese = (ROOT / "docs/start/lab.zh-CN.md").read_text(encoding="utf-8")
    assert _code(chinese) == _code(english)
    assert _figures(chinese) == _figures(english)
