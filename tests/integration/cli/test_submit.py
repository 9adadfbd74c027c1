"""`intertie plan` and `intertie submit` against a real federation."""

import json
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from intertie.model.states import Outcome
from tests.support.cli_harness import CliHarness
from tests.support.waiting import WAIT_TIMEOUT_S, eventually_sync


def test_plan_prints_result_first_and_checks_when_wide(harness: CliHarness) -> None:
    output = harness.ok("plan", harness.task_file("planned")).splitlines()
    assert output[0] == "It would run in eu now. 1 of 1 regions can run it."
    assert "unreachable" in output[1]
    assert output[3].split()[:3] == ["REGION", "VERDICT", "WAIT"]
    assert output[4].startswith("*  eu")
    wide = harness.ok("plan", harness.task_file("planned"), "-o", "wide")
    assert "REQUIRED" in wide
    factors, _, legend = wide.partition("SOURCE")[2].partition("MEANING")
    names = re.findall(r"^eu +(\w+)", factors, re.MULTILINE)
    assert "gravity" in names
    assert [name for name in names if not re.search(rf"^{name}  +\w", legend, re.MULTILINE)] == []


def test_infeasible_plan_lists_failed_checks(harness: CliHarness) -> None:
    output = harness.ok("plan", harness.task_file("huge"), "--set", "resources.memory=900TiB")
    assert output.startswith("No region can run it.")
    assert "capability: needs 1 cpu, 900TiB memory" in output
    assert "remedy: Closest match: eu." in output


def test_plan_applies_what_if_changes_and_rejects_invalid_ones(harness: CliHarness) -> None:
    plan = harness.json("plan", harness.task_file("planned"), "--what-if", "region-down=eu")
    assert not plan.get("chosen")
    failed = [c["name"] for c in plan["verdicts"][0]["checks"] if not c.get("passed")]
    assert failed == ["state"]
    assert harness.json("plan", harness.task_file("planned"))["chosen"] == "eu"
    fewer = harness.json("plan", harness.task_file("planned"), "--what-if", "reclaim=eu:cpu=9999")
    assert (fewer.get("chosen"), fewer["verdicts"][0]["feasible"]) == (None, True)
    for what_if in ("moon", "region-down=mars", "reclaim=eu:0", "reclaim=eu:1", "reclaim=eu:x=1"):
        refused = harness.cli("plan", harness.task_file("planned"), "--what-if", what_if)
        assert refused.exit_code == 2, refused.output


def test_infeasible_plan_suggests_remedy(harness: CliHarness) -> None:
    plan = harness.json("plan", harness.task_file("huge"), "--set", "resources.memory=900TiB")
    assert not plan.get("chosen")
    assert plan["remedy"]
    assert "remedy: " in harness.ok(
        "plan", harness.task_file("huge"), "--set", "resources.memory=900TiB"
    )
    assert harness.ok("task", "list", "--filter", 'display_name = "huge"', "-o", "name") == ""


def test_submit_uploads_files_once_by_digest(harness: CliHarness, tmp_path: Path) -> None:
    (tmp_path / "work").mkdir()
    (tmp_path / "work" / "main.py").write_text("print('hi')\n")
    (tmp_path / "work" / "big.bin").write_bytes(b"\x01" * 3_000_000)
    (tmp_path / "work" / "__pycache__").mkdir()
    (tmp_path / "work" / "__pycache__" / "x.pyc").write_bytes(b"x")
    (tmp_path / "task.yaml").write_text(
        "name: packed\nrun: {command: [python, main.py], workdir: work}\n"
    )
    for _ in range(2):
        name = harness.ok("submit", str(tmp_path / "task.yaml"), "-q").strip()
    run = harness.wait_for_run(name)
    assert [(ref.path, ref.size) for ref in run.spec.run.files] == [(".", 3_000_012)]
    assert run.spec.run.workdir == ""
    blobs = harness.path / "state" / "blobs"
    digests = [ref.sha256 for ref in run.spec.run.files]
    matches = [path for path in blobs.rglob("*") if any(d in path.name for d in digests)]
    assert len(matches) == 1


