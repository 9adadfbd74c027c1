"""The `intertie admin policy` commands against a real federation."""

from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.cli_harness import CliHarness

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
def files(harness: CliHarness) -> dict[str, str]:
    """The paths of two policy files."""
    paths = {}
    for name, text in (("eu", EU), ("fr", ONLY_FR)):
        path: Path = harness.path / f"policy-{name}.yaml"
        path.write_text(text)
        paths[name] = str(path)
    return paths


def plan(harness: CliHarness, *options: str) -> dict[str, Any]:
    """Plan a task that is restricted to the EU and return its only verdict."""
    (verdict,) = harness.json("plan", harness.task_file("what-if", BOUND), *options)["verdicts"]
    assert isinstance(verdict, dict)
    return verdict


def residency(verdict: dict[str, Any]) -> dict[str, Any]:
    checks: list[dict[str, Any]] = verdict["checks"]
    return next(check for check in checks if check["name"] == "residency")


def test_policy_is_set_read_back_and_listed(harness: CliHarness, files: dict[str, str]) -> None:
    output = harness.ok("admin", "policy", "set", files["eu"], "--reason", "first", identity=ADMIN)
    assert output.split()[-1] == "first"
    back = harness.ok("admin", "policy", "get")
    assert yaml.safe_load(back)["zones"] == {"EU": ["DE", "FR"]}
    (newest, *_) = harness.json("admin", "policy", "history")["policies"]
    assert newest["reason"] == "first"
    details = harness.json("admin", "policy", "get", newest["sha256"])
    assert details["sha256"] == harness.ok("admin", "policy", "get", "-o", "name").strip()


def test_project_user_cannot_set_policy(harness: CliHarness, files: dict[str, str]) -> None:
    result = harness.cli("admin", "policy", "set", files["fr"], "--reason", "mine")
    assert result.exit_code == 6
    assert "it is for: admin" in result.stderr


def test_invalid_policy_file_is_rejected_locally(harness: CliHarness) -> None:
    path = harness.path / "faulty.yaml"
    path.write_text("zones: {EU: [DE]}\non_deny: mvoe\n")
    result = harness.cli("admin", "policy", "set", str(path), "--reason", "x", identity=ADMIN)
    assert result.exit_code == 2
    assert "on_deny: must be one of keep, move, stop; the nearest is move" in result.stderr


def test_what_if_policy_affects_only_the_plan(harness: CliHarness, files: dict[str, str]) -> None:
    harness.ok("admin", "policy", "set", files["eu"], "--reason", "before", identity=ADMIN)
    before = harness.ok("admin", "policy", "get", "-o", "name")
    assert residency(plan(harness)).get("passed")
    what_if = plan(harness, "--what-if", f"policy={files['fr']}")
    assert not what_if.get("feasible")
    assert residency(what_if)["need"] == "within EU"
    output = harness.ok("plan", harness.task_file("w", BOUND), "--what-if", f"policy={files['fr']}")
    assert "residency" in output.lower()
    assert harness.ok("admin", "policy", "get", "-o", "name") == before
    assert residency(plan(harness)).get("passed")


def test_rehearsal_refuses_a_policy_that_strands_a_task(
    harness: CliHarness, files: dict[str, str]
) -> None:
    harness.ok("admin", "policy", "set", files["eu"], "--reason", "before", identity=ADMIN)
    before = harness.ok("admin", "policy", "get", "-o", "name")
    task = harness.submit("rehearsed", text=BOUND)
    harness.wait_for_run(task)
    result = harness.cli(
        "admin", "policy", "set", files["fr"], "--reason", "x", "--rehearse", identity=ADMIN
    )
    assert result.exit_code == 4
    assert task.rpartition("/")[2] in result.stdout
    assert "--force REASON" in result.stderr
    assert harness.ok("admin", "policy", "get", "-o", "name") == before
    (listed,) = harness.json("admin", "twin", "reports", identity=ADMIN)["rehearsals"]
    stored = harness.json("admin", "twin", "reports", listed["name"], identity=ADMIN)
    assert (stored["decision"], stored["report"]["harmful"]) == ("REFUSED", True)
    harness.end(task)


def test_set_with_stale_etag_is_rejected(harness: CliHarness, files: dict[str, str]) -> None:
    etag = harness.json("admin", "policy", "get")["etag"]
    harness.ok(
        "admin", "policy", "set", files["fr"], "--reason", "a", "--etag", etag, identity=ADMIN
    )
    result = harness.cli(
        "admin", "policy", "set", files["eu"], "--reason", "b", "--etag", etag, identity=ADMIN
    )
    assert result.exit_code == 7
    assert "Read it again (intertie admin policy get)" in result.stderr


def test_policy_test_exits_1_on_failed_case(harness: CliHarness, files: dict[str, str]) -> None:
    cases = harness.path / "cases.yaml"
    cases.write_text(CASES)
    assert "yes" in harness.ok("admin", "policy", "test", str(cases), "--policy", files["eu"])
    result = harness.cli("admin", "policy", "test", str(cases), "--policy", files["fr"])
    assert result.exit_code == 1
    assert "0 of 1 cases passed" in result.stderr


def test_a_new_residency_of_a_project_warns_about_its_secrets(harness: CliHarness) -> None:
    harness.ok("project", "create", "lab", identity=ADMIN)
    for area, is_warned in (("DE", True), ("DE", False), ("any", False)):
        result = harness.cli("project", "trust", "lab", "--within", area, identity=ADMIN)
        assert result.exit_code == 0, result.output
        assert ("existing secrets" in result.stderr) == is_warned
