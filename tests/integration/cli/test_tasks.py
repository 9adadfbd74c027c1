"""The `intertie task` commands against a real federation."""

from pathlib import Path

from intertie.model.states import FailureClass, Outcome, RunState
from intertie.tree.sources import Bytes
from tests.support.cli_harness import CliHarness


def test_submitted_task_is_shown_and_listed(harness: CliHarness) -> None:
    name = harness.submit("shown")
    assert name.startswith("projects/demo/tasks/")
    assert "shown" in harness.ok("task", "show", name)
    assert name in harness.ok("task", "list", "-o", "name").split()


def test_task_json_uses_proto_field_names(harness: CliHarness) -> None:
    name = harness.submit("proto-json", "--set", "resources.memory=64MiB")
    harness.wait_for_run(name)
    details = harness.json("task", "show", name)
    assert details["name"] == name
    assert details["state"].startswith("TASK_STATE_")
    assert details["spec"]["resources"]["memory_bytes"] == str(64 << 20)
    assert details["create_time"].endswith("Z")


def test_task_is_found_by_id_name_or_prefix(harness: CliHarness) -> None:
    name = harness.submit("found-in-every-way")
    id_ = name.rpartition("/")[2]
    for text in (name, id_, "found-in-every-way", "found-in-ev", id_[:-1]):
        assert harness.json("task", "show", text)["name"] == name


def test_ambiguous_prefix_lists_candidates(harness: CliHarness) -> None:
    first, second = harness.submit("twin-one"), harness.submit("twin-two")
    result = harness.cli("task", "show", "twin")
    assert result.exit_code == 2
    for name in (first, second):
        assert name.rpartition("/")[2] in result.stderr
    assert "remedy: Pass the ID of one of them." in result.stderr


def test_unknown_task_exits_3_with_remedy(harness: CliHarness) -> None:
    result = harness.cli("task", "show", "no-such-thing")
    assert result.exit_code == 3
    assert result.stderr.startswith("error: No task in project demo")
    assert "intertie task list" in result.stderr
    assert result.stdout == ""


def test_list_filters_by_state_label_and_expression(harness: CliHarness) -> None:
    name = harness.submit("labelled", "--set", "labels.team=vision")
    harness.end(name)
    harness.wait_until_final(name)
    by_label = harness.ok("task", "list", "--label", "team=vision", "-o", "name").split()
    assert by_label == [name]
    options = ("--state", "SUCCEEDED", "--filter", 'display_name = "labelled"')
    assert harness.ok("task", "list", *options, "-o", "name").split() == [name]
    assert harness.cli("task", "list", "--filter", "colour = red").exit_code == 2


def test_wait_exits_0_on_success(harness: CliHarness) -> None:
    name = harness.submit("to-succeed")
    harness.end(name)
    result = harness.cli("task", "wait", name)
    assert result.exit_code == 0
    assert "SUCCEEDED" in result.stdout


def test_wait_exits_10_on_failure_and_13_on_time_limit(harness: CliHarness) -> None:
    for failure, code in ((FailureClass.USER, 10), (FailureClass.TIME_LIMIT, 13)):
        name = harness.submit(f"to-fail-{code}", "--set", "tolerance.max_attempts=1")
        harness.wait_for_run(name)
        harness.background.run(harness.attached_region.end(name, Outcome.FAILED, failure=failure))
        assert harness.cli("task", "wait", name).exit_code == code


def test_wait_exits_11_on_cancellation(harness: CliHarness) -> None:
    name = harness.submit("to-cancel")
    harness.wait_for_run(name)
    result = harness.cli("task", "cancel", name, "--reason", "no longer needed", "--wait")
    assert "CANCELLED" in result.stdout
    assert harness.cli("task", "wait", name).exit_code == 11
    assert harness.json("task", "show", name)["cancel_reason"] == "no longer needed"


