"""The release gate runs the test that makes a feature stable."""

import json
import re
import subprocess
import sys

from intertie.cli.stability import product_features
from tools.checklist import GATE, SUITES
from tools.environment import ROOT

PRINT_MARKS = """
import json, sys, pytest

class Plugin:
    def pytest_collection_finish(self, session):
        items = session.items
        marks = {item.nodeid: [mark.name for mark in item.iter_markers()] for item in items}
        print("MARKS", json.dumps(marks))

sys.exit(pytest.main(["--collect-only", "-qq", *sys.argv[1:]], [Plugin()]))
"""
"""Parameters and conftest.py files add marks too, so only pytest knows those of a test."""


def is_in_gate(file: str, marks: list[str]) -> bool:
    """Return whether a part of the gate has the file, and selects a test with these marks."""
    for check in SUITES[GATE]:
        if file in check.tests:
            terms = check.command[-1].split(" and ")
            required = {term for term in terms if not term.startswith("not ")}
            excluded = {term.removeprefix("not ") for term in terms} - required
            if required.issubset(marks) and excluded.isdisjoint(marks):
                return True
    return False


def test_the_gate_runs_the_test_of_each_stable_feature() -> None:
    tests = {f"tests/{feature.test}" for feature in product_features() if feature.test}
    command = [sys.executable, "-c", PRINT_MARKS, *sorted(tests)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    (printed,) = re.findall(r"MARKS (.*)", done.stdout)
    in_gate = {
        test.partition("[")[0]
        for test, marks in json.loads(printed).items()
        if is_in_gate(test.partition("::")[0], marks)
    }
    assert tests - in_gate == set()


def test_a_slow_test_is_in_the_gate_only_if_its_part_is() -> None:
    assert is_in_gate("tests/e2e/test_data.py", [])
    assert not is_in_gate("tests/e2e/test_data.py", ["heavy"])
    assert is_in_gate("tests/sites/test_lab.py", ["hosts"])
    assert not is_in_gate("tests/guest/test_units.py", ["hosts"])
