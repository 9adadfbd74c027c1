"""A region joins by a token, is approved, and attaches."""

import re
from pathlib import Path

from tests.support.joining_harness import Place
from tests.support.waiting import eventually_sync


def test_a_region_joins_by_a_token_is_approved_and_attaches(place: Place, tmp_path: Path) -> None:
    token = place.token("region", "--region", "eu")
    directory = tmp_path / "eu"
    assert "region approve" in place.join_region(token, directory, "--no-wait").output
    [asked] = place.json("region", "requests")["joins"]
    assert asked["subject"] == "spiffe://eu.intertie.example/scheduler"
    assert asked["jurisdiction"] == "DE/DE-HE/fra1"
    assert asked["address"] == "127.0.0.1"
    [listed] = place.json("region", "list")["regions"]
    assert (listed["name"], listed["state"]) == ("regions/eu", "REGION_STATE_REQUESTED")
    place.cli("region", "approve", "eu")
    again = place.cli("region", "approve", "eu", expect=7).output
    assert re.search(r"eu was approved already, at 20\S+Z by \S*admin/root", again)
    joined = place.join_region(token, directory)
    assert f"next: intertie regional serve --config {directory / 'config.toml'}" in joined.stdout
    assert (directory / "ca" / "ca-key.pem").stat().st_mode & 0o777 == 0o600
    place.serve_region(directory)
    eventually_sync(lambda: place.reachability("eu") == "REACHABILITY_REACHABLE", what="eu")
    assert place.json("region", "requests")["joins"] == []


def test_a_pre_approved_region_joins_at_once(place: Place, tmp_path: Path) -> None:
    token = place.token("region", "--region", "eu", "--pre-approved")
    assert "joined intertie.example" in place.join_region(token, tmp_path / "eu").stdout
    place.use_region_address("eu", place.serve_region(tmp_path / "eu"))
    eventually_sync(lambda: place.reachability("eu") == "REACHABILITY_REACHABLE", what="eu")
    told = place.cli("pool", "lending", config="eu.toml").stdout
    assert told.splitlines()[0].split() == ["region", "eu"], "an owner sees whose capacity it is"
    assert place.cli("pool", "reclaims", config="eu.toml").stdout.startswith("REGION")
