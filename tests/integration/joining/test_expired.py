"""Recovery from certificates that expired during an outage."""

import re
from pathlib import Path

from intertie.clock import SystemClock
from intertie.enrollment.pending_key import load_or_create_key
from intertie.pki.authority import create_regional
from intertie.pki.ca_files import load_authority, write_certificates
from intertie.pki.issue import issue
from intertie.pki.load import KEY, load, write_identity
from intertie.pki.profile import REGIONAL_CA_TTL_MS
from intertie.pki.spiffe import SERVING_ROLES, parse
from intertie.values import changed
from tests.support.joining_harness import JoinHarness
from tests.support.waiting import eventually_sync

TD = "intertie.example"
OUTAGE_MS = 3 * 86_400_000
REACHABLE = "REACHABILITY_REACHABLE"


def expire(identity: Path, ca: Path) -> str:
    """Install a certificate that was issued three days ago, and return its serial."""
    own = load(identity, TD).identity
    now, (key, _) = SystemClock().now(), load_or_create_key(identity / KEY)
    then = changed(now, utc_ms=now.utc_ms - OUTAGE_MS)
    hosts = ("localhost",) if own.role in SERVING_ROLES else ()
    issued = issue(
        load_authority(ca, TD, "eu"), parse(str(own), TD), key.public_key(), then, hosts=hosts
    )
    write_identity(identity, key, issued)
    return load(identity, TD).identity.serial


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


def test_node_with_an_expired_certificate_logs_how_to_rejoin(
    harness: JoinHarness, tmp_path: Path, log_file: Path
) -> None:
    harness.join_region(
        harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    )
    region = harness.serve_region(tmp_path / "eu")
    harness.use_region_address("eu", region)
    harness.join_node(harness.token("node", config="eu.toml"), tmp_path / "n1", region, "n1")
    expire(tmp_path / "n1" / "identity", tmp_path / "eu" / "ca")
    harness.serve_agent(tmp_path / "n1")
    alarm = r"ALARM: the certificate has expired.*`intertie (token create --role node --name n1)`"
    eventually_sync(lambda: re.search(alarm, log_file.read_text()), what="the alarm")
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
    assert "intertie rejoin --endpoint HOST:PORT --dir DIR" in log_file.read_text()
    harness.stop_region(region)
    argv = ("rejoin", "--endpoint", harness.endpoint, "--dir", str(tmp_path / "eu"))
    harness.cli(*argv, "--host", "localhost", config="eu.toml")
    harness.serve_region(tmp_path / "eu")
    eventually_sync(lambda: harness.reachability("eu") == REACHABLE, every_s=0.2, what="back")
