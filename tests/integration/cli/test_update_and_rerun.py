"""`task update` and `task rerun` through the CLI and a real federation."""

import json
from uuid import UUID

import pytest

from federation.server.blob_access import FederationBlobAccess
from intertie.errors import Exit
from intertie.model.arrays import member_id
from intertie.model.spec import TaskSpec
from intertie.model.states import RunState
from intertie.model.task import CheckpointRef
from intertie.model.token import Token
from tests.integration.cli.test_pipelines import fail, reading, write
from tests.support.cli_harness import CliHarness

BOB = "project/demo/bob"
NOWHERE = ("--set", "placement.only=[nowhere]")


def test_a_waiting_task_is_updated_only_by_its_user(harness: CliHarness) -> None:
    task = harness.submit("waits", *NOWHERE, "--memory", "1GiB", "--cpu", "2")
    values = ("run.timeout=2h", "resources.accelerators=H100:2", "budget.total=5 EUR")
    options = [f"--set={each}" for each in values]
    assert "belongs to ann" in harness.cli("task", "update", task, *options, identity=BOB).stderr
    (after,) = harness.json("task", "update", "waits", *options)["tasks"]
    resources = after["spec"]["resources"]
    assert (resources["accelerators"]["count"], int(resources["memory_bytes"])) == (2, 1 << 30)
    assert after["spec"]["run"]["timeout"] == "7200s"
    assert "run.timeout, budget, resources: changed" in harness.ok("task", "show", task)
    (after,) = harness.json("task", "update", task, "--set", "resources={accelerators: 4}")["tasks"]
    assert int(after["spec"]["resources"].get("memory_bytes", 0)) != 1 << 30
    assert "task rerun" in harness.cli("task", "update", task, "--set", "run.image=x").stderr


def test_an_update_of_an_array_names_the_members_that_it_misses(harness: CliHarness) -> None:
    array = harness.submit("some", "--set", "array=3", "--set", "max_parallel=1")
    harness.wait_for_run(member_id(array, 0))
    harness.report(member_id(array, 0), state=RunState.RUNNING)
    refused = harness.cli("task", "update", array, "--set", "resources.cpu=2")
    assert "some[0]: resources: refused" in refused.stderr
    assert "cancel it, and then run" in refused.stderr
    assert "its turn" in harness.cli("task", "update", "some[2]", "--set", "run.timeout=1h").stderr
    harness.ok("task", "update", array, "--set", "max_parallel=2")
    harness.wait_for_run(member_id(array, 1))


