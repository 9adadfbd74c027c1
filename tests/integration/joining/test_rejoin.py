"""Rejoining with the log key, cordons, drains and intermediate CAs."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from unittest.mock import ANY

import pytest

from intertie.identity.load import load
from regional.app import Application
from tests.support.joining_harness import JoinHarness
from tests.support.waiting import eventually_sync


def attached(harness: JoinHarness, directory: Path) -> Application:
    """Join and start a region, which registers its log key with the federation."""
    name = directory.name
    harness.join_region(harness.token("region", "--region", name, "--pre-approved"), directory)
    region = harness.serve_region(directory)
    eventually_sync(lambda: harness.reachability(name) == "REACHABILITY_REACHABLE", what=name)
    return region


def rejoin(harness: JoinHarness, directory: Path, expect: int = 0, host: str = "localhost") -> str:
    argv = (
        "server",
        "rejoin",
        "--endpoint",
        harness.endpoint,
        "--dir",
        str(directory),
        "--host",
        host,
    )
    return str(harness.cli(*argv, config="eu.toml", expect=expect).output)


def test_region_that_lost_its_ca_rejoins_with_its_log_key(
    harness: JoinHarness, tmp_path: Path
) -> None:
    region = attached(harness, tmp_path / "eu")
    harness.stop_region(region)
    (tmp_path / "eu" / "ca" / "ca-key.pem").unlink()
    shutil.rmtree(tmp_path / "eu" / "identity")
    wider = rejoin(harness, tmp_path / "eu", expect=6, host="gw.bank.example")
    assert "was not approved for gw.bank.example" in wider, "a rejoin must not add hosts"
    assert "has a new CA certificate" in rejoin(harness, tmp_path / "eu")
    harness.serve_region(tmp_path / "eu")
    eventually_sync(lambda: harness.reachability("eu") == "REACHABILITY_REACHABLE", what="eu")


@pytest.mark.heavy
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change owners")
def test_rejoin_with_sudo_has_only_the_rights_of_the_regions_user(harness: JoinHarness) -> None:
    with tempfile.TemporaryDirectory() as parent:
        Path(parent).chmod(0o755)
        directory = Path(parent, "eu")
        victim = Path(parent, "victim")
        victim.mkdir(mode=0o755)
        harness.stop_region(attached(harness, directory))
        (directory / "ca" / "ca-key.pem").unlink()
        shutil.rmtree(directory / "identity")
        for path in (directory, *directory.rglob("*")):
            os.chown(path, 4321, 4321)
        # In its own process, because the change of user would also apply to the federation.
        argv = [sys.executable, "-m", "intertie.cli", "server", "rejoin", "--host=localhost"]
        argv += [f"--endpoint={harness.endpoint}", f"--dir={directory}"]

        (directory / "identity").symlink_to(victim)
        refused = subprocess.run(argv, capture_output=True, text=True, check=False)
        assert not list(victim.iterdir())
        assert "user with ID 4321" in refused.stderr

        (directory / "identity").unlink()
        subprocess.run(argv, check=True)
        assert {path.stat().st_uid for path in directory.rglob("*")} == {4321}


def test_join_and_rejoin_print_only_json_to_stdout(harness: JoinHarness, tmp_path: Path) -> None:
    directory, as_json = tmp_path / "eu", ("-o", "json")
    token = harness.token("region", "--region", "eu", "--pre-approved")
    checked = harness.join_region(token, directory, "--check", *as_json)
    assert json.loads(checked.stdout) == {"role": "region", "joined": False}
    joined = harness.join_region(token, directory, *as_json)
    assert json.loads(joined.stdout) == {"role": "region", "joined": True, "ports": ANY}
    region = harness.serve_region(directory)
    eventually_sync(lambda: harness.reachability("eu") == "REACHABILITY_REACHABLE", what="eu")
    harness.use_region_address("eu", region)
    node = ("--endpoint", region.join_address, "--dir", str(tmp_path / "n1"), "--node", "n1")
    token = harness.token("node", config="eu.toml")
    assert harness.json("join", token, *node, config="n1.toml") == {
        "role": "node",
        "joined": True,
        "ports": ANY,
    }
    user = harness.join(harness.token("client", "--project", "demo", "--name", "ann"), *as_json)
    assert json.loads(user.stdout)["joined"]
    argv = ("server", "rejoin", "--endpoint", harness.endpoint, "--dir", str(directory))
    assert harness.json(*argv, config="eu.toml") == {"region": "eu", "directory": str(directory)}


def test_rejoin_with_a_wrong_log_key_is_rejected(harness: JoinHarness, tmp_path: Path) -> None:
    harness.stop_region(attached(harness, tmp_path / "eu"))
    log_key = tmp_path / "eu" / "state" / "keys" / "log.key"
    log_key.write_text("11" * 32)
    before = load(tmp_path / "eu" / "identity", "intertie.example").identity.serial
    assert "not signed by the newest log key of eu" in rejoin(harness, tmp_path / "eu", expect=6)
    assert load(tmp_path / "eu" / "identity", "intertie.example").identity.serial == before


def test_region_that_left_cannot_rejoin_with_its_log_key(
    harness: JoinHarness, tmp_path: Path
) -> None:
    attached(harness, tmp_path / "eu")
    argv = ("region", "drain", "eu", "--reason", "end of lease", "--leave")
    assert harness.json(*argv)["state"] == "DRAIN_STATE_DONE"
    eventually_sync(lambda: harness.reachability("eu") != "REACHABILITY_REACHABLE", what="gone")
    assert "eu left the federation" in rejoin(harness, tmp_path / "eu", expect=6)
    token = harness.token("region", "--region", "eu", "--pre-approved")
    harness.join_region(token, tmp_path / "eu")
    eventually_sync(lambda: harness.reachability("eu") == "REACHABILITY_REACHABLE", what="back")


def test_operator_can_cordon_only_its_own_region(harness: JoinHarness, tmp_path: Path) -> None:
    attached(harness, tmp_path / "eu")
    attached(harness, tmp_path / "us")
    own = harness.json("region", "cordon", "eu", "--reason", "cooling", config="eu.toml")
    assert (own["state"], own["state_reason"]) == ("REGION_STATE_CORDONED", "cooling")
    assert own["state_actor"] == "spiffe://eu.intertie.example/operator/owner"
    result = harness.cli("region", "cordon", "us", "--reason", "x", config="eu.toml", expect=6)
    assert "it is limited to regions/eu" in result.output
    harness.cli("region", "remove", "eu", "--reason", "x", "--yes", config="eu.toml", expect=6)
    harness.cli("region", "uncordon", "eu", "--reason", "cool again", config="eu.toml")


def test_drain_waits_for_guests_and_can_be_cancelled(harness: JoinHarness, tmp_path: Path) -> None:
    region = attached(harness, tmp_path / "eu")
    harness.use_region_address("eu", region)
    harness.join_node(harness.token("node", config="eu.toml"), tmp_path / "n1", region, "n1")
    harness.serve_agent(tmp_path / "n1")
    eventually_sync(lambda: harness.nodes("eu.toml") == ["n1"], what="the node")
    harness.join(harness.token("client", "--project", "demo", "--name", "ann"), config="ann.toml")
    task = tmp_path / "task.yaml"
    task.write_text(
        'name: long\nrun: {command: ["sleep", "600"]}\n'
        "resources: {cpu: 0.1, memory: 64MiB, disk: 64MiB}\n"
    )
    harness.cli("submit", str(task), config="ann.toml")
    eventually_sync(lambda: harness.task_state("long") == "TASK_STATE_RUNNING", what="the task")
    started = harness.json("region", "drain", "eu", "--reason", "repairs", "--no-wait")
    assert (started["state"], started["guests"]) == ("DRAIN_STATE_RUNNING", 1)
    assert started["guests_waited_for"] == 1
    result = harness.cli("region", "drain", "eu", "--reason", "again", "--no-wait", expect=7)
    assert "is being drained" in result.output
    cancelled = harness.cli("region", "drain", "eu", "--cancel", "--reason", "not today")
    assert "CANCELLED" in cancelled.stdout
    assert "1 of 1" not in cancelled.stdout, "a cancelled drain shows no count"
    assert "next: intertie region uncordon eu --reason" in cancelled.stderr
    assert started["name"] in cancelled.stdout
    [listed] = harness.json("region", "show", "regions/eu")["drains"]
    assert listed["state"] == "DRAIN_STATE_CANCELLED"
    assert harness.task_state("long") == "TASK_STATE_RUNNING"
    harness.json("region", "uncordon", "eu", "--reason", "goes on")
    harness.json("region", "drain", "eu", "--reason", "now", "--no-wait", "--deadline", "100ms")
    eventually_sync(lambda: harness.task_state("long") == "TASK_STATE_PENDING", what="evicted")
    drained = harness.json("region", "show", "eu", "--wait")["drains"][0]
    assert drained["state"] == "DRAIN_STATE_DONE"
    result = harness.cli("region", "show", "eo", expect=3)
    assert "the nearest is eu" in result.output
    result = harness.cli("region", "remove", "eu", "--reason", "x", expect=2)
    assert "Add --yes" in result.output
    cordoned = harness.json("region", "cordon", "eu", "--reason", "upgrade", "--for", "2h")
    assert cordoned["until_time"]
    harness.cli("task", "cancel", "long", config="ann.toml")


@pytest.mark.parametrize("harness", ["intermediate"], indirect=True)
def test_intermediate_ca_issues_certificates_without_the_root(
    harness: JoinHarness, tmp_path: Path
) -> None:
    attached(harness, tmp_path / "eu")
    harness.join(harness.token("client", "--project", "demo", "--name", "ann"), config="ann.toml")
    assert harness.json("auth", "whoami", config="ann.toml")["project"] == "demo"


def test_intermediate_ca_can_be_created_manually(harness: JoinHarness, tmp_path: Path) -> None:
    argv = ("admin", "ca", "init", str(tmp_path / "signer"), "--intermediate", "--root")
    harness.cli(*argv, str(tmp_path / "ca"))
    assert (tmp_path / "signer" / "chain.pem").read_text().count("BEGIN") == 1
    harness.cli("admin", "ca", "init", str(tmp_path / "x"), "--intermediate", expect=2)