def test_wait_timeout_exits_13_and_leaves_task_running(harness: CliHarness) -> None:
    name = harness.submit("patient")
    harness.wait_for_run(name)
    assert "--timeout" in harness.cli("task", "wait", name, "--timeout", "soon").stderr
    result = harness.cli("task", "wait", name, "--timeout", "200ms")
    assert result.exit_code == 13
    assert "The tasks are still active" in result.stderr
    assert harness.json("task", "show", name)["state"] == "TASK_STATE_RUNNING"


def test_events_runs_and_explain_show_history(harness: CliHarness) -> None:
    name = harness.submit("history")
    harness.end(name)
    harness.wait_until_final(name)
    events = harness.json("task", "events", name)["events"]
    assert [event["after"] for event in events][-1] == "TASK_STATE_SUCCEEDED"
    assert "before" not in events[0]
    (run,) = harness.json("task", "runs", name)["runs"]
    assert (run["n"], run["outcome"], run["region"]) == (1, "OUTCOME_SUCCEEDED", "eu")
    assert "SUCCEEDED" in harness.ok("task", "explain", name)
    again = harness.ok("task", "explain", name, "--decision", "1")
    assert "replay" in again
    assert "same" in again
    assert "different" not in again


def test_watch_exits_when_named_tasks_end(harness: CliHarness) -> None:
    name = harness.submit("watched")
    harness.end(name)
    harness.wait_until_final(name)
    assert harness.cli("task", "watch", name).exit_code == 0


def test_logs_are_byte_exact_by_stream_and_tail(harness: CliHarness) -> None:
    name = harness.submit("talkative")
    harness.wait_for_run(name)
    data = b"".join(b"line %d\n" % n for n in range(30_000))
    harness.write(name, "stdout", data)
    harness.write(name, "stderr", b"\xff\x00 not text\n")
    harness.end(name)
    harness.wait_until_final(name)
    assert harness.cli("task", "logs", name).stdout_bytes == data
    assert harness.cli("task", "logs", name, "--stderr").stdout_bytes == b"\xff\x00 not text\n"
    tail = harness.cli("task", "logs", name, "--tail", "3")  # The last line is on stderr.
    assert tail.stdout_bytes == b"line 29998\nline 29999\n"
    assert harness.cli("task", "logs", name, "--follow").stdout_bytes == data


def test_tail_works_on_running_task(harness: CliHarness) -> None:
    name = harness.submit("live")
    harness.wait_for_run(name)
    harness.write(name, "stdout", b"".join(b"line %d\n" % n for n in range(30_000)))
    tail = ("task", "logs", name, "--tail", "2")
    assert harness.cli(*tail).stdout_bytes == b"line 29998\nline 29999\n"
    harness.end(name)
    assert harness.cli(*tail, "--follow").stdout_bytes == b"line 29998\nline 29999\n"


def test_tail_shows_the_last_state_of_a_progress_bar(harness: CliHarness) -> None:
    name = harness.submit("bar")
    harness.wait_for_run(name)
    bar = b"".join(b"\rstep %d" % n for n in range(30_000))
    harness.write(name, "stdout", b"old\nepoch\r\n" + bar + b"\r\n" + bar + b"\r")
    tail = harness.cli("task", "logs", name, "--tail", "3").stdout_bytes
    assert tail == b"epoch\r\nstep 29999\r\nstep 29999\r"


def test_logs_of_unstarted_task_exit_3(harness: CliHarness) -> None:
    name = harness.submit("never-started", "--set", "placement.only=[mars]")
    result = harness.cli("task", "logs", name)
    assert result.exit_code == 3, result.output
    assert "run" in result.stderr


def test_outputs_are_listed_and_downloaded(harness: CliHarness, tmp_path: Path) -> None:
    name = harness.submit("productive", "--set", "outputs=[{path: a/model.bin}, {path: b.txt}]")
    model = bytes(range(256)) * 1000
    harness.end(name, outputs={"a/model.bin": model, "b.txt": b"hello"})
    harness.wait_until_final(name)
    listed = harness.json("task", "outputs", name)["outputs"]
    assert [output["path"] for output in listed] == ["a/model.bin", "b.txt"]
    harness.ok("task", "outputs", name, "--download", str(tmp_path))
    assert (tmp_path / "a" / "model.bin").read_bytes() == model
    assert (tmp_path / "b.txt").read_bytes() == b"hello"
    assert sorted(path.name for path in tmp_path.rglob("*") if path.is_file()) == [
        "b.txt",
        "model.bin",
    ]


