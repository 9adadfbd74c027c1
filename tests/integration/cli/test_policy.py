"""The policy commands against a real federation, as an administrator uses them."""

from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.cli_harness import Place

ADMIN = "admin/root"
EU = """\
description: for tests
zones: {EU: [DE, FR]}
data_classes: {personal: of people}
"""
ONLY_FR = EU.replace("DE, FR", "FR") + "on_deny: move\n"
BOUND = 'name: {name}\nrun: {{command: ["true"]}}\nresidency: {{within: [EU]}}\n'
CASES = """\
cases:
  - {name: home, within: [EU], place: DE/DE-HE/fra1, expect: allowed}
"""


@pytest.fixture
def files(place: Place) -> dict[str, str]:
    """Two policies as files."""
    paths = {}
    for name, text in (("eu", EU), ("fr", ONLY_FR)):
        path: Path = place.path / f"policy-{name}.yaml"
        path.write_text(text)
        paths[name] = str(path)
    return paths


def plan(place: Place, *more: str) -> dict[str, Any]:
    """The plan of a task that is bound to EU: its only verdict."""
    (verdict,) = place.json("plan", place.task_file("what-if", BOUND), *more)["verdicts"]
    assert isinstance(verdict, dict)
    return verdict


def residency(verdict: dict[str, Any]) -> dict[str, Any]:
    return next(check for check in verdict["checks"] if check["name"] == "residency")


def test_a_policy_is_set_read_back_and_listed(place: Place, files: dict[str, str]) -> None:
    told = place.ok("policy", "set", files["eu"], "--reason", "first", identity=ADMIN)
    assert told.split()[-1] == "first"
    back = place.ok("policy", "get")
    assert yaml.safe_load(back)["zones"] == {"EU": ["DE", "FR"]}
    (newest, *_) = place.json("policy", "history")["policies"]
    assert newest["reason"] == "first"
    shown = place.json("policy", "get", newest["sha256"])
    assert shown["sha256"] == place.ok("policy", "get", "-o", "name").strip()


def test_a_submitter_may_read_a_policy_and_not_set_it(place: Place, files: dict[str, str]) -> None:
    result = place.cli("policy", "set", files["fr"], "--reason", "mine")
    assert result.exit_code == 6
    assert "it is for: admin" in result.stderr


def test_a_file_with_faults_is_refused_by_line_before_anybody_is_asked(place: Place) -> None:
    path = place.path / "faulty.yaml"
    path.write_text("zones: {EU: [DE]}\non_deny: mvoe\n")
    result = place.cli("policy", "set", str(path), "--reason", "x", identity=ADMIN)
    assert result.exit_code == 2
    assert "on_deny: must be one of keep, move, stop; the nearest is move" in result.stderr


def test_a_plan_tells_what_another_policy_would_say_and_nothing_changes(
    place: Place, files: dict[str, str]
) -> None:
    place.ok("policy", "set", files["eu"], "--reason", "before", identity=ADMIN)
    before = place.ok("policy", "get", "-o", "name")
    assert residency(plan(place)).get("passed")
    supposed = plan(place, "--what-if", f"policy={files['fr']}")
    assert not supposed.get("feasible")
    assert residency(supposed)["need"] == "within EU"
    told = place.ok("plan", place.task_file("w", BOUND), "--what-if", f"policy={files['fr']}")
    assert "residency" in told.lower()
    assert place.ok("policy", "get", "-o", "name") == before
    assert residency(plan(place)).get("passed")


def test_a_rehearsal_and_a_change_say_what_becomes_of_what_runs(
    place: Place, files: dict[str, str]
) -> None:
    place.ok("policy", "set", files["eu"], "--reason", "before", identity=ADMIN)
    task = place.submit("rehearsed", text=BOUND)
    place.run_of(task)
    result = place.cli("policy", "rehearse", files["fr"], identity=ADMIN)
    assert task in result.stdout
    assert "is stopped with notice and routed again" in result.stderr
    result = place.cli("policy", "set", files["fr"], "--reason", "now", identity=ADMIN)
    assert result.exit_code == 0
    assert "is stopped with notice and routed again" in result.stderr
    place.ok("policy", "set", files["eu"], "--reason", "back", identity=ADMIN)
    place.end(task)


def test_of_two_edits_at_once_the_second_is_refused(place: Place, files: dict[str, str]) -> None:
    etag = place.json("policy", "get")["etag"]
    place.ok("policy", "set", files["fr"], "--reason", "a", "--etag", etag, identity=ADMIN)
    result = place.cli(
        "policy", "set", files["eu"], "--reason", "b", "--etag", etag, identity=ADMIN
    )
    assert result.exit_code == 7
    assert "Read it again (intertie policy get)" in result.stderr


def test_cases_are_judged_offline_and_a_wrong_one_ends_with_1(
    place: Place, files: dict[str, str]
) -> None:
    cases = place.path / "cases.yaml"
    cases.write_text(CASES)
    assert "yes" in place.ok("policy", "test", str(cases), "--policy", files["eu"])
    result = place.cli("policy", "test", str(cases), "--policy", files["fr"])
    assert result.exit_code == 1
    assert "0 of 1 cases hold" in result.stderr
