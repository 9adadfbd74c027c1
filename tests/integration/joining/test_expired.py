"""A certificate that ended during an outage: who holds a CA renews itself, others are told how."""

import re
from pathlib import Path

from intertie.clock import SystemClock
from intertie.enrollment.pending_key import key_at
from intertie.pki.authority import create_regional
from intertie.pki.ca_files import load_authority, write_certificates
from intertie.pki.issue import issue
from intertie.pki.load import KEY, load, write_identity
from intertie.pki.profile import REGIONAL_CA_LIFE_MS
from intertie.pki.spiffe import SERVING_ROLES, parse
from intertie.values import changed
from tests.support.joining_harness import Place
from tests.support.waiting import eventually_sync

TD = "intertie.example"
OUTAGE_MS = 3 * 86_400_000
REACHABLE = "REACHABILITY_REACHABLE"


def expire(identity: Path, ca: Path) -> str:
    """Put the certificate there that an outage of three days leaves; returns its serial."""
    own = load(identity, TD).identity
    now, (key, _) = SystemClock().now(), key_at(identity / KEY)
    then = changed(now, utc_ms=now.utc_ms - OUTAGE_MS)
    hosts = ("localhost",) if own.role in SERVING_ROLES else ()
    issued = issue(
        load_authority(ca, TD, "eu"), parse(str(own), TD), key.public_key(), then, hosts=hosts
    )
    write_identity(identity, key, issued)
    return load(identity, TD).identity.serial


def test_a_region_whose_certificate_ended_while_it_was_down_renews_itself_and_attaches(
    place: Place, tmp_path: Path
) -> None:
    place.join_region(place.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu")
    place.stop_region(place.serve_region(tmp_path / "eu"))
    ended = expire(tmp_path / "eu" / "identity", tmp_path / "eu" / "ca")
    place.serve_region(tmp_path / "eu")
    eventually_sync(lambda: place.reachability("eu") == REACHABLE, every_s=0.2, what="eu")
    assert load(tmp_path / "eu" / "identity", TD).identity.serial != ended


def test_a_node_whose_certificate_ended_while_it_was_off_is_told_how_it_joins_again(
    place: Place, tmp_path: Path, log_file: Path
) -> None:
    place.join_region(place.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu")
    region = place.serve_region(tmp_path / "eu")
    place.use_region_address("eu", region)
    place.join_node(place.token("node", config="eu.toml"), tmp_path / "n1", region, "n1")
    expire(tmp_path / "n1" / "identity", tmp_path / "eu" / "ca")
    place.serve_agent(tmp_path / "n1")
    alarm = r"ALARM: the certificate has ended.*`intertie (token create --role node --name n1)`"
    eventually_sync(lambda: re.search(alarm, log_file.read_text()), what="the alarm")
    command = re.search(alarm, log_file.read_text())
    assert command is not None
    token = place.cli(*command[1].split(), "-o", "name", config="eu.toml").stdout.strip()
    place.join_node(token, tmp_path / "n1", region, "n1")
    eventually_sync(lambda: place.nodes("eu.toml") == ["n1"], what="the node")


def test_a_region_whose_ca_ended_is_told_to_rejoin_and_comes_back(
    place: Place, tmp_path: Path, log_file: Path
) -> None:
    place.join_region(place.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu")
    region = place.serve_region(tmp_path / "eu")
    eventually_sync(lambda: place.reachability("eu") == REACHABLE, every_s=0.2, what="eu")
    place.stop_region(region)
    ca, now = load_authority(tmp_path / "eu" / "ca", TD, "eu"), SystemClock().now()
    then = changed(now, utc_ms=now.utc_ms - REGIONAL_CA_LIFE_MS - OUTAGE_MS)
    over = create_regional(place.pki.root, "eu", then, hosts=("localhost",), key=ca.key)
    write_certificates(tmp_path / "eu" / "ca", over)
    expire(tmp_path / "eu" / "identity", tmp_path / "eu" / "ca")
    region = place.serve_region(tmp_path / "eu")
    told = "The certificate of the CA of eu ended"
    eventually_sync(lambda: told in log_file.read_text(), what="why it is unreachable")
    assert "intertie rejoin --endpoint HOST:PORT --dir DIR" in log_file.read_text()
    place.stop_region(region)
    argv = ("rejoin", "--endpoint", place.endpoint, "--dir", str(tmp_path / "eu"))
    place.cli(*argv, "--host", "localhost", config="eu.toml")
    place.serve_region(tmp_path / "eu")
    eventually_sync(lambda: place.reachability("eu") == REACHABLE, every_s=0.2, what="back")
