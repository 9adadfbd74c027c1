"""`intertie plan` and `submit`: what is refused before it leaves, what arrives, what comes back."""

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from intertie.model.states import Outcome
from tests.support.cli_harness import Place
from tests.support.waiting import WAIT_TIMEOUT_S, eventually_sync


def test_a_plan_says_the_answer_first_and_every_check_when_asked(place: Place) -> None:
    told = place.ok("plan", place.task_file("planned")).splitlines()
    assert told[0] == "It would run at eu now. 1 of 1 regions can run it."
    assert told[2].split()[:3] == ["REGION", "VERDICT", "START"]
    assert told[3].startswith("*  eu")
    wide = place.ok("plan", place.task_file("planned"), "--wide")
    assert "NEED" in wide
    assert "FACTOR" in wide


def test_a_plan_of_what_fits_nowhere_names_each_check_that_fails(place: Place) -> None:
    told = place.ok("plan", place.task_file("huge"), "--set", "resources.memory=900TiB")
    assert told.startswith("No region can run it.")
    assert "capability: needs 1 cpu, 900TiB memory" in told
    assert "remedy: eu is nearest." in told


def test_a_plan_supposes_that_a_region_is_down_and_refuses_one_that_is_none(place: Place) -> None:
    plan = place.json("plan", place.task_file("planned"), "--what-if", "region-down=eu")
    assert not plan.get("chosen")
    failed = [c["name"] for c in plan["verdicts"][0]["checks"] if not c.get("passed")]
    assert failed == ["state"]
    assert place.json("plan", place.task_file("planned"))["chosen"] == "eu"
    fewer = place.json("plan", place.task_file("planned"), "--what-if", "reclaim=eu:cpu=9999")
    assert (fewer.get("chosen"), fewer["verdicts"][0]["feasible"]) == (None, True)
    for supposed in ("moon", "region-down=mars", "reclaim=eu:0", "reclaim=eu:1", "reclaim=eu:x=1"):
        refused = place.cli("plan", place.task_file("planned"), "--what-if", supposed)
        assert refused.exit_code == 2, refused.output


def test_a_plan_of_what_fits_nowhere_says_what_would_help(place: Place) -> None:
    plan = place.json("plan", place.task_file("huge"), "--set", "resources.memory=900TiB")
    assert not plan.get("chosen")
    assert plan["remedy"]
    assert "remedy: " in place.ok(
        "plan", place.task_file("huge"), "--set", "resources.memory=900TiB"
    )
    assert place.ok("task", "list", "--filter", 'display_name = "huge"', "-o", "name") == ""


def test_the_files_of_a_task_are_packed_uploaded_once_and_named_by_digest(
    place: Place, tmp_path: Path
) -> None:
    (tmp_path / "work").mkdir()
    (tmp_path / "work" / "main.py").write_text("print('hi')\n")
    (tmp_path / "work" / "big.bin").write_bytes(b"\x01" * 3_000_000)
    (tmp_path / "work" / "__pycache__").mkdir()
    (tmp_path / "work" / "__pycache__" / "x.pyc").write_bytes(b"x")
    (tmp_path / "task.yaml").write_text(
        "name: packed\nrun: {command: [python, main.py], workdir: work}\n"
    )
    for _ in range(2):
        name = place.ok("submit", str(tmp_path / "task.yaml"), "-q").strip()
    run = place.run_of(name)
    assert [ref.path for ref in run.spec.run.files] == ["big.bin", "main.py"]
    assert run.spec.run.workdir == ""
    blobs = place.path / "state" / "blobs"
    digests = [ref.sha256 for ref in run.spec.run.files]
    found = [path for path in blobs.rglob("*") if any(d in path.name for d in digests)]
    assert len(found) >= 2


def test_count_submits_so_many_distinct_tasks(place: Place) -> None:
    names = place.submit("many", "--count", "120", "--set", "placement.only=[mars]").split()
    assert len(set(names)) == 120
    listed = place.ok(
        "task", "list", "--filter", 'display_name = "many"', "--limit", "500", "-o", "name"
    )
    assert set(listed.split()) == set(names)


@pytest.mark.parametrize("count", [1, 3])
def test_a_submission_repeated_under_its_request_id_gives_the_same_tasks(
    place: Place, count: int
) -> None:
    asked = ("--count", str(count), "--request-id", f"01890000-0000-7000-8000-{count:012}")
    names = place.submit("once", *asked).split()
    assert len(set(names)) == count
    assert place.submit("once", *asked).split() == names


def test_none_of_many_is_submitted_that_must_match_and_does_not(place: Place) -> None:
    asked = ("--count", "3", "--fail-if-unmatched", "--set", "placement.only=[mars]")
    assert place.cli("submit", place.task_file("nowhere"), *asked).exit_code != 0
    assert not place.ok("task", "list", "--filter", 'display_name = "nowhere"', "-o", "name")


def test_an_array_prints_all_of_its_tasks(place: Place) -> None:
    names = place.submit("array", "--set", "array=3").split()
    assert len(set(names)) == 3
    assert [place.json("task", "show", name).get("index", 0) for name in names] == [0, 1, 2]


