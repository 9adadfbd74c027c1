"""Record the last commit at which each slow part has passed, and choose the parts that are due.

The release gate has only some of the slow parts. The others run in rotation: those that have waited
longest go first.
"""

import argparse
import json
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from tools.checklist import GATE, SUITES, Check
from tools.environment import ROOT, TOOLS

RECORD = ROOT / "tests" / "last_passed.json"
RECORDED_SUITES = (GATE, "test-all", "test-hosts", "test-benchmarks", "test-rotation")
_UNKNOWN_MINUTES = 20.0
"""The time that is assumed for a part that has no recorded duration."""


@dataclass(frozen=True, slots=True)
class PassedCommit:
    """A commit at which a part has passed, and the commit's time in ISO 8601 and UTC."""

    commit: str
    committed: str


def read_record() -> dict[str, PassedCommit]:
    """Return the last commit of each part that has ever passed."""
    record = json.loads(RECORD.read_bytes())
    return {part: PassedCommit(**entry) for part, entry in record.items()}


def merge_logs(record: Mapping[str, PassedCommit], logs: Path) -> dict[str, PassedCommit]:
    """Add the parts that have passed in `logs`, unless their tree differed from the commit."""
    merged = dict(record)
    for suite in RECORDED_SUITES:
        for check in SUITES[suite]:
            file = logs / suite / f"{check.name}.passed"
            passed = _describe(json.loads(file.read_bytes())["commit"]) if file.exists() else None
            known = merged.get(check.name)
            if passed is not None and (known is None or known.committed <= passed.committed):
                merged[check.name] = passed
    return dict(sorted(merged.items()))


def _describe(commit: str) -> PassedCommit | None:
    """Return None for anything but a commit's ID, such as one "with uncommitted changes"."""
    date = "--date=format-local:%Y-%m-%dT%H:%M:%SZ"
    command = ["env", "TZ=UTC", "git", "show", "-s", date, "--format=%cd", commit, "--"]
    found = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return None if found.returncode else PassedCommit(commit, found.stdout.strip())


def due_parts(
    checks: Sequence[Check],
    record: Mapping[str, PassedCommit],
    part_minutes: Mapping[str, float],
    max_minutes: float,
) -> list[str]:
    """Return the parts that have waited longest and fit in `max_minutes`, and at least one."""
    never = PassedCommit("", "")
    due: list[str] = []
    minutes = 0.0
    for check in sorted(checks, key=lambda check: record.get(check.name, never).committed):
        minutes += part_minutes.get(check.name, _UNKNOWN_MINUTES)
        if due and minutes > max_minutes:
            break
        due.append(check.name)
    return due


def main() -> None:
    """Update the record from the logs, or print the parts that are due."""
    parser = argparse.ArgumentParser(prog="python -m tools.last_passed", description=__doc__)
    parser.add_argument("logs", nargs="?", type=Path, default=TOOLS / "logs")
    parser.add_argument("--due", type=float, metavar="MINUTES", help="print parts for this time")
    options = parser.parse_args()
    record = merge_logs(read_record(), options.logs)
    if options.due is None:
        entries = {part: asdict(passed) for part, passed in record.items()}
        RECORD.write_text(json.dumps(entries, indent=1) + "\n", encoding="utf-8")
        return
    part_minutes = json.loads((ROOT / "tests" / "durations.json").read_bytes())["part_minutes"]
    print(*due_parts(SUITES["test-rotation"], record, part_minutes, options.due))


if __name__ == "__main__":
    main()
