"""`intertie status` against a federation with one region."""

from pathlib import Path
from typing import Any

from tests.support.cli_harness import CliHarness
from tests.support.waiting import eventually_sync


async def _detach(harness: CliHarness) -> None:
    assert harness.heartbeat_task is not None
    harness.heartbeat_task.cancel()
    await harness.attached_region.detach()


def conditions(harness: CliHarness) -> dict[tuple[str, str], dict[str, Any]]:
    matches = harness.json("status")["conditions"]
    return {(c["subject"], c["name"]): c for c in matches}


def test_status_reports_replica_and_region_conditions(harness: CliHarness) -> None:
    matches = conditions(harness)
    assert matches["r1", "store"]["passed"]
    assert matches["r1", "blob store"]["passed"]
    assert matches["r1", "certificate"]["passed"]
    assert matches["r1", "circuit breaker"]["have"] == "not paused"
    assert matches["regions/eu", "session"]["have"].startswith("REACHABLE")
    assert matches["regions/eu", "certificate"]["passed"]
    assert matches["regions/eu", "certificate"]["have"].endswith("when it connected")
    assert matches["regions/eu", "clock"]["passed"]
    assert ("r1", "etcd") not in matches, "this federation has no etcd"


def test_status_lists_failing_conditions_first_with_runbook(harness: CliHarness) -> None:
    own, _, health = harness.ok("status").partition("federation r1: ")
    assert own.startswith("You"), "a user's own tasks come first"
    assert "circuit breaker" not in health
    assert "circuit breaker" in harness.ok("status", "-o", "wide")
    output = health.splitlines()
    assert output[3].split()[:3] == ["r1", "backup", "no"]
    assert "runbook: docs/operate/runbooks.md, No recent backup" in output
    assert harness.cli("status", "--check").exit_code == 1
    assert "r1 backup" in harness.ok("status", "-o", "name").splitlines()


def test_backup_condition_passes_after_backup(harness: CliHarness, tmp_path: Path) -> None:
    config = tmp_path / "config.toml"
    config.write_text(
        f'state_dir = "{harness.path}/state"\nidentity_dir = "{harness.path}/identity-r1"'
    )
    harness.ok(
        "server",
        "backup",
        "save",
        str(tmp_path / "b.tar"),
        "--config",
        str(config),
        "--allow-unencrypted",
    )
    backup = conditions(harness)["r1", "backup"]
    assert backup["passed"]
    assert backup["is_warning"]
    assert "on the same disk" in backup["have"]


def test_unreachable_region_fails_session_condition(harness: CliHarness) -> None:
    harness.background.run(_detach(harness))
    try:
        eventually_sync(lambda: not conditions(harness)["regions/eu", "session"].get("passed"))
        assert "A region is unreachable" in harness.ok("status")
        assert harness.json("project", "show", "--storage")["missing_regions"] == ["eu"]
    finally:
        harness.attach()
