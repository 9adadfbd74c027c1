"""Bans of nodes, by the region's operator and by the federation."""

from pathlib import Path

import pytest

from intertie.identity.load import load
from regional.app import Application
from tests.support.joining_harness import JoinHarness
from tests.support.waiting import eventually_sync

TD = "intertie.example"


@pytest.fixture
def region(harness: JoinHarness, tmp_path: Path) -> Application:
    """Region eu with two connected nodes. Its operator's context is in `eu.toml`."""
    harness.join_region(
        harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    )
    region = harness.serve_region(tmp_path / "eu")
    harness.use_region_address("eu", region)
    token = harness.token("node", "--max-uses", "5", config="eu.toml")
    for node in ("n1", "n2"):
        harness.join_node(token, tmp_path / node, region, node)
        harness.serve_agent(tmp_path / node)
    eventually_sync(lambda: len(region.nodes) == 2, what="both nodes")
    eventually_sync(lambda: harness.reachability("eu") == "REACHABILITY_REACHABLE", what="eu")
    return region


def test_operator_ban_disconnects_only_that_node(
    harness: JoinHarness, region: Application, tmp_path: Path
) -> None:
    harness.cli("pool", "node", "revoke", "n1", "--reason", "stolen", config="eu.toml")
    eventually_sync(lambda: len(region.nodes) == 1, what="the cut")
    seen = {
        node["name"]: node["reachability"]
        for node in harness.json("pool", "node", "list", config="eu.toml")["nodes"]
    }
    assert seen["nodes/n2"] == "REACHABILITY_REACHABLE"
    [ban] = harness.json("pool", "node", "list", config="eu.toml")["bans"]
    assert (ban["subject"], ban["reason"]) == (f"spiffe://eu.{TD}/node/n1", "stolen")
    token = harness.token("node", config="eu.toml")
    result = harness.join_node(token, tmp_path / "again", region, "n1", expect=6)
    assert "is permanently banned" in result.output
    harness.join_node(token, tmp_path / "again", region, "n3")


@pytest.mark.heavy
def test_ban_of_a_certificate_frees_the_name_for_a_new_key(
    harness: JoinHarness, region: Application, tmp_path: Path
) -> None:
    serial = load(tmp_path / "n1" / "identity", TD).identity.serial
    harness.cli(
        "pool", "node", "revoke", "--serial", serial, "--reason", "disk lost", config="eu.toml"
    )
    eventually_sync(lambda: len(region.nodes) == 1, what="the cut")
    harness.join_node(harness.token("node", config="eu.toml"), tmp_path / "new", region, "n1")


@pytest.mark.heavy
def test_federation_ban_reaches_the_region_and_survives_a_restart(
    harness: JoinHarness, region: Application, tmp_path: Path
) -> None:
    harness.cli("admin", "identity", "revoke", f"spiffe://eu.{TD}/node/n1", "--reason", "audit 3")
    harness.cli(
        "admin", "identity", "revoke", f"spiffe://{TD}/project/demo/ann", "--reason", "left"
    )
    eventually_sync(lambda: len(region.nodes) == 1, what="the cut")
    # Users reach the region's gateway, so it gets their bans too.
    banned = {f"spiffe://eu.{TD}/node/n1", f"spiffe://{TD}/project/demo/ann"}
    eventually_sync(lambda: region.bans.ids == banned, what="both bans")
    harness.stop_region(region)
    harness.background.run(harness.replica.stop())
    again = harness.serve_region(tmp_path / "eu")
    assert again.bans.ids == banned


@pytest.mark.heavy
def test_operator_can_ban_only_members_of_the_region(
    harness: JoinHarness, region: Application
) -> None:
    for wrong in (f"spiffe://{TD}/admin/root", f"spiffe://eu.{TD}/scheduler"):
        harness.cli("pool", "node", "revoke", wrong, "--reason", "x", config="eu.toml", expect=2)
    harness.cli("pool", "node", "revoke", "n1", config="eu.toml", expect=2)
    assert not region.bans.ids