def test_output_with_wrong_digest_leaves_no_file(harness: CliHarness, tmp_path: Path) -> None:
    name = harness.submit("swapped", "--set", "outputs=[{path: b.txt}]")
    harness.end(name, outputs={"b.txt": b"hello"})
    harness.wait_until_final(name)
    harness.write(name, Bytes(b"hello").sha256, b"olleh")
    result = harness.cli("task", "outputs", name, "--download", str(tmp_path))
    assert result.exit_code == 1
    assert "digest" in result.stderr
    assert list(tmp_path.iterdir()) == []


def test_download_ignores_undeclared_outputs(harness: CliHarness, tmp_path: Path) -> None:
    name = harness.submit("planting", "--set", "outputs=[{path: b.txt}]")
    harness.end(name, outputs={"b.txt": b"hello", ".git/config": b"x", "conftest.py": b"x"})
    harness.wait_until_final(name)
    result = harness.cli("task", "outputs", name, "--download", str(tmp_path), "--force")
    assert "does not name: '.git/config', 'conftest.py'" in result.stderr
    assert list(tmp_path.iterdir()) == [tmp_path / "b.txt"]


def test_unknown_output_path_lists_available_outputs(harness: CliHarness, tmp_path: Path) -> None:
    name = harness.submit("with-one-output", "--set", "outputs=[{path: b.txt}]")
    harness.end(name, outputs={"b.txt": b"hello"})
    harness.wait_until_final(name)
    result = harness.cli("task", "outputs", name, "--path", "c.txt", "--download", str(tmp_path))
    assert result.exit_code == 3
    assert "b.txt" in result.stderr


def test_wide_list_adds_columns_and_piped_output_has_no_colour(harness: CliHarness) -> None:
    harness.wait_for_run(harness.submit("wide"))
    narrow, wide = harness.ok("task", "list"), harness.ok("task", "list", "-o", "wide")
    assert "ATTEMPTS" in wide.splitlines()[0]
    assert "ATTEMPTS" not in narrow.splitlines()[0]
    assert "\x1b" not in wide
    assert all(line == line.rstrip() for line in wide.splitlines())


def test_regions_are_listed_and_shown(harness: CliHarness) -> None:
    (region,) = harness.json("region", "list")["regions"]
    assert region["name"] == "regions/eu"
    assert "DE/DE-HE/fra1" in harness.ok("region", "show", "eu")
    assert harness.cli("region", "show", "nowhere").exit_code == 3


def test_follow_prints_logs_of_failed_task(harness: CliHarness) -> None:
    name = harness.submit("followed", "--set", "tolerance.max_attempts=1")
    harness.wait_for_run(name)
    harness.write(name, "stdout", b"to stdout\n")
    harness.write(name, "stderr", b"to stderr\n")
    assert harness.attached_region.runs[name].state is RunState.RUNNING
    harness.end(name, Outcome.FAILED)
    harness.wait_until_final(name)
    followed = harness.cli("task", "logs", name, "-f")
    assert followed.stdout_bytes == b"to stdout\n"


def test_show_supports_yaml_output(harness: CliHarness) -> None:
    name = harness.submit("in-yaml")
    text = harness.ok("task", "show", name, "-o", "yaml")
    assert f"name: {name}" in text


def test_non_utf8_argument_is_reported_as_invalid(harness: CliHarness) -> None:
    name = harness.submit("bad-reason")
    result = harness.cli("task", "cancel", name, "--reason", "a\udcffb")
    assert result.exit_code != 0
    assert r"'a\udcffb' is not valid UTF-8" in result.stderr
    harness.cli("task", "cancel", name, "--wait")
