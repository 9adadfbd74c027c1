"""The README shows a real task file, and its translation has the same commands and figures."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
ENGLISH = (ROOT / "README.md").read_text(encoding="utf-8")
CHINESE = (ROOT / "README.zh-CN.md").read_text(encoding="utf-8")


def _code(page: str) -> list[str]:
    """Return the code blocks without their comments."""
    blocks = re.findall(r"^```.*?^```", page, re.DOTALL | re.MULTILINE)
    return [re.sub(r" +# .*", "", block) for block in blocks]


def _figures(page: str) -> list[list[str]]:
    """Return the numbers in each row of the tables."""
    rows = re.findall(r"^\|.*", page, re.MULTILINE)
    return [sorted(re.findall(r"\d+(?:[.,]\d+)*", row)) for row in rows]


def test_task_file_is_the_example() -> None:
    assert (ROOT / "examples/finetune/task.yaml").read_text(encoding="utf-8") in ENGLISH


def test_translation_is_current() -> None:
    assert _code(CHINESE) == _code(ENGLISH)
    assert _figures(CHINESE) == _figures(ENGLISH)


def test_translation_of_the_lab_page_is_current() -> None:
    english = (ROOT / "docs/start/lab.md").read_text(encoding="utf-8")
    chinese = (ROOT / "docs/start/lab.zh-CN.md").read_text(encoding="utf-8")
    assert _code(chinese) == _code(english)
    assert _figures(chinese) == _figures(english)