def test_validate_only_checks_on_the_server_and_creates_nothing(place: Place) -> None:
    text = place.ok("submit", place.task_file("only-checked"), "--validate-only")
    assert "only-checked is valid" in text
    found = place.ok("task", "list", "--filter", 'display_name = "only-checked"', "-o", "name")
    assert found == ""


def test_fail_if_unmatched_exits_4_where_waiting_would_be_for_ever(place: Place) -> None:
    arguments = ("--set", "resources.memory=900TiB", "--fail-if-unmatched")
    result = place.cli("submit", place.task_file("unmatched"), *arguments)
    assert result.exit_code == 4, result.output


def test_set_and_name_change_what_is_submitted(place: Place) -> None:
    name = place.submit("as-written", "--name", "renamed", "--set", "run.env.GREETING=hello")
    run = place.run_of(name)
    assert run.spec.name == "renamed"
    assert run.spec.run.env == {"GREETING": "hello"}


def test_a_task_is_read_from_stdin(place: Place) -> None:
    stdin = 'name: piped\nrun: {command: ["true"]}\n'
    name = place.ok("submit", "-", "-q", stdin=stdin).strip()
    assert place.run_of(name).spec.name == "piped"


@pytest.mark.parametrize(
    ("text", "told"),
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
def test_a_bad_task_file_exits_2_and_names_field_and_line(
    place: Place, tmp_path: Path, text: str, told: str
) -> None:
    path = tmp_path / "bad.yaml"
    path.write_text(text)
    result = place.cli("submit", str(path))
    assert result.exit_code == 2, result.output[:500]
    assert result.stderr.startswith("error: ")
    assert told in result.stderr
    assert "Traceback" not in result.output
    assert result.stdout == ""


def test_invalid_utf8_in_a_task_file_names_the_line(place: Place, tmp_path: Path) -> None:
    path = tmp_path / "bad.yaml"
    path.write_bytes(b"name: good\nrun: {command: [\xff\xfe]}\n")
    result = place.cli("submit", str(path))
    assert result.exit_code == 2
    assert "bad.yaml:2:" in result.stderr


def test_a_task_file_that_is_not_there_exits_3(place: Place) -> None:
    result = place.cli("submit", "nowhere.yaml")
    assert result.exit_code == 3
    assert "nowhere.yaml" in result.stderr


def test_another_project_than_ones_own_is_denied_with_6(place: Place) -> None:
    result = place.cli("submit", place.task_file("foreign"), "--project", "other")
    assert result.exit_code == 6
    assert "projects/demo" in result.stderr


def test_following_several_tasks_is_refused(place: Place) -> None:
    result = place.cli("submit", place.task_file("several"), "--count", "2", "--follow")
    assert result.exit_code == 2


def command(place: Place, *arguments: str) -> "subprocess.Popen[str]":
    """The real program in a process of its own."""
    place.cli("version")  # writes the configuration
    config = place.path / "config-project-demo-ann.toml"
    return subprocess.Popen(
        [sys.executable, "-m", "intertie.cli", *arguments],
        env={"INTERTIE_CONFIG": str(config), "PATH": ""},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def names_of(place: Place, display_name: str) -> list[str]:
    expression = f'display_name = "{display_name}"'
    found: str = place.ok("task", "list", "--filter", expression, "-o", "name")
    return found.split()


def test_follow_prints_the_output_live_and_passes_on_the_exit_code(place: Place) -> None:
    file = place.task_file("live")
    arguments = ("--follow", "--propagate-exit-code", "--set", "tolerance.max_attempts=1")
    process = command(place, "submit", file, *arguments)
    (name,) = eventually_sync(lambda: names_of(place, "live"))
    place.run_of(name)
    place.write(name, "stdout", b"first\n")
    assert process.stdout is not None
    assert process.stdout.readline() == "first\n"
    place.write(name, "stderr", b"oh\n")
    place.end(name, Outcome.FAILED)
    out, err = process.communicate(timeout=WAIT_TIMEOUT_S)
    assert process.returncode == 10
    assert out == ""
    assert "oh\n" in err
    assert "FAILED" in err


def test_ctrl_c_while_waiting_leaves_the_task_and_says_how_to_go_on(place: Place) -> None:
    process = command(place, "submit", place.task_file("interrupted"), "--wait")
    (name,) = eventually_sync(lambda: names_of(place, "interrupted"))
    place.run_of(name)
    told = process.stderr
    assert told is not None
    eventually_sync(lambda: "RUNNING" in told.readline())
    process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=WAIT_TIMEOUT_S)
    assert process.returncode == 130
    assert f"intertie task watch {name.rpartition('/')[2]}" in err
    assert "Traceback" not in out + err
    assert place.json("task", "show", name)["state"] == "TASK_STATE_RUNNING"


def test_the_json_of_a_waited_task_stands_alone_on_stdout(place: Place) -> None:
    process = command(place, "submit", place.task_file("json-wait"), "--wait", "-o", "json")
    (name,) = eventually_sync(lambda: names_of(place, "json-wait"))
    place.end(name)
    out, _ = process.communicate(timeout=WAIT_TIMEOUT_S)
    assert json.loads(out)["state"] == "TASK_STATE_SUCCEEDED"
    assert process.returncode == 0
