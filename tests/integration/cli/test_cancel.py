"""`intertie task cancel` and the SDK cancel many tasks in batches."""

import json
from typing import Any

import pytest

from intertie.errors import Reason, error
from intertie.model.arrays import member_id
from intertie.model.spec import Resources, RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.connection import Connection
from tests.support.cli_harness import CliHarness

ANN = "project/demo/ann"
BOB = "project/demo/bob"


def submit(harness: CliHarness, *settings: str, identity: str = ANN) -> str:
    """Submit a task that stays pending, and return its full name."""
    options = [part for each in ("resources.cpu=999", *settings) for part in ("--set", each)]
    return harness.ok("submit", harness.task_file("t"), "-q", *options, identity=identity).strip()


@pytest.mark.parametrize(
    ("server", "methods"),
    [
        ("current", ["BatchCancelTasks"] * 2),
        (
            "with_a_full_response",
            ["BatchCancelTasks", "GetTask", "GetTask", "BatchCancelTasks", "GetTask"],
        ),
    ],
)
def test_the_sdk_cancels_a_task_before_its_upstream(
    harness: CliHarness, monkeypatch: pytest.MonkeyPatch, server: str, methods: list[str]
) -> None:
    names = [submit(harness)]
    for _ in range(2):
        names.append(submit(harness, f"depends_on=[{names[-1].rpartition('/')[2]}]"))
    monkeypatch.setattr("intertie.sdk.calls.cancel.MAX_ITEMS", 2)
    if server == "with_a_full_response":
        monkeypatch.setattr("federation.server.task.cancel.MAX_BATCH_BYTES", 0)
    called = []
    unary = Connection.unary

    async def observe(connection: Connection, stub: Any, method: str, request: Any) -> Any:
        called.append(method)
        return await unary(connection, stub, method, request)

    monkeypatch.setattr(Connection, "unary", observe)

    async def cancel() -> list[tuple[str, TaskState]]:
        async with harness.client() as client:
            results = await client.cancel_tasks(names)
        return [(str(each.name), each.state) for each in results if isinstance(each, Task)]

    assert harness.background.run(cancel()) == [(name, TaskState.CANCELLED) for name in names]
    assert called == methods


def test_a_refusal_is_reported_and_stops_no_other_task(harness: CliHarness) -> None:
    own = submit(harness)
    of_bob = submit(harness, identity=BOB)

    result = harness.cli("task", "cancel", own, of_bob, "--reason", "why", "-o", "json")

    assert result.exit_code == error(Reason.PERMISSION_DENIED, "").entry.exit
    assert "belongs to bob" in result.stderr
    assert "1 of 2 tasks were not cancelled" in result.stderr
    (printed,) = json.loads(result.stdout)["tasks"]
    assert printed == harness.json("task", "list", "--state", "CANCELLED")["tasks"][0]
    assert (printed["name"], printed["cancel_reason"]) == (own, "why")


def test_the_audit_log_names_each_task_of_another_person(harness: CliHarness) -> None:
    names = [submit(harness, "labels.sweep=a", identity=user) for user in (ANN, BOB)]
    cancel = ("task", "cancel", "--label", "sweep=a", "--all-users", "--project", "demo", "--wait")

    assert harness.ok(*cancel, "--yes", identity="admin/root").count("CANCELLED") == 2

    entries = harness.json("admin", "audit", "list", identity="admin/root")["entries"]
    recorded = {(entry.get("action"), entry.get("subject")) for entry in entries}
    assert {("Access/Change", name) for name in names} <= recorded
    assert ("TaskService/BatchCancelTasks", "projects/demo") in recorded


def test_a_task_cannot_be_deleted_while_a_live_one_depends_on_it(harness: CliHarness) -> None:
    upstream = harness.submit("upstream")
    harness.wait_for_run(upstream)
    harness.end(upstream)
    harness.wait_until_final(upstream)
    dependent = submit(harness, f"depends_on=[{upstream.rpartition('/')[2]}]")

    assert "depends on it" in harness.cli("task", "delete", upstream).stderr
    harness.ok("task", "cancel", dependent)
    harness.ok("task", "delete", upstream)


def names_in(harness: CliHarness, *command: str, identity: str = ANN) -> list[str]:
    return harness.ok("task", *command, "-o", "name", identity=identity).split()


def test_filters_select_only_what_was_shown_and_confirmed(harness: CliHarness) -> None:
    wanted = submit(harness, "name=fit-1-a")
    other = submit(harness, "name=fit-1-b")
    of_bob = submit(harness, "name=fit-2-a", identity=BOB)
    cancel = ("cancel", "--name", "fit-*-a", "--state", "pending")

    refused = harness.cli("task", *cancel)
    assert refused.exit_code
    assert "fit-1-a" in refused.stderr
    assert "Cancel 1 task? Add --yes" in refused.stderr
    assert names_in(harness, *cancel, "--dry-run") == [wanted]
    assert names_in(harness, *cancel, "--dry-run", "--user", "bob") == [of_bob]
    assert names_in(harness, "cancel", "--name", "fit-*", "--state", "RUNNING", "--yes") == []
    assert wanted in names_in(harness, "list", "--state", "PENDING")

    assert "belongs to bob" in harness.cli("task", *cancel, "--user", "bob", "--yes").stderr
    assert names_in(harness, *cancel, "--yes") == [wanted]
    assert {other, of_bob} <= set(names_in(harness, "list", "--state", "PENDING"))


def test_a_state_selects_the_members_of_an_array(harness: CliHarness) -> None:
    array = submit(harness, "name=sweep", "array=5", "max_parallel=1", "resources.cpu=1")
    first = member_id(array, 0)
    harness.wait_for_run(first)

    cancelled = names_in(harness, "cancel", "sweep", "--state", "PENDING", "--yes")

    assert set(cancelled) == {member_id(array, index) for index in range(1, 5)}
    assert harness.json("task", "show", first)["state"] not in ("CANCELLING", "CANCELLED")


def test_a_task_that_arrives_during_the_question_is_not_cancelled(
    harness: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown = submit(harness, "name=late")

    async def submit_another() -> None:
        async with harness.client() as client:
            run = RunSpec(command=("true",))
            await client.create_task(
                TaskSpec(name="late", run=run, resources=Resources(cpu=999_000))
            )

    def confirm(question: str, *, yes: bool) -> None:
        harness.background.run(submit_another())

    monkeypatch.setattr("intertie.cli.tasks.cancel.confirm", confirm)
    assert names_in(harness, "cancel", "--name", "late") == [shown]
    assert len(names_in(harness, "cancel", "--name", "late", "--dry-run")) == 1