def test_count_submits_distinct_tasks(harness: CliHarness) -> None:
    names = harness.submit("many", "--count", "120", "--set", "placement.only=[mars]").split()
    assert len(set(names)) == 120
    listed = harness.ok(
        "task", "list", "--filter", 'display_name = "many"', "--limit", "500", "-o", "name"
    )
    assert set(listed.split()) == set(names)


@pytest.mark.parametrize("count", [1, 3])
def test_repeated_request_id_returns_same_tasks(harness: CliHarness, count: int) -> None:
    options = ("--count", str(count), "--request-id", f"01890000-0000-7000-8000-{count:012}")
    names = harness.submit("once", *options).split()
    assert len(set(names)) == count
    assert harness.submit("once", *options).split() == names


def test_count_with_fail_if_unmatched_submits_nothing(harness: CliHarness) -> None:
    options = ("--count", "3", "--fail-if-unmatched", "--set", "placement.only=[mars]")
    assert harness.cli("submit", harness.task_file("nowhere"), *options).exit_code != 0
    assert not harness.ok("task", "list", "--filter", 'display_name = "nowhere"', "-o", "name")


def test_submit_prints_one_name_for_an_array(harness: CliHarness) -> None:
    name = harness.submit("array", "--set", "array=4-8:2")
    assert harness.json("task", "show", f"{name}[6]")["index"] == 6


def test_validate_only_creates_nothing(harness: CliHarness) -> None:
    text = harness.ok("submit", harness.task_file("only-checked"), "--validate-only")
    assert "only-checked is valid" in text
    matches = harness.ok("task", "list", "--filter", 'display_name = "only-checked"', "-o", "name")
    assert matches == ""


def test_fail_if_unmatched_exits_4(harness: CliHarness) -> None:
    arguments = ("--set", "resources.memory=900TiB", "--fail-if-unmatched")
    result = harness.cli("submit", harness.task_file("unmatched"), *arguments)
    assert result.exit_code == 4, result.output


def test_set_and_name_override_task_file(harness: CliHarness) -> None:
    name = harness.submit("as-written", "--name", "renamed", "--set", "run.env.GREETING=hello")
    run = harness.wait_for_run(name)
    assert run.spec.name == "renamed"
    assert run.spec.run.env == {"GREETING": "hello"}


def test_task_is_read_from_stdin(harness: CliHarness) -> None:
    stdin = 'name: piped\nrun: {command: ["true"]}\n'
    name = harness.ok("submit", "-", "-q", stdin=stdin).strip()
    assert harness.wait_for_run(name).spec.name == "piped"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("name: [\nrun", ":2:"),
        ("run: {command: [a]}\nresorces: {cpu: 1}\n", "did you mean resources?"),
        ("run: {command: [a]}\nresources:\n  memory: 5 apples\n", ":3: resources.memory"),
        ("run: {command: [a]}\nresources: {cpu: .nan}\n", "resources.cpu"),
        ("run: {command: [a]}\nresources: {cpu: -1}\n", "resources.cpu"),
        ("run: {command: [a]}\narray: -4\n", "array"),
        ("run: {command: [a], image: x, function: y}\n", "run.function"),
        ('run: {command: ["' + "x" * 200_000 + '"]}\n', "run.command"),
        ("run: {command: [a], env: {A: " + "x" * 10_000_000 + "}}\n", "limit"),
    ],
    ids=[
        "malformed-yaml",
        "unknown-field",
        "wrong-unit",
        "nan",
        "negative",
        "negative-count",
        "contradiction",
        "argv-of-200-kB",
        "10-MB-environment",
    ],
)
def test_invalid_task_file_exits_2_with_field_and_line(
    harness: CliHarness, tmp_path: Path, text: str, expected: str
) -> None:
    path = tmp_path / "bad.yaml"
    path.write_text(text)
    result = harness.cli("submit", str(path))
    assert result.exit_code == 2, result.output[:500]
    assert result.stderr.startswith("error: ")
    assert expected in result.stderr
    assert "Traceback" not in result.output
    assert result.stdout == ""


def test_invalid_utf8_reports_line(harness: CliHarness, tmp_path: Path) -> None:
    path = tmp_path / "bad.yaml"
    path.write_bytes(b"name: good\nrun: {command: [\xff\xfe]}\n")
    result = harness.cli("submit", str(path))
    assert result.exit_code == 2
    assert "bad.yaml:2:" in result.stderr


