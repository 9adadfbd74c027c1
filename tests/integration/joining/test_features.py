"""`intertie join` turns features on and off, and lists the ports to open."""

import os
import socket
from pathlib import Path

import pytest

from devcluster.ports import free_ports
from edge_agent.config import Config as AgentConfig
from regional.config import Config as RegionalConfig
from serverlib.config import load
from serverlib.setup import features
from tests.support.joining_harness import JoinHarness


def listed_ports(harness: JoinHarness, directory: Path, *options: str) -> list[str]:
    result = harness.json("join", "--dir", str(directory), *options)
    return [f"{port['ports']}/{port['protocol']}" for port in result["ports"]]


def test_region_changes_features_and_keeps_edits(harness: JoinHarness, tmp_path: Path) -> None:
    token, eu = harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    assert "7174/tcp" in harness.join_region(token, eu, "--gateway").stdout
    file = eu / "config.toml"
    edits = '\n[timing]\nkill = "5s"  # our disks are fast\n'
    file.write_text(file.read_text() + edits)
    file.chmod(0o640)

    listed_ports(harness, eu, "--gateway-advertise", "nat.example.net:443")
    listed = listed_ports(harness, eu, "--services", "--beacon")
    assert listed[2:] == ["7173/udp", "7174/tcp", "7175/tcp", "7177/tcp"]
    config = load(RegionalConfig, file=file, environment={})
    assert config.gateway.advertise == "nat.example.net:443"
    assert config.beacon.advertise == "nat.example.net:7173"
    assert edits in file.read_text()
    assert file.stat().st_mode & 0o777 == 0o640

    before = file.read_text()
    for options, message in (
        (("--services-listen", config.gateway.listen), "is also used by gateway.listen"),
        (("--gateway-listen", "7174"), "is not HOST:PORT"),
        (("--services", "--no-gateway"), "needs the gateway"),
        (("--beacon-advertise", "0.0.0.0:7173"), "that others can connect to"),
        (("--coordinates", "91,0"), "is not latitude,longitude"),
        (("--gangs",), "has no effect for a region"),
        (("--lend", "5%"), "has no effect without a token"),
    ):
        assert message in harness.cli("join", "--dir", str(eu), *options, expect=2).stderr
    assert file.read_text() == before

    assert listed_ports(harness, eu, "--no-gateway", "--no-beacon") == [*listed[:2], "7177/tcp"]
    assert not load(RegionalConfig, file=file, environment={}).gateway.services_listen


def test_new_region_gets_a_gateway_and_a_beacon_or_is_told_why_not(
    harness: JoinHarness, tmp_path: Path
) -> None:
    token, eu = harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    port = free_ports(4)[0]
    options = ("--listen", f"127.0.0.1:{port}", "--coordinates", "50.11,8.68")
    with socket.create_server(("127.0.0.1", port + 3)):
        joined = harness.join_region(token, eu, *options)
        assert "the gateway stays off" in joined.stderr
        assert "--gateway-listen" in joined.stderr
        assert "without a gateway, the region gets no tasks whose data" in joined.stdout
    config = load(RegionalConfig, file=eu / "config.toml", environment={})
    assert (config.beacon.advertise, config.coordinates) == (f"localhost:{port + 2}", "50.11,8.68")

    harness.join_region(token, eu, *options)
    assert f"{port + 3}/tcp" not in listed_ports(harness, eu), "only an option opens a port now"
    with socket.create_server(("127.0.0.1", port + 3)):
        assert "may not start" in harness.cli("join", "--dir", str(eu), "--gateway").stderr
    assert f"{port + 3}/tcp" in listed_ports(harness, eu)


@pytest.mark.parametrize(
    ("host", "federation", "is_on"),
    [
        ("eu.example.net", "fed.example.net", True),
        ("localhost", "127.0.0.1", True),
        ("localhost", "fed.example.net", False),
        ("0.0.0.0", "localhost", False),
    ],
)
def test_defaults_need_a_host_that_others_can_use(host: str, federation: str, is_on: bool) -> None:
    port = free_ports(4)[0]
    current = {
        "listen": f"127.0.0.1:{port}",
        "enrollment.endpoints": [f"{host}:{port}"],
        "federation.endpoints": [f"{federation}:7443"],
    }
    warnings: list[str] = []
    chosen = features.MemberFeatures().for_new_region(current, warnings.append)
    assert (chosen.gateway, chosen.beacon, not warnings) == (is_on, is_on, is_on)

    behind_nat = features.MemberFeatures(gateway_advertise="nat.example.net:443")
    settings = behind_nat.for_new_region(current, warnings.append).region_settings(current)
    assert settings["beacon.advertise"] == f"nat.example.net:{port + 2}"


def test_node_never_gets_the_host_network_unasked(
    harness: JoinHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    problems = {"sandbox": "", "veth": "the agent is not root"}
    monkeypatch.setattr(features, "host_problems", lambda: problems)
    monkeypatch.setattr(features, "veth_problem", lambda: problems["veth"])
    region, node = harness.start_region_with_node(), tmp_path / "n2"
    token = harness.token("node", config="eu.toml")
    join = ("join", token, "--endpoint", region.join_address, "--dir", str(node), "--node", "n2")
    refused = harness.cli(*join, "--gangs", expect=2).stderr
    assert "not root" in refused
    assert "--gang-host-network" in refused
    assert not node.exists()

    harness.cli(*join, "--gangs", "--gang-host-network", "--services", "--address", "10.1.0.2")
    config = load(AgentConfig, file=node / "config.toml", environment={})
    assert (config.address, config.sandbox.gang_host_network) == ("10.1.0.2", True)
    assert {"7176/tcp", "30000-60999/tcp"} <= set(listed_ports(harness, node))

    problems["veth"] = ""
    listed = listed_ports(harness, node, "--gangs", "--no-gang-host-network", "--no-services")
    assert listed == (["61000-65535/tcp", "61000-65535/udp"] if os.geteuid() == 0 else [])
