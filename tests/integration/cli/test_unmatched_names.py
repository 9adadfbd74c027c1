"""A name that matches nothing is noticed, and cost follows what exists."""

import json

from tests.support.cli_harness import CliHarness

ADMIN = "admin/root"


def test_a_token_for_a_mistyped_project_or_a_known_region_is_noticed(harness: CliHarness):
    harness.ok("submit", harness.task_file("first"), "--set", "resources.cpu=999")
    create = ("admin", "token", "create", "--role")
    typo = harness.cli(*create, "client", "--project", "dmeo", "--name", "bo", identity=ADMIN)
    assert "no project dmeo" in typo.stderr
    assert "the nearest is demo" in typo.stderr
    right = harness.cli(*create, "client", "--project", "demo", "--name", "bo", identity=ADMIN)
    assert "warning" not in right.stderr
    known = harness.cli(*create, "region", "--region", "eu", identity=ADMIN)
    assert "eu has already joined" in known.stderr


def test_sorting_a_huge_array_reads_only_the_members_that_exist(harness: CliHarness):
    options = ("--set", "array=10000000", "--set", "max_parallel=2", "--set", "resources.cpu=999")
    harness.ok("submit", harness.task_file("huge"), *options)
    listed = harness.cli("task", "list", "huge", "--sort", "time", "--limit", "5", "-o", "json")
    assert len(json.loads(listed.stdout)["tasks"]) == 5
    assert "members have not begun, and are left out" in listed.stderr


def test_a_task_without_its_first_snapshot_gets_true_advice(harness: CliHarness):
    harness.ok("submit", harness.task_file("early"), "--checkpoint", "--set", "resources.cpu=999")
    advice = harness.cli("task", "checkpoint", "early").stderr
    assert "has not saved one yet" in advice
    assert "--checkpoint" not in advice


def test_a_warning_about_a_pipeline_names_its_step(harness: CliHarness, tmp_path):
    (tmp_path / "requirements.txt").write_text("numpy\n")
    steps = ["name: fetch\nrun: {command: [ls]}", "name: fit\nrun: {command: [python], workdir: .}"]
    (tmp_path / "p.yaml").write_text("\n---\n".join(steps))
    warnings = harness.cli("submit", str(tmp_path / "p.yaml"), "--validate-only").stderr
    assert "fit: the packages of requirements.txt are not installed" in warnings
    assert "--requirements" not in warnings
