"""Pipelines through the CLI and a real federation: bad input, failures and recovery."""

import json

import pytest

from federation.server.task import recovery
from intertie.errors import Exit
from intertie.model.arrays import member_id
from intertie.model.states import FailureClass, Outcome
from tests.support.cli_harness import CliHarness
from tests.support.stored_trees import output_tree

OTHER = "projects/other/tasks/00-01890000-0000-7000-8000-000000000000"


def write(harness: CliHarness, *tasks: dict[str, object]) -> str:
    path = harness.path / "pipeline.yaml"
    path.write_text("\n---\n".join(json.dumps({"run": {"command": ["x"]}} | t) for t in tasks))
    return str(path)


def fail(harness: CliHarness, name: str, failure: FailureClass = FailureClass.USER) -> None:
    harness.wait_for_run(name)
    harness.background.run(harness.attached_region.end(name, Outcome.FAILED, failure=failure))


@pytest.mark.parametrize(
    ("second", "problem"),
    [
        ({"depends_on": ["c"]}, "dependency cycle"),
        ({"depends_on": ["b"]}, "dependency cycle: b needs b"),
        ({"depends_on": ["nobody"]}, "b: depends_on[0]: No task in project demo has the name"),
        ({"depends_on": [OTHER]}, "belongs to another project"),
        ({"depends_on": ["a[2]"]}, "a has no member 2"),
        ({"data": [{"name": "d", "uri": "task:a/modle"}]}, "a does not keep 'modle'"),
        ({"name": "a"}, "repeats the name 'a'"),
        ({"residency": {"within": ["atlantis"]}}, "atlantis"),
    ],
)
def test_an_invalid_pipeline_submits_nothing(
    harness: CliHarness, second: dict[str, object], problem: str
) -> None:
    before = harness.ok("task", "list", "-o", "name")
    first = {"name": "a", "array": 2, "outputs": [{"path": "model"}]}
    file = write(harness, first, {"name": "b"} | second, {"name": "c", "depends_on": ["b"]})
    result = harness.cli("submit", file)
    assert result.exit_code != 0
    assert problem in " ".join(result.stderr.split())
    assert harness.ok("task", "list", "-o", "name") == before


def test_an_output_in_s3_is_not_an_input(harness: CliHarness) -> None:
    producer = {"name": "a", "outputs": [{"uri": "s3://bucket/out/"}]}
    file = write(harness, {**producer}, {"name": "b", "data": [{"name": "d", "uri": "task:a"}]})
    assert "a sends all its outputs to S3" in " ".join(harness.cli("submit", file).stderr.split())


def test_retrying_a_failed_task_continues_its_own_run_of_the_pipeline(
    harness: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recovery, "_MEMBERS_PER_COMMIT", 2)
    file = write(
        harness,
        {"name": "last", "depends_on": ["middle"]},
        {"name": "middle", "depends_on": ["first"]},
        {"name": "first", "array": 3},
    )
    assert "== last; starts after middle" in harness.ok("plan", file)
    first, middle, last = harness.ok("submit", file, "-q").split()
    others = harness.ok("submit", file, "-q").split()
    members = [member_id(first, index) for index in range(3)]
    for member in members:
        fail(harness, member)
    assert "task retry " + first.rpartition("/")[2] in harness.wait_until_final(last)["message"]
    refused = harness.cli("submit", write(harness, {"depends_on": [first]}))
    assert "the upstream task first is FAILED" in refused.stderr

    harness.ok("task", "retry", first)
    assert "waits for middle (PENDING)" in harness.ok("task", "explain", last)
    for member in members:
        harness.wait_for_run(member, 2)
        harness.end(member)
    harness.end(middle)
    harness.end(last)
    harness.ok("task", "wait", first, middle, last)
    assert "waits for first" in harness.ok("task", "explain", others[1])
    harness.ok("task", "cancel", others[2], others[1])


def test_waiting_for_a_pipeline_ends_when_its_upstream_task_is_held(harness: CliHarness) -> None:
    tolerance = {"max_attempts": 1}
    file = write(
        harness, {"name": "up", "tolerance": tolerance}, {"name": "z", "depends_on": ["up"]}
    )
    up, _ = harness.ok("submit", file, "-q", "--set", "labels.case=held").split()
    fail(harness, up, FailureClass.ENVIRONMENT)
    assert harness.cli("task", "wait", "-l", "case=held").exit_code == Exit.TASK_HELD
    assert harness.cli("task", "wait", "-l", "case=held,case!=held").exit_code == Exit.NOT_FOUND


def reading(uri: str) -> dict[str, object]:
    return {"data": [{"name": "d", "uri": uri}]}


