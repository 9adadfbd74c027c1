"""Recovery from certificates that expired during an outage."""

import re
from pathlib import Path

import pytest

from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.identity.authority import create_regional
from intertie.identity.ca_files import load_authority, write_certificates
from intertie.identity.load import JOIN_ENDPOINTS, load
from intertie.identity.profile import REGIONAL_CA_TTL_MS
from tests.support.joining_harness import JoinHarness, expire
from tests.support.waiting import eventually_sync

TD = "intertie.example"
OUTAGE_MS = 3 * 86_400_000
REACHABLE = "REACHABILITY_REACHABLE"


def test_region_renews_its_expired_certificate_and_connects(
    harness: JoinHarness, tmp_path: Path
) -> None:
    harness.join_region(
        harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    )
    harness.stop_region(harness.serve_region(tmp_path / "eu"))
    ended = expire(tmp_path / "eu" / "identity", tmp_path / "eu" / "ca")
    harness.serve_region(tmp_path / "eu")
    eventually_sync(lambda: harness.reachability("eu") == REACHABLE, every_s=0.2, what="eu")
    assert load(tmp_path / "eu" / "identity", TD).identity.serial != ended


def test_node_and_operator_return_with_their_own_keys(harness: JoinHarness, tmp_path: Path) -> None:
    region = harness.start_region_with_node()
    (tmp_path / "eu" / "operator" / JOIN_ENDPOINTS).write_text(region.join_address)
    harness.nodes("eu.toml")
    expired = expire(tmp_path / "n1" / "identity", tmp_path / "eu" / "ca")
    expire(tmp_path / "eu" / "operator", tmp_path / "eu" / "ca")
    harness.serve_agent(tmp_path / "n1")
    eventually_sync(lambda: harness.nodes("eu.toml") == ["n1"], what="the node")
    assert load(tmp_path / "n1" / "identity", TD).identity.serial != expired
    entries = harness.json("admin", "audit", "list", "--pool", config="eu.toml")["entries"]
    returned = {e["subject"] for e in entries if e.get("action") == "EnrollmentService/Refresh"}
    assert returned == {f"spiffe://eu.{TD}/node/n1", f"spiffe://eu.{TD}/operator/owner"}


@pytest.mark.heavy
def test_banned_node_cannot_return_and_logs_how_to_join_again(
    harness: JoinHarness, tmp_path: Path, log_file: Path
) -> None:
    region = harness.start_region_with_node()
    serial = expire(tmp_path / "n1" / "identity", tmp_path / "eu" / "ca")
    harness.cli(
        "pool", "node", "revoke", "--serial", serial, "--reason", "stolen", config="eu.toml"
    )
    harness.serve_agent(tmp_path / "n1")
    eventually_sync(lambda: "node/n1 is banned" in log_file.read_text(), what="the refusal")
    alarm = (
        r"ALARM: the certificate has expired.*`intertie (admin token create --role node --name n1)`"
    )
    eventually_sync(lambda: re.search(alarm, log_file.read_text()), what="the alarm")
    assert harness.nodes("eu.toml") == []
    command = re.search(alarm, log_file.read_text())
    assert command is not None
    token = harness.cli(*command[1].split(), "-o", "name", config="eu.toml").stdout.strip()
    harness.join_node(token, tmp_path / "n1", region, "n1")
    eventually_sync(lambda: harness.nodes("eu.toml") == ["n1"], what="the node")


def test_region_with_an_expired_ca_logs_how_to_rejoin(
    harness: JoinHarness, tmp_path: Path, log_file: Path
) -> None:
    harness.join_region(
        harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    )
    region = harness.serve_region(tmp_path / "eu")
    eventually_sync(lambda: harness.reachability("eu") == REACHABLE, every_s=0.2, what="eu")
    harness.stop_region(region)
    ca, now = load_authority(tmp_path / "eu" / "ca", TD, "eu"), SystemClock().now()
    then = changed(now, utc_ms=now.utc_ms - REGIONAL_CA_TTL_MS - OUTAGE_MS)
    over = create_regional(harness.pki.root, "eu", then, hosts=("localhost",), key=ca.key)
    write_certificates(tmp_path / "eu" / "ca", over)
    expire(tmp_path / "eu" / "identity", tmp_path / "eu" / "ca")
    region = harness.serve_region(tmp_path / "eu")
    expected = "The certificate of the CA of eu expired"
    eventually_sync(lambda: expected in log_file.read_text(), what="why it is unreachable")
    assert "intertie server rejoin --endpoint HOST:PORT --dir DIR" in log_file.read_text()
    harness.stop_region(region)
    argv = ("server", "rejoin", "--endpoint", harness.endpoint, "--dir", str(tmp_path / "eu"))
    harness.cli(*argv, "--host", "localhost", config="eu.toml")
    harness.serve_region(tmp_path / "eu")
    eventually_sync(lambda: harness.reachability("eu") == REACHABLE, every_s=0.2, what="back")
