"""Whatever changes or enters a task takes its ID, or the exact name of one of the caller's own."""

import shlex
from pathlib import Path

import pytest

from intertie.errors import Exit
from intertie.sdk.calls.names import MAX_NAMED
from tests.support.cli_harness import CliHarness

ANN = "project/demo/ann"
BOB = "project/demo/bob"


def submit(harness: CliHarness, name: str, *options: str, identity: str = ANN) -> str:
    """Submit a task that stays pending, so that a cancellation ends it at once. Return its ID."""
    arguments = (harness.task_file(name), "-q", "--set", "resources.cpu=999", *options)
    return harness.ok("submit", *arguments, identity=identity).strip().rpartition("/")[2]


@pytest.fixture(scope="module")
def near_misses(harness: CliHarness) -> list[str]:
    own = submit(harness, "train10")
    submit(harness, "of-bob", identity=BOB)
    return ["train1", "train1*", own[:-1], "of-bob"]


@pytest.mark.parametrize(
    "command",
    [
        *("delete {}", "cancel {}", "cancel {}[0]", "retry {}", "exec {} -- true"),
        *("ssh --stdio {}", "ssh-config {} --out cfg", "cp {}:file .", "port-forward {} 80"),
        *("fence {} --yes", "checkpoint {} --save"),
    ],
)
def test_a_prefix_or_the_name_of_a_colleagues_task_is_refused(
    harness: CliHarness,
    near_misses: list[str],
    command: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(tmp_path)
    for text in near_misses:
        result = harness.cli("task", *command.format(text).split())
        assert result.exit_code == Exit.NOT_FOUND, (text, result.output)
        assert repr(text) in result.stderr


def test_a_repeated_delete_spares_the_tasks_of_a_colleague(harness: CliHarness) -> None:
    own = submit(harness, "exp1")
    others = [submit(harness, name, identity=BOB) for name in ("exp1", "exp10")]
    harness.ok("task", "cancel", own)
    harness.ok("task", "cancel", *others, identity=BOB)

    assert own in harness.ok("task", "delete", "exp1")
    assert f"another user: {others[0]} (exp1 of bob" in harness.cli("task", "delete", "exp1").stderr
    harness.ok("task", "delete", others[0], identity=BOB)
    assert harness.cli("task", "delete", "exp1").exit_code == Exit.NOT_FOUND
    assert f"using {others[1]} (exp10 of bob" in harness.cli("task", "show", "exp1").stderr


def test_many_newer_namesakes_do_not_hide_a_task(harness: CliHarness) -> None:
    own = submit(harness, "common")
    live, *ended = (submit(harness, "common", identity=BOB) for _ in range(MAX_NAMED + 2))
    harness.ok("task", "cancel", *ended, identity=BOB)

    assert own in harness.ok("task", "show", "common", "-o", "name")
    assert live in harness.cli("task", "exec", "common", "--", "true", identity=BOB).stderr


def test_an_input_is_the_callers_own_task_or_else_that_of_a_colleague(harness: CliHarness) -> None:
    for owner in (BOB, ANN):
        upstream = submit(harness, "prepare", identity=owner)
        reader = submit(harness, "reader", "--set", "depends_on=[prepare]")
        assert harness.json("task", "show", reader)["spec"]["depends_on"] == [upstream]
    result = harness.cli("submit", harness.task_file("resumed"), "--resume-from", "prep")
    assert result.exit_code == Exit.NOT_FOUND


@pytest.mark.usefixtures("near_misses")
@pytest.mark.parametrize("field", ["resume_from=of-bob", "connect=[{task: of-bob, port: 8000}]"])
def test_a_name_resumes_or_connects_to_only_ones_own_task(harness: CliHarness, field: str) -> None:
    assert "another user" in harness.cli("submit", harness.task_file("next"), "--set", field).stderr


def test_a_name_means_the_newest_task_everywhere(harness: CliHarness) -> None:
    older = submit(harness, "sweep")
    newest = submit(harness, "sweep")
    reader = ("submit", harness.task_file("reader"), "--set")
    data = "data=[{name: m, uri: 'task:sweep/model'}]"
    for command in (
        (*reader, data),
        (*reader, "depends_on=[sweep]"),
        (*reader, "resume_from=sweep"),
        (*reader, "connect=[{task: sweep, port: 8000}]"),
        ("service", "deploy", *reader[1:], data, "--set", "kind=service", "--no-wait"),
        ("task", "exec", "sweep", "--", "true"),
        *(("task", verb, "sweep") for verb in ("show", "retry", "cancel", "cancel")),
    ):
        assert f"using {newest}" in harness.cli(*command).stderr, command
    assert harness.json("task", "show", older)["state"] == "TASK_STATE_PENDING"
    assert "is not unique" in harness.cli("task", "delete", "sweep").stderr


def test_an_older_result_is_offered_but_never_used_instead(harness: CliHarness) -> None:
    harness.end(good := harness.submit("fit"))
    harness.wait_until_final(good)
    harness.ok("task", "cancel", submit(harness, "fit"))
    result = harness.cli("submit", harness.task_file("next"), "--set", "depends_on=[fit]")
    assert "fit is CANCELLED" in result.stderr
    assert good.rpartition("/")[2] in result.stderr


def test_a_workspace_keeps_its_name(harness: CliHarness) -> None:
    workspace = harness.json("workspace", "create", "desk", "--no-wait", "--cpu", "999")["task"]
    submit(harness, "desk")
    assert harness.json("task", "show", "desk")["name"] == workspace["name"]


def test_a_name_cannot_be_the_id_of_a_task(harness: CliHarness) -> None:
    result = harness.cli("submit", harness.task_file(submit(harness, "original")))
    assert "name: would be taken for the ID of another task" in result.stderr


def test_an_ssh_entry_is_not_redirected_to_another_task(
    harness: CliHarness, tmp_path: Path
) -> None:
    harness.submit("box-1")
    harness.submit("box--1")
    configure = ("task", "ssh-config", "--out", str(tmp_path / "config"))
    harness.ok(*configure, "box-1")
    harness.ok(*configure, "box-1")
    assert "already leads to another task" in harness.cli(*configure, "box--1").stderr
    harness.ok(*configure, "box--1", "--host", "box-1.intertie")


def test_the_name_of_a_deleted_workspace_reaches_no_other(
    harness: CliHarness, tmp_path: Path
) -> None:
    create = ("workspace", "create", "--no-wait", "--cpu", "999")
    harness.ok(*create, "lab")
    harness.ok(*create, "lab2")
    harness.ok("task", "ssh-config", "lab", "--out", str(tmp_path / "config"))
    entry = (harness.path / "ssh/lab.intertie.conf").read_text()
    proxy = shlex.split(entry.partition("-m intertie.cli")[2].splitlines()[0])
    harness.ok("workspace", "delete", "lab", "--yes")
    assert harness.cli(*proxy).exit_code == Exit.NOT_FOUND

    of_bob = harness.json(*create, "lab", identity=BOB)["task"]["name"].rpartition("/")[2]
    assert f"another user: {of_bob}" in harness.cli(*proxy).stderr
    for command in ("stop", "start", "open", "delete --yes"):
        assert f"another user: {of_bob}" in harness.cli("workspace", *command.split(), "lab").stderr
    harness.ok("workspace", "delete", of_bob, "--yes", identity=BOB)


def test_deleting_by_label_asks_before_it_takes_a_colleagues_task(harness: CliHarness) -> None:
    label = ("--set", "labels.stage=trial")
    delete = ("task", "delete", "--label", "stage=trial")
    harness.ok("task", "cancel", submit(harness, "trial", *label))
    harness.ok(*delete)

    of_bob = submit(harness, "trial", *label, identity=BOB)
    assert "--all-users" in harness.cli("task", "cancel", "--label", "stage=trial").stderr
    harness.ok("task", "cancel", "--label", "stage=trial", "--yes", identity=BOB)
    assert "--all-users" in harness.cli(*delete).stderr
    assert "belongs to bob" in harness.cli(*delete, "--all-users", "--yes").stderr
    appoint = ("project", "member", "update", "ann", "--manager", "--project", "demo")
    harness.ok(*appoint, identity="admin/root")
    assert "--yes" in harness.cli(*delete, "--all-users").stderr
    assert of_bob in harness.ok(*delete, "--all-users", "--yes")


def test_an_administrator_cannot_fence_by_a_name_that_two_users_have(harness: CliHarness) -> None:
    for owner in (ANN, BOB):
        submit(harness, "stuck", identity=owner)
    fence = ("task", "fence", "stuck", "--project", "demo", "--attest", "it is switched off")
    assert "is not unique" in harness.cli(*fence, identity="admin/root").stderr