def test_repeating_a_step_uses_new_code_and_earlier_results(harness: CliHarness) -> None:
    file = write(
        harness,
        {"name": "grid", "array": 2},
        {"name": "judge"},
        {"name": "score", "connect": [{"task": "judge", "port": 8000}]} | reading("task:grid/m"),
        {"name": "report", "depends_on": ["score", "grid[1]"]},
        {"name": "aside"},
    )
    grid = harness.ok("submit", file, "-q").split()[0]
    for index in range(2):
        harness.end(member_id(grid, index), outputs={"m": b"weights"})
    harness.wait_until_final(grid)
    for code in ("second", "third"):
        options = ("--from", "score", "--set", f"score:run.command=[{code}]")
        _, score, report = harness.json("submit", file, *options)["tasks"]
        assert score["spec"]["run"]["command"] == [code]
        assert score["spec"]["data"][0]["uri"] == f"task:{grid.rpartition('/')[2]}/m"
    (last,) = harness.json("submit", file, "--from", "report")["tasks"]
    assert last["spec"]["depends_on"] == report["spec"]["depends_on"]
    assert "pipeline" in last["spec"]["labels"]
    assert "score" in harness.cli("submit", file, "--from", "scor").stderr
    unused = harness.cli("submit", file, "--from", "report", "--set", "grid:array=3")
    assert "grid is not repeated" in unused.stderr

    tree, _ = output_tree({"m": b"weights"})
    del harness.attached_region.logs[member_id(grid, 1), tree.sha256]
    expired = harness.cli("submit", file, "--from", "score")
    assert expired.exit_code == Exit.NOT_FOUND
    assert "have expired" in expired.stderr
    assert "--from grid" in expired.stderr


def test_an_input_that_can_never_become_ready_is_refused(harness: CliHarness) -> None:
    harness.end(done := harness.submit("done"), outputs={"model": b"weights"})
    harness.wait_until_final(done)
    harness.ok("workspace", "create", "desk", "--no-wait", "--cpu", "999")
    service: dict[str, object] = {"name": "api", "kind": "service", "resources": {"cpu": 999}}
    deploy = ("service", "deploy", "--no-wait")
    before = harness.ok("task", "list", "-o", "name")
    problems: list[tuple[dict[str, object], str]] = [
        ({"depends_on": ["desk"]}, "desk is a workspace"),
        (reading("task:done/modle"), "has no output 'modle'; it has: model"),
    ]
    for fields, problem in problems:
        assert problem in harness.cli("submit", write(harness, fields)).stderr
        assert problem in harness.cli(*deploy, write(harness, service | fields)).stderr
    of_ann = write(harness, reading("task:desk/src"))
    assert "has no saved home" in harness.cli("submit", of_ann).stderr
    assert harness.cli("submit", of_ann, identity="project/demo/bob").exit_code == Exit.DENIED
    assert harness.ok("task", "list", "-o", "name") == before


def test_a_workspace_refuses_an_unfinished_or_more_restricted_input(harness: CliHarness) -> None:
    harness.submit("busy")
    harness.submit("guarded", "--set", "residency.within=[DE]")
    create = ("workspace", "create", "bench", "--no-wait", "--cpu", "999")
    data = "data=[{name: d, uri: 'task:%s'}]"
    assert "needs a finished result" in harness.cli(*create, "--set", data % "busy").stderr
    harness.ok(*create)
    harness.ok("workspace", "stop", "bench")
    start = ("workspace", "start", "bench", "--no-wait", "--set")
    assert "needs a finished result" in harness.cli(*start, data % "busy").stderr
    assert "residency of the home" in harness.cli(*start, data % "guarded").stderr
    assert "looks like a credential" in harness.cli(*start, "run.env.HF_TOKEN=abc").stderr
    for name in "ABC":  # The last two wait for the next start.
        harness.ok(*start, f"run.env.{name}=x")
    harness.ok("workspace", "stop", "bench")
    assert harness.json(*start[:-1])["task"]["spec"]["run"]["env"] == dict.fromkeys("ABC", "x")


def test_results_of_different_submissions_are_not_mixed_silently(harness: CliHarness) -> None:
    file = write(
        harness,
        {"name": "split", "array": 2, "resources": {"cpu": 999}},
        {"name": "encode", "depends_on": ["split[0]"]},
        {"name": "learn", "depends_on": ["encode"]},
        {"name": "grade", "depends_on": ["learn", "split"]},
    )
    learn = harness.ok("submit", file, "-q").split()[2].rpartition("/")[2]
    planned = harness.cli("plan", file, "--from", "grade")
    assert f"== grade; starts after {learn}" in planned.stdout
    assert "mixed" not in planned.stderr
    harness.submit("split", "--set", "resources.cpu=999")
    repeated = harness.cli("submit", file, "--from", "grade")
    assert repeated.stderr.count("learn was made from another split") == 1
