"""Merge the results of the slow suites into `tests/durations.json`, and print each part's time.

A part that has passed replaces its record. Any other run updates only the tests that have passed.
The cases of a parametrized test are summed, and a shared fixture counts for its first test.
"""

import argparse
import json
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path

from tools.checklist import GATE, PROPERTIES_PART, SUITES, Check
from tools.environment import ROOT, TOOLS
from tools.results import RecordedTest, read_results

RECORD = ROOT / "tests" / "durations.json"
SLOW_SUITES = ("test-all", "test-hosts", "test-benchmarks")
MAX_PART_MINUTES = 20


def merge_part(check: Check, recorded: Mapping[str, float], logs: Path) -> dict[str, float]:
    """Return the seconds of each test of a part, given its record and the logs of its suite."""
    passed = logs / f"{check.name}.passed"
    if not check.tests or check.name == PROPERTIES_PART:
        if not passed.exists():
            return dict(recorded)
        return {check.name: round(json.loads(passed.read_bytes())["seconds"], 1)}
    results = read_results(logs / f"{check.name}.jsonl")
    # A failed repetition can be older than the results of a resumed part.
    repeated = read_results(logs / f"{check.name}.repeat.jsonl")
    results |= {name: test for name, test in repeated.items() if test.outcome == "passed"}
    cases: dict[str, list[RecordedTest]] = defaultdict(list)
    for result in results.values():
        cases[result.name.partition("[")[0]].append(result)
    merged = {name: value for name, value in recorded.items() if name.startswith(check.tests)}
    if passed.exists():
        merged = {name: value for name, value in merged.items() if name in cases}
    for name, runs in cases.items():
        if {run.outcome for run in runs} - {"skipped"} == {"passed"}:
            merged[name] = round(sum(run.seconds for run in runs), 1)
    return dict(sorted(merged.items()))


def main() -> None:
    """Update the record from the logs that the command line names."""
    parser = argparse.ArgumentParser(prog="python -m tools.durations", description=__doc__)
    parser.add_argument("logs", nargs="?", type=Path, default=TOOLS / "logs")
    logs = parser.parse_args().logs
    if not logs.is_dir():
        parser.error(f"{logs} is not a directory; run make test-all or make test-hosts first")
    old = json.loads(RECORD.read_bytes())["test_seconds"]
    seconds = {}
    for suite in SLOW_SUITES:
        for check in SUITES[suite]:
            tests = old.get(check.name, {})
            for directory in (suite, "test-rotation", GATE):
                tests = merge_part(check, tests, logs / directory)
            seconds[check.name] = tests
    minutes = {part: round(sum(tests.values()) / 60, 1) for part, tests in seconds.items() if tests}
    record = {"part_minutes": minutes, "test_seconds": seconds}
    RECORD.write_text(json.dumps(record, indent=1) + "\n", encoding="utf-8")
    for part, value in minutes.items():
        advice = "; split it in tools/checklist.py" if value > MAX_PART_MINUTES else ""
        print(f"{part:24} {value:6.1f} minutes{advice}")
    print(f"{'total':24} {sum(minutes.values()):6.1f} minutes")
    if missing := [part for part in seconds if part not in minutes]:
        print(f"not recorded: {' '.join(missing)}")


if __name__ == "__main__":
    main()
