"""The record of durations merges partial runs."""

import json
from pathlib import Path

from tools.checklist import Check
from tools.durations import merge_part
from tools.last_passed import PassedCommit, due_parts

PART = Check("part", "", (), tests=("a.py",))


def write_results(file: Path, outcomes: dict[str, str]) -> None:
    results = ({"name": name, "outcome": each, "seconds": 2} for name, each in outcomes.items())
    file.write_text("\n".join(map(json.dumps, results)))


def test_a_partial_run_updates_and_a_whole_run_replaces(tmp_path: Path) -> None:
    kept = {"a.py::bad": 9.0, "a.py::other": 9.0}
    recorded = {**kept, "a.py::good": 9.0, "deleted.py::test": 9.0}
    outcomes = {"a.py::good[1]": "passed", "a.py::good[2]": "passed", "a.py::bad": "failed"}
    write_results(tmp_path / "part.jsonl", outcomes)
    assert merge_part(PART, recorded, tmp_path) == {**kept, "a.py::good": 4}

    repeated = {"a.py::bad": "passed", "a.py::good[1]": "failed"}
    write_results(tmp_path / "part.repeat.jsonl", repeated)
    (tmp_path / "part.passed").touch()
    assert merge_part(PART, recorded, tmp_path) == {"a.py::good": 4, "a.py::bad": 2}


def test_a_check_without_tests_has_one_time(tmp_path: Path) -> None:
    check = Check("seeds", "", ())
    assert merge_part(check, {"seeds": 9}, tmp_path) == {"seeds": 9}
    (tmp_path / "seeds.passed").write_text('{"seconds": 3}')
    assert merge_part(check, {"seeds": 9}, tmp_path) == {"seeds": 3}


def test_the_rotation_takes_the_parts_that_have_waited_longest() -> None:
    checks = [Check(name, "", ()) for name in ("recent", "old", "never")]
    record = {"recent": PassedCommit("b", "2027-02"), "old": PassedCommit("a", "2027-01")}
    minutes = {"recent": 1, "old": 30, "never": 30}
    assert due_parts(checks, record, minutes, 60) == ["never", "old"]
    assert due_parts(checks, record, minutes, 1) == ["never"]