def test_missing_task_file_exits_3(harness: CliHarness) -> None:
    result = harness.cli("submit", "nowhere.yaml")
    assert result.exit_code == 3
    assert "nowhere.yaml" in result.stderr


def test_submit_to_other_project_exits_6(harness: CliHarness) -> None:
    result = harness.cli("submit", harness.task_file("foreign"), "--project", "other")
    assert result.exit_code == 6
    assert "projects/demo" in result.stderr


def test_follow_rejects_multiple_tasks(harness: CliHarness) -> None:
    result = harness.cli("submit", harness.task_file("several"), "--count", "2", "--follow")
    assert result.exit_code == 2


def command(harness: CliHarness, *arguments: str) -> "subprocess.Popen[str]":
    """Start the CLI as a subprocess."""
    harness.cli("version")  # writes the configuration
    config = harness.path / "config-project-demo-ann.toml"
    return subprocess.Popen(
        [sys.executable, "-m", "intertie.cli", *arguments],
        env={"INTERTIE_CONFIG": str(config), "PATH": ""},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def names_of(harness: CliHarness, display_name: str) -> list[str]:
    expression = f'display_name = "{display_name}"'
    matches: str = harness.ok("task", "list", "--filter", expression, "-o", "name")
    return matches.split()


def test_follow_streams_logs_and_propagates_exit_code(harness: CliHarness) -> None:
    file = harness.task_file("live")
    arguments = ("--follow", "--propagate-exit-code", "--set", "tolerance.max_attempts=1")
    process = command(harness, "submit", file, *arguments)
    (name,) = eventually_sync(lambda: names_of(harness, "live"))
    harness.wait_for_run(name)
    harness.write(name, "stdout", b"first\n")
    assert process.stdout is not None
    assert process.stdout.readline() == "first\n"
    harness.write(name, "stderr", b"oh\n")
    harness.end(name, Outcome.FAILED)
    out, err = process.communicate(timeout=WAIT_TIMEOUT_S)
    assert process.returncode == 10
    assert out == ""
    assert "oh\n" in err
    assert "FAILED" in err
    assert err.endswith("cost: nothing so far\n"), "this region has reported no usage"


def test_ctrl_c_during_wait_leaves_task_running(harness: CliHarness) -> None:
    process = command(harness, "submit", harness.task_file("interrupted"), "--wait")
    (name,) = eventually_sync(lambda: names_of(harness, "interrupted"))
    harness.wait_for_run(name)
    output = process.stderr
    assert output is not None
    eventually_sync(lambda: "running in" in output.readline())
    process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=WAIT_TIMEOUT_S)
    assert process.returncode == 130
    assert f"intertie task watch {name.rpartition('/')[2]}" in err
    assert "Traceback" not in out + err
    assert harness.json("task", "show", name)["state"] == "TASK_STATE_RUNNING"


def test_wait_with_json_prints_only_json_to_stdout(harness: CliHarness) -> None:
    process = command(harness, "submit", harness.task_file("json-wait"), "--wait", "-o", "json")
    (name,) = eventually_sync(lambda: names_of(harness, "json-wait"))
    harness.end(name)
    out, _ = process.communicate(timeout=WAIT_TIMEOUT_S)
    assert json.loads(out)["state"] == "TASK_STATE_SUCCEEDED"
    assert process.returncode == 0


def test_conda_needs_a_node_with_micromamba(harness: CliHarness) -> None:
    (harness.path / "environment.yml").write_text("dependencies: [jq]")
    result = harness.cli("plan", harness.task_file("conda"), "--set", "run.python=environment.yml")
    assert "has no micromamba" in " ".join(result.stdout.split())


def test_a_task_with_a_device_is_told_of_the_checkpoint_flag(harness: CliHarness) -> None:
    file = harness.task_file("unprotected")
    assert harness.cli("submit", file, "--gpus", "1").stderr.count("--checkpoint") == 1
    assert "--checkpoint" not in harness.cli("submit", file).stderr
    protected = harness.cli("submit", file, "--gpus", "1", "--checkpoint", "-o", "json")
    assert "--checkpoint" not in protected.stderr
    assert '"checkpoint"' in protected.stdout