def test_a_colleague_needs_own_secrets(
    harness: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TOKEN", "the token of ann")
    task = harness.submit("secret", *NOWHERE, "--secret", "TOKEN")
    harness.ok("task", "rerun", task)
    assert "no secret TOKEN" in harness.cli("task", "rerun", task, identity=BOB).stderr
    harness.ok("secret", "set", "TOKEN", identity=BOB, stdin="the token of bob")
    (new,) = harness.json("task", "rerun", task, identity=BOB)["tasks"]
    assert new["user"] == "bob"


def test_another_image_drops_earlier_pins_and_a_build_is_not_pinned(harness: CliHarness) -> None:
    python = "run.python=['own==1', 'added==1  # pinned by rerun']"
    task = harness.submit("built", *NOWHERE, "--image=old", "--set=run.build=make", "--set", python)
    assert "run.build installs is not pinned" in harness.cli("task", "rerun", task).stderr
    (new,) = harness.json("task", "rerun", task, "--set", "run.image=new")["tasks"]
    assert new["spec"]["run"]["python"]["requirements"] == ["own==1"]


def test_no_record_is_used_from_a_region_that_is_no_longer_trusted(harness: CliHarness) -> None:
    user = "project/wary/ann"

    def rerun() -> tuple[str, str]:
        result = harness.cli("task", "rerun", task, "-o", "json", identity=user)
        assert result.exit_code == 0, result.stderr
        (new,) = json.loads(result.stdout)["tasks"]
        harness.ok("task", "cancel", new["name"], identity=user)
        return new["spec"]["run"]["image"], result.stderr

    digest = "sha256:" + "1" * 64
    file = harness.task_file("pinned")
    task = harness.ok("submit", file, "-q", "--image=python:3", identity=user).strip()
    harness.wait_for_run(task)
    harness.report(task, state=RunState.RUNNING, image_digest=digest)
    harness.end(task)
    harness.ok("task", "wait", task, identity=user)
    assert rerun()[0] == f"python:3@{digest}"
    withdrawal = ("--within=FR", "--allow-relay", "--stop-runs")
    harness.ok("project", "trust", "wary", *withdrawal, identity="admin/root")
    image, notices = rerun()
    assert image == "python:3"
    assert "are not pinned, because" in notices


def test_an_expired_upload_is_explained(
    harness: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    (harness.path / "code").mkdir()
    (harness.path / "code/train.py").write_text("print(1)")
    task = harness.submit("old", *NOWHERE, "--set", "run.workdir=code")
    harness.ok("task", "cancel", task)
    check = FederationBlobAccess.missing

    async def expire_and_check(
        blobs: FederationBlobAccess, project: str, specs: list[TaskSpec]
    ) -> set[str]:
        await blobs.purge(project, [each.sha256 for each in specs[0].run.files])
        return await check(blobs, project, specs)

    monkeypatch.setattr(FederationBlobAccess, "missing", expire_and_check)
    result = harness.cli("task", "rerun", task)
    assert result.exit_code == Exit.NOT_FOUND, result.stderr
    assert "have expired" in result.stderr


def test_any_step_repeats_the_failed_members_of_its_pipeline(harness: CliHarness) -> None:
    sweep: dict[str, object] = {"name": "grid", "matrix": {"LR": ["0.10", "1e-3"]}}
    file = write(harness, sweep, {"name": "score"} | reading("task:grid"))
    grid, score = harness.ok("submit", file, "-q").split()
    harness.end(member_id(grid, 0), outputs={"m": b"weights"})
    fail(harness, member_id(grid, 1))
    harness.wait_until_final(score)
    assert "belongs to ann" in harness.cli("task", "rerun", grid, "--failed", identity=BOB).stderr
    assert harness.ok("task", "rerun", "score", "--failed", "-o", "name").split() == [grid, score]
    harness.wait_for_run(member_id(grid, 1), 2)
    harness.end(member_id(grid, 1), outputs={"m": b"weights"})
    harness.wait_for_run(score)
    assert "Nothing of grid" in harness.cli("task", "rerun", grid, "--failed").stderr

    (one,) = harness.json("task", "rerun", "grid[1]", "--set", "run.env.A=1")["tasks"]
    assert (one["spec"]["indexes"], one["spec"]["matrix"][0]["values"]) == ("1", ["0.10", "1e-3"])


def save(harness: CliHarness, task: str) -> CheckpointRef:
    """Let the run of a task report a checkpoint, which its region serves."""
    token = Token(harness.wait_for_run(task).token.epoch, 1)
    ref = CheckpointRef(step=1, manifest="a" * 64, size=7, token=token, committed_ms=1)
    harness.report(task, state=RunState.RUNNING, checkpoint=ref)
    return ref


def test_an_unreachable_region_costs_no_checkpoint_and_no_output(
    harness: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("federation.domain.copies.regions.GRACE_NS", 0)
    file = write(harness, {"name": "prepare"}, {"name": "train"} | reading("task:prepare"))
    prepare, train = harness.ok("submit", file, "-q").split()
    harness.end(prepare, outputs={"m": b"data"})
    ref = save(harness, train)
    fail(harness, train)
    harness.wait_until_final(train)

    with harness.region_away():
        assert harness.ok("task", "rerun", "train", "--failed", "-o", "name").split() == [train]
    assert harness.wait_for_run(train, 2).checkpoint == ref
    assert len(harness.wait_until_final(prepare)["runs"]) == 1
    harness.end(train)


@pytest.mark.parametrize("part", ["", "[1]"])
def test_a_rerun_does_not_take_over_a_name(harness: CliHarness, part: str) -> None:
    name = f"models{len(part)}".ljust(63, "x")
    sweep = harness.submit(name, *NOWHERE, "--set", "array=2")
    reruns = [harness.json("task", "rerun", name + part)["tasks"][0] for _ in range(2)]
    reruns += harness.json("task", "rerun", reruns[0]["spec"]["name"])["tasks"]
    assert len({name, *(each["spec"]["name"] for each in reruns)}) == 4
    refused = harness.cli("task", "rerun", name + part, "--set", f"name={name}")
    assert "already means" in refused.stderr
    copy = harness.ok("task", "show", f"{name}[1]", "--spec")
    harness.ok("submit", "-", stdin=copy)

    file = write(harness, {"name": "reader", "depends_on": [name]} | reading(f"task:{name}"))
    reader = harness.json("task", "show", harness.ok("submit", file, "-q").strip())
    assert reader["waits_for"] == [sweep.rpartition("/")[2]]


@pytest.mark.parametrize("changes", [{}, {"name": "twice"}])
def test_a_repeated_rerun_request_returns_the_same_task(
    harness: CliHarness, changes: dict[str, str]
) -> None:
    task = harness.submit("once", *NOWHERE)

    async def rerun() -> str:
        async with harness.client() as client:
            request_id = str(UUID(int=2 + len(changes)))
            return (await client.rerun_task(task, changes, request_id=request_id)).id

    assert harness.background.run(rerun()) == harness.background.run(rerun())


def test_failed_members_get_corrected_code(harness: CliHarness) -> None:
    code = harness.path / "fit"
    code.mkdir()
    (code / "fit.py").write_text("wrong")
    sweep = harness.submit("fit", "--set=array=4", "--set=max_parallel=3", "--set=run.workdir=fit")
    good, failed, running, future = (member_id(sweep, index) for index in range(4))
    old = harness.wait_for_run(running).spec.run
    harness.ok("task", "update", sweep, "--set", "max_parallel=1")
    harness.end(good)
    save(harness, failed)
    fail(harness, failed)
    harness.wait_until_final(failed)

    (code / "fit.py").write_text("right")
    fix = ("task", "rerun", sweep, "--failed", f"--set=run.workdir={code}", "--set=run.env.A=1")
    assert "run.secrets" in harness.cli(*fix, "--set=run.secrets=[TOKEN]").stderr
    assert "looks like a credential" in harness.cli(*fix, "--set=run.env.TOKEN=abc").stderr
    assert "belongs to ann" in harness.cli(*fix, identity=BOB).stderr
    assert harness.ok(*fix, "-o", "name").split() == [sweep]
    harness.end(running)

    again = harness.wait_for_run(failed, 2)
    assert again.spec.run.files != old.files
    assert again.spec.run.env["A"] == "1"
    assert again.checkpoint is not None
    assert again.checkpoint.is_inherited  # Only then do new files replace those of the snapshot.
    harness.end(failed)
    assert harness.wait_for_run(future).spec.run == again.spec.run
    harness.end(future)
    assert harness.wait_until_final(sweep)["state"] == "TASK_STATE_SUCCEEDED"

    assert "changed after run 1" in harness.ok("task", "show", failed)
    assert "CODE_CHANGED" in harness.ok("task", "events", failed)
    assert "changed for some members" in harness.ok("task", "show", sweep)
    for member in (good, running):
        shown = harness.json("task", "show", member)
        assert "code_changed_run" not in shown
        assert shown["spec"]["run"]["files"][0]["sha256"] == old.files[0].sha256
