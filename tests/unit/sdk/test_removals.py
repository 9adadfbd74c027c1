"""Whatever a release made public still exists, or the changelog names its removal."""

import re
from contextlib import suppress
from pathlib import Path

import pytest

from tools.environment import ROOT
from tools.public_names import public_names, python_names

RECORDED = sorted((ROOT / "tests/data/public-names").glob("*.txt"))


def existing(recorded: set[str]) -> set[str]:
    """Return today's names. A type that has moved counts if its old import path still works."""
    names = public_names()
    for line in recorded - names:
        if match := re.fullmatch(r"python ([\w.]+:\w+)", line):
            with suppress(ImportError, AttributeError):
                names.update(python_names(match[1]))
    return names


def parent(line: str) -> str:
    """Return the line of the command, section, class or function that contains a name."""
    if line.startswith(("command ", "option ")):
        return "command " + line.partition(" ")[2].rpartition(" ")[0]
    return re.sub(r"(\(\w+\)|\.\w+)$", "", line)


def spelling(line: str) -> str:
    """Return a name as the changelog writes it: without its module or service."""
    kind, _, name = line.partition(" ")
    if kind == "setting":
        return name.partition(" ")[2]
    return name.rpartition(":")[2]


def unannounced(removed: set[str], changes: str) -> list[str]:
    """Return the removals that `changes` does not name. A name covers all that it contains."""
    outermost = [line for line in removed if parent(line) not in removed - {line}]
    return sorted(name for name in map(spelling, outermost) if f"`{name}`" not in changes)


@pytest.mark.parametrize("file", RECORDED, ids=lambda file: file.stem)
def test_the_changelog_names_each_removal_since_a_release(file: Path) -> None:
    recorded = set(file.read_text(encoding="utf-8").splitlines())
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    changes, heading, _ = changelog.partition(f"\n## {file.stem}\n")
    assert heading
    missing = unannounced(recorded - existing(recorded), changes)
    assert not missing, f"keep these, or name them in backticks in CHANGELOG.md: {missing}"


@pytest.mark.parametrize(
    ("lines", "name"),
    [
        (["command task fly", "option task fly --high"], "task fly"),
        (["option task list --colour"], "task list --colour"),
        (["field run.wings", "field run.wings.span"], "run.wings"),
        (["setting regional timing.nap"], "timing.nap"),
        (["python intertie.model.gone:Task", "python intertie.model.gone:Task.id"], "Task"),
        (["python intertie.model.task:Task.colour"], "Task.colour"),
        (["python intertie:Client.wait(patience)"], "Client.wait(patience)"),
    ],
)
def test_a_removal_is_found_unless_it_is_named(lines: list[str], name: str) -> None:
    removed = set(lines) - existing(set(lines))
    assert unannounced(removed, "") == [name]
    assert unannounced(removed, f"- `{name}` is removed.") == []
