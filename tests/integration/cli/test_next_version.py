"""The CLI, with a federation and a region that answer as an invented next version."""

from pathlib import Path
from typing import Any

import pytest

from intertie.model.lending import Lending
from intertie.sdk.connection import Connection
from intertie.sdk.resources import LENDING
from tests.support.cli_harness import CliHarness
from tests.support.next_version import (
    NEXT_VALUE,
    add_field,
    add_information,
    from_next,
    receive_from_next,
)

UPGRADE = "Upgrade this client"
NOWHERE = ("--set", "placement.only=[nowhere]")


def describe(task: Any) -> None:
    """Add information, and a constraint and a choice that this version does not know."""
    add_information(task)
    add_field(task.spec.resources)
    task.spec.priority = task.spec.kind = task.spec.tolerance.on_disconnect = NEXT_VALUE
    task.wait.reason = NEXT_VALUE


def test_a_newer_task_is_shown_and_cancelled_but_never_written_back(
    harness: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = harness.submit("newer")
    harness.wait_for_run(task)
    receive_from_next(monkeypatch, "Task", describe)
    assert "newer" in harness.ok("task", "list")
    assert "newer" in harness.ok("task", "show", task)
    assert harness.json("task", "show", task)["spec"]["priority"] == NEXT_VALUE
    for arguments in (("rerun",), ("update", "--set", "resources.cpu=2"), ("show", "--spec")):
        refused = harness.cli("task", *arguments, task)
        assert refused.exit_code, arguments
        assert UPGRADE in refused.stderr, refused.output
    harness.ok("task", "cancel", task)


def test_an_unknown_state_hides_only_its_task(
    harness: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness.submit("readable", *NOWHERE)
    task = harness.submit("strange", *NOWHERE)

    def change_state(each: Any) -> None:
        if each.name == task:
            each.state = NEXT_VALUE

    receive_from_next(monkeypatch, "Task", change_state)
    listed = harness.cli("task", "list")
    assert (listed.exit_code, "readable" in listed.stdout) == (0, True)
    assert f"{task}: state has the unknown value" in listed.stderr
    for name in (task, "strange"):
        assert UPGRADE in harness.cli("task", "show", name).stderr


def test_a_newer_trust_is_not_written_back(
    harness: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    receive_from_next(monkeypatch, "ProjectTrust", add_field)
    assert "demo" in harness.ok("project", "show", "demo")
    assert UPGRADE in harness.cli("project", "trust", "--regions", "eu").stderr
    receive_from_next(monkeypatch, "Project", lambda m: setattr(m, "on_disconnect", NEXT_VALUE))
    assert UPGRADE in harness.cli("project", "update", "demo", "--home", "eu").stderr


def test_a_newer_lending_policy_is_not_written_back(
    harness: CliHarness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def answer(_: Connection, stub: object, method: str, request: object) -> object:
        assert method == "GetLendingPolicy"
        return from_next(LENDING.to_pb(Lending()), add_field)

    monkeypatch.setattr(Connection, "unary", answer)
    monkeypatch.setattr("intertie.sdk.contexts.Context.pool", lambda self: self.federation())
    (file := tmp_path / "lending.yaml").write_text("lends: false\n")
    for arguments in (("lend", str(file)), ("lend", "--add-home", "demo"), ("ban", "p-1")):
        refused = harness.cli("pool", *arguments, "--reason", "x", identity="eu:operator/o1")
        assert UPGRADE in refused.stderr, refused.output
