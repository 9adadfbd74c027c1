"""Setup commands: CAs, identities, contexts, `serve` and `server agent doctor`."""

import stat
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli_harness import CliHarness


def test_ca_issues_usable_identities(harness: CliHarness, tmp_path: Path) -> None:
    root, regional = str(tmp_path / "root"), str(tmp_path / "eu")
    assert "pin sha256:" in harness.ok("admin", "ca", "init", root)
    harness.ok("admin", "ca", "init", regional, "--region", "eu", "--root", root)
    identity = tmp_path / "ann"
    spiffe_id = "spiffe://intertie.example/project/demo/ann"
    assert spiffe_id in harness.ok("admin", "ca", "issue", root, str(identity), spiffe_id)
    operator = tmp_path / "olga"
    operator_id = "spiffe://eu.intertie.example/operator/olga"
    harness.ok("admin", "ca", "issue", regional, str(operator), operator_id, "--region", "eu")
    assert stat.S_IMODE((identity / "key.pem").stat().st_mode) == 0o600
    assert harness.cli("admin", "ca", "init", root).exit_code == 7
    assert harness.cli("admin", "ca", "issue", root, str(operator), operator_id).exit_code != 0


def test_context_is_added_used_and_listed(harness: CliHarness, tmp_path: Path) -> None:
    identity = str(harness.identity("project/demo/ann"))
    first = ("auth", "context", "add", "one", "--endpoint", harness.port, "--identity", identity)
    operator = str(harness.identity("eu:operator/olga"))
    region = ("--region", "eu", "--region-endpoint", "h:1", "--region-identity", operator)
    config = tmp_path / "config.toml"
    harness.ok(*first, config=config)
    harness.ok(*(*first[:3], "two", *first[4:]), *region, "--no-use", config=config)
    listed = harness.json("auth", "context", "list", config=config)["contexts"]
    assert [(c["name"], c["current"]) for c in listed] == [("one", True), ("two", False)]
    assert listed[1]["region"]["id"] == "eu"
    harness.ok("auth", "context", "use", "two", config=config)
    assert harness.ok("auth", "context", "list", "-o", "name", config=config).split() == [
        "one",
        "two",
    ]
    assert harness.json("region", "show", "eu", config=config)["name"] == "regions/eu"


def test_context_with_invalid_identity_is_not_written(harness: CliHarness, tmp_path: Path) -> None:
    arguments = ("auth", "context", "add", "bad", "--endpoint", "h:1", "--identity", str(tmp_path))
    result = harness.cli(*arguments)
    assert result.exit_code == 2
    assert str(tmp_path / "key.pem") in result.stderr


def test_identity_from_other_federation_fails_with_remedy(
    harness: CliHarness, tmp_path: Path
) -> None:
    harness.ok("admin", "ca", "init", str(tmp_path / "root"))
    identity = str(tmp_path / "ann")
    harness.ok(
        "admin",
        "ca",
        "issue",
        str(tmp_path / "root"),
        identity,
        "spiffe://intertie.example/admin/a",
    )
    config = tmp_path / "config.toml"
    add = ("auth", "context", "add", "x", "--endpoint", harness.port, "--identity", identity)
    harness.ok(*add, config=config)
    result = harness.cli("region", "list", config=config)
    assert result.exit_code == 5
    assert "remedy: Check that both certificates" in result.stderr


@pytest.mark.parametrize("service", ["federation", "region"])
@pytest.mark.heavy
def test_serve_check_propagates_exit_code(service: str, tmp_path: Path) -> None:
    config = tmp_path / "bad.toml"
    config.write_text("colour = 'red'\n")
    command = [
        sys.executable,
        "-m",
        "intertie.cli",
        "server",
        service,
        "serve",
        "--check",
        "--config",
    ]
    completed = subprocess.run([*command, str(config)], capture_output=True, text=True, check=False)
    assert completed.returncode == 2
    assert "colour" in completed.stderr


@pytest.mark.heavy
def test_doctor_reports_values_and_sources(harness: CliHarness) -> None:
    output = harness.json("server", "agent", "doctor")
    assert output["cpu"]["source"]
    assert "cpu" in harness.ok("server", "agent", "doctor")
