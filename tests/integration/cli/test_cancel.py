"""`intertie task cancel` and the SDK cancel many tasks in batches."""

import json
from typing import Any

import pytest

from intertie.errors import Reason, error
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
        ("without_the_method", ["CancelTask"] * 3),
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
        if (server, method) == ("without_the_method", "BatchCancelTasks"):
            raise error(Reason.VERSION_UNSUPPORTED, "Method not found!")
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

    assert harness.ok(*cancel, identity="admin/root").count("CANCELLED") == 2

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
