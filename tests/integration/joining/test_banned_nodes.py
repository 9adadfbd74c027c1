"""Bans of nodes at a region without etcd: by its operator, and by the federation over the link."""

from pathlib import Path
from typing import Any

import pytest

from intertie.pki.load import load
from tests.support.joining_harness import Place
from tests.support.waiting import eventually_sync

TD = "intertie.example"


@pytest.fixture
def region(place: Place, tmp_path: Path) -> Any:
    """Region eu with two attached nodes; its operator's context is in `eu.toml`."""
    place.join_region(place.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu")
    region = place.serve_region(tmp_path / "eu")
    place.use_region_address("eu", region)
    token = place.token("node", "--max-uses", "5", config="eu.toml")
    for node in ("n1", "n2"):
        place.join_node(token, tmp_path / node, region, node)
        place.serve_agent(tmp_path / node)
    eventually_sync(lambda: len(region.nodes) == 2, what="both nodes")
    eventually_sync(lambda: place.reachability("eu") == "REACHABILITY_REACHABLE", what="eu")
    return region


def test_an_operators_ban_of_a_node_cuts_it_and_no_other(
    place: Place, region: Any, tmp_path: Path
) -> None:
    place.cli("node", "revoke", "n1", "--reason", "stolen", config="eu.toml")
    eventually_sync(lambda: len(region.nodes) == 1, what="the cut")
    seen = {
        node["name"]: node["reachability"]
        for node in place.json("node", "list", config="eu.toml")["nodes"]
    }
    assert seen["nodes/n2"] == "REACHABILITY_REACHABLE"
    [ban] = place.json("node", "bans", config="eu.toml")["bans"]
    assert (ban["subject"], ban["reason"]) == (f"spiffe://eu.{TD}/node/n1", "stolen")
    token = place.token("node", config="eu.toml")
    told = place.join_node(token, tmp_path / "again", region, "n1", expect=6)
    assert "is banned, for good" in told.output
    place.join_node(token, tmp_path / "again", region, "n3")


def test_a_ban_of_one_certificate_leaves_the_name_to_a_new_key(
    place: Place, region: Any, tmp_path: Path
) -> None:
    serial = load(tmp_path / "n1" / "identity", TD).identity.serial
    place.cli("node", "revoke", "--serial", serial, "--reason", "disk lost", config="eu.toml")
    eventually_sync(lambda: len(region.nodes) == 1, what="the cut")
    place.join_node(place.token("node", config="eu.toml"), tmp_path / "new", region, "n1")


def test_a_ban_by_the_federation_reaches_a_region_without_etcd_and_outlasts_a_restart(
    place: Place, region: Any, tmp_path: Path
) -> None:
    place.cli("identity", "revoke", f"spiffe://eu.{TD}/node/n1", "--reason", "audit 3")
    place.cli("identity", "revoke", f"spiffe://{TD}/project/demo/ann", "--reason", "left")
    eventually_sync(lambda: len(region.nodes) == 1, what="the cut")
    assert region.bans.ids == {f"spiffe://eu.{TD}/node/n1"}, "and nobody of other domains"
    place.stop_region(region)
    place.background.run(place.replica.stop())
    again = place.serve_region(tmp_path / "eu")
    assert again.bans.ids == {f"spiffe://eu.{TD}/node/n1"}


def test_an_operator_bans_nobody_but_the_regions_own(place: Place, region: Any) -> None:
    for wrong in (f"spiffe://{TD}/admin/root", f"spiffe://eu.{TD}/scheduler"):
        place.cli("node", "revoke", wrong, "--reason", "x", config="eu.toml", expect=2)
    place.cli("node", "revoke", "n1", config="eu.toml", expect=2)
    assert not region.bans.ids
