"""Counts, output and exit status of the check runner."""

import argparse
import sys
from pathlib import Path

import pytest

from tools.check import counts, run_one, summarise, summary_line
from tools.checklist import PARTS, SUITES, Check
from tools.environment import ROOT


def python_check(program: str, **settings: bool | int) -> Check:
    return Check("sample", "a sample", (sys.executable, "-c", program), **settings)  # type: ignore[arg-type]  # settings are of mixed types


TESTS = Check("tests", "tests", ("true",), counts_tests=True)


def test_the_counts_of_pytest_are_read_from_its_last_line() -> None:
    output = "3 passed in 1.00s\n== 2 failed, 40 passed, 1 skipped, 3 errors in 61.20s (0:01:01) =="
    assert counts(TESTS, output, ok=False) == (40, 5, 1)


def test_a_crash_of_pytest_counts_as_one_failure() -> None:
    assert counts(TESTS, "INTERNALERROR", ok=False) == (0, 1, 0)
    assert summary_line("INTERNALERROR") == ""


def test_a_check_that_counts_no_tests_is_one_test() -> None:
    assert counts(python_check(""), "17 passed in 1.00s", ok=True) == (1, 0, 0)


def test_a_failing_command_fails_its_check_and_keeps_its_output() -> None:
    result = run_one(python_check("import sys; print('why'); sys.exit(3)"))
    assert not result.ok
    assert result.output == "why\n"


def test_a_check_over_its_timeout_is_stopped() -> None:
    result = run_one(python_check("import signal; signal.pause()", limit_s=1))
    assert not result.ok
    assert "ran longer than 1 s" in result.output


def test_the_closing_line_is_a_plain_count(capsys: pytest.CaptureFixture[str]) -> None:
    good, bad = run_one(python_check("")), run_one(python_check("raise SystemExit(1)"))
    assert summarise([good, good]) == 0
    assert capsys.readouterr().out == "2 passed, 0 failed\n"
    assert summarise([good, bad]) == 1
    assert capsys.readouterr().out.splitlines()[-1] == "1 passed, 1 failed"


def test_every_check_has_a_unique_name() -> None:
    for checks in SUITES.values():
        assert len({check.name for check in checks}) == len(checks)


def test_skipped_tests_are_listed_with_their_reasons(capsys: pytest.CaptureFixture[str]) -> None:
    line = "SKIPPED [2] tests/test_a.py:7: needs root"
    program = f"print({line!r}); print('1 passed, 2 skipped in 1.00s')"
    summarise([run_one(python_check(program, counts_tests=True))])
    assert capsys.readouterr().out.splitlines() == [line, "1 passed, 0 failed, 2 skipped"]


def files_under(*paths: str) -> set[Path]:
    found: set[Path] = set()
    for path in map(ROOT.joinpath, paths):
        assert path.exists()
        found.update(path.rglob("test_*.py") if path.is_dir() else [path])
    return found


def selected_files(check: Check, markers: set[str]) -> set[Path]:
    """Return the files in which the check's command runs a test that has these markers."""
    parser = argparse.ArgumentParser()
    parser.add_argument("-m", default="")
    parser.add_argument("--ignore", action="append", default=[])
    options, rest = parser.parse_known_args(check.command[check.command.index("pytest") + 1 :])
    for term in filter(None, options.m.split(" and ")):
        if (term.removeprefix("not ") in markers) == term.startswith("not "):
            return set()
    paths = [argument for argument in rest if argument.startswith("tests")] or ["tests"]
    return files_under(*paths) - files_under(*options.ignore)


@pytest.mark.parametrize("markers", [set(), {"heavy"}, {"alone"}, {"heavy", "alone"}])
def test_every_test_belongs_to_exactly_one_part(markers: set[str]) -> None:
    checks = [check for part in PARTS.values() for check in part if check.counts_tests]
    selected = [file for check in checks for file in selected_files(check, markers)]
    assert sorted(selected) == sorted(files_under("tests"))


def test_the_parts_include_the_other_checks_of_make_test() -> None:
    names = {check.name for part in PARTS.values() for check in part}
    assert {check.name for check in SUITES["test"] if not check.counts_tests} <= names
