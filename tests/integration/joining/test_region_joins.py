"""A region joins with a token, is approved, and connects."""

import re
from pathlib import Path

from tests.support.joining_harness import JoinHarness
from tests.support.waiting import eventually_sync


def test_region_joins_is_approved_and_connects(harness: JoinHarness, tmp_path: Path) -> None:
    token = harness.token("region", "--region", "eu")
    directory = tmp_path / "eu"
    assert "region approve" in harness.join_region(token, directory, "--no-wait").output
    [request] = harness.json("region", "list")["joins"]
    assert request["subject"] == "spiffe://eu.intertie.example/scheduler"
    assert request["jurisdiction"] == "DE/DE-HE/fra1"
    assert request["address"] == "127.0.0.1"
    assert "Join requests:" in harness.cli("region", "list").stdout
    harness.cli("region", "approve", "eu")
    again = harness.cli("region", "approve", "eu", expect=7).output
    assert re.search(r"eu was already approved,? at 20\S+Z by \S*admin/root", again)
    joined = harness.join_region(token, directory)
    assert (
        f"next: intertie server region serve --config {directory / 'config.toml'}" in joined.stdout
    )
    assert (directory / "ca" / "ca-key.pem").stat().st_mode & 0o777 == 0o600
    harness.serve_region(directory)
    eventually_sync(lambda: harness.reachability("eu") == "REACHABILITY_REACHABLE", what="eu")
    assert harness.json("region", "list")["joins"] == []


def test_pre_approved_region_joins_immediately(harness: JoinHarness, tmp_path: Path) -> None:
    token = harness.token("region", "--region", "eu", "--pre-approved")
    assert "joined intertie.example" in harness.join_region(token, tmp_path / "eu").stdout
    harness.use_region_address("eu", harness.serve_region(tmp_path / "eu"))
    eventually_sync(lambda: harness.reachability("eu") == "REACHABILITY_REACHABLE", what="eu")
    result = harness.cli("pool", "lending", config="eu.toml").stdout
    assert result.splitlines()[0].split() == ["region", "eu"], "an owner sees whose capacity it is"
    assert harness.json("pool", "lending", config="eu.toml")["reclaims"] == []
    assert harness.json("region", "show", "eu", config="eu.toml")["drains"] == []
    assert harness.json("region", "list", config="eu.toml")["circuit_breakers"] == []
    for value, source in (("1h", "override"), ("", "default")):
        command = ("pool", "scheduler", "set", f"queue.quantum={value}")
        assert harness.json(*command, config="eu.toml")["settings"][0]["source"] == source
