"""Every alarm and condition of `intertie status` has a section in docs/operate/runbooks.md."""

import re
from pathlib import Path

from serverlib.telemetry.alarms import DEFAULT_RUNBOOK, RUNBOOKS

ROOT = Path(__file__).parents[3]
PAGE = (ROOT / "docs" / "operate" / "runbooks.md").read_text(encoding="utf-8")
HEADINGS = set(re.findall(r"^#+ (.+)$", PAGE, re.MULTILINE))
SOURCES = "\n".join(
    path.read_text(encoding="utf-8")
    for directory in ("client", "serverlib", "federation", "regional", "edge_agent", "servercli")
    for path in (ROOT / directory).rglob("*.py")
)


def test_every_alarm_that_the_code_raises_has_a_runbook() -> None:
    raised = set(re.findall(r'Alarm\(\s*kind="(\w+)"', SOURCES))
    raised |= set(re.findall(r'\(ALARMS, "(\w+)"\)', SOURCES))
    raised |= set(re.findall(r'_alarm\("(\w+)"\)', SOURCES))
    assert raised, "the patterns must match some alarms"
    assert raised <= set(RUNBOOKS)


def test_every_runbook_of_an_alarm_names_the_alarm() -> None:
    assert {*RUNBOOKS.values(), DEFAULT_RUNBOOK} <= HEADINGS
    sections = dict(re.findall(r"^#+ (.+)\n((?:(?!^#).*\n)*)", PAGE, re.MULTILINE))
    missing = [kind for kind, heading in RUNBOOKS.items() if f"`{kind}`" not in sections[heading]]
    assert missing == [], "each section must name its alarms"


def test_every_alarm_log_message_is_quoted_on_the_page() -> None:
    lines = set(re.findall(r'"(ALARM: [^"{]+)"', SOURCES))
    assert lines
    assert [line for line in sorted(lines) if line not in PAGE] == []


def test_every_condition_of_a_status_names_a_heading_of_the_page() -> None:
    named = set(re.findall(r'runbook="([^"]+)"', SOURCES)) | set(
        re.findall(r'_RUNBOOK = "([^"]+)"', SOURCES)
    )
    assert named
    assert named <= HEADINGS
