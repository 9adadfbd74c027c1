"""Every complete task file in docs/, and each field in the "Coming from" pages, passes `submit`.

test_usage.py checks fragments and commands. tests/e2e/test_migration_guides.py runs the main files.
"""

import re
from pathlib import Path

import pytest

from intertie.formats.specfile import parse_pipeline

DOCS = Path(__file__).resolve().parents[3] / "docs"
GUIDES = sorted(f"tasks/{path.name}" for path in DOCS.glob("tasks/from-*.md"))
TASK = b"array: 100\nrun: {image: 'python:3.12', command: [python]}"

_TASK_FILE = re.compile(
    r"^```yaml\n(?!# (?:Kubernetes|SkyPilot):)(.*?)^```", re.DOTALL | re.MULTILINE
)
_IS_COMPLETE = re.compile(r"^run:.*\b(command|image):", re.DOTALL | re.MULTILINE)
_SECOND_CELL = re.compile(r"^\|[^|\n]*\|([^|\n]*)\|", re.MULTILINE)


def _in_intertie_column(page: str, pattern: str) -> list[str]:
    cells = _SECOND_CELL.findall((DOCS / page).read_text(encoding="utf-8"))
    return re.findall(f"`({pattern})`", " ".join(cells))


def test_task_files_are_valid() -> None:
    files = [
        (page.relative_to(DOCS).as_posix(), text)
        for page in DOCS.rglob("*.md")
        for text in _TASK_FILE.findall(page.read_text(encoding="utf-8"))
        if _IS_COMPLETE.search(text)
    ]
    assert {page for page, _ in files} > {"README.md", "concepts/README.md", *GUIDES}
    for page, text in files:
        assert parse_pipeline(text.encode(), page)


@pytest.mark.parametrize("page", GUIDES)
def test_translated_fields_are_valid(page: str) -> None:
    fields = _in_intertie_column(page, r"(?!kind:)[a-z_.]+: [^`]+")
    assert fields
    for field in fields:
        path, _, value = field.partition(": ")
        needs = {"gang.nodes": "2"} if path.startswith("gang.") else {}
        assert parse_pipeline(TASK, page, needs | {path: value.strip('"')})  # as a shell would


@pytest.mark.parametrize("page", GUIDES)
def test_translated_variables_exist(page: str) -> None:
    reference = (DOCS / "reference/task-file.md").read_text(encoding="utf-8")
    assert not [
        name for name in _in_intertie_column(page, "[A-Z_]+") if f"`{name}`" not in reference
    ]
