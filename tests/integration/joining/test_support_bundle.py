"""A support bundle describes a service, and has none of the secrets that were planted in it."""

import json
import subprocess
from pathlib import Path

from intertie.transport.versions import software
from tests.support.joining_harness import JoinHarness
from tests.support.waiting import eventually_sync

SECRET = "hunter2x9"
SETTINGS = f"""
[providers.hpc]
kind = "slurm"
setup = "export HF={SECRET}"
environment = {{ {SECRET} = "x", listen = "{SECRET}" }}
[etcd]
endpoints = ["https://root:{SECRET}@etcd:2379"]
[future]
setting = "{SECRET}"
pin = 918273645
"""
TRACEBACK = f"""Traceback (most recent call last):
  File "/opt/intertie/lib/regional/app.py", line 77, in start
    connect("{SECRET}")
  File "/{SECRET}.py", line 1, in {SECRET}
ValueError: {SECRET}
{SECRET}: more
"""
RECORDS = (
    {"event": "store unavailable", "node": "n1", "error": f"No space left on device: {SECRET}"},
    {"event": f"GET https://s3/bucket?signature={SECRET}", SECRET: 1, "exception": TRACEBACK},
    {"peer": f"postgresql://u:{SECRET}@db", "reason": SECRET, "runs": [SECRET], "key": {SECRET: 1}},
)


def test_bundle_is_useful_and_has_no_secrets(harness: JoinHarness, tmp_path: Path) -> None:
    region = harness.start_region_with_node()
    harness.serve_agent(tmp_path / "n1")
    eventually_sync(lambda: harness.nodes("eu.toml") == ["n1"], what="the node")
    token = harness.token("node", config="eu.toml")
    config, log, out = tmp_path / "eu" / "config.toml", tmp_path / "eu.log", tmp_path / "out.tgz"
    config.write_text(config.read_text() + SETTINGS)
    lines = map(json.dumps, (dict(region.ports), *RECORDS, {"subject": token}))
    log.write_text("\n".join((*lines, f"task output: {SECRET}", f'"{SECRET}"')))

    options = ("--config", str(config), "--log", str(log), "--out", str(out))
    assert not harness.json("server", "support-bundle", *options, config="eu.toml")["notes"]
    subprocess.run(["tar", "-xf", out, "-C", tmp_path], check=True)
    files = {path.name: path.read_text() for path in (tmp_path / "intertie-support").iterdir()}

    log_key = (tmp_path / "eu" / "state" / "keys" / "log.key").read_text().strip()
    for secret in (SECRET, "918273645", "PRIVATE KEY", token, log_key):
        assert not [name for name, text in files.items() if secret in text], secret
    assert json.loads(files["config.json"])["region"] == "eu"
    assert json.loads(files["host.json"])["packages"]["intertie"] == software()
    assert "spiffe://eu.intertie.example/scheduler" in files["certificates.json"]
    assert "intertie_build_info" in files["metrics.txt"]
    assert f"{software()} on 1 node" in files["status.json"]
    for kept in ("store unavailable", '"n1"', "No space left", "regional/app.py:77", "ValueError"):
        assert kept in files["service.log"]

    harness.stop_region(region)
    stopped = harness.json(
        "--retry-timeout", "1s", "server", "support-bundle", *options, config="eu.toml"
    )
    assert "service.log" in stopped["contents"]
    assert len(stopped["notes"]) == 2


def test_versions_of_regions_and_nodes_are_shown(harness: JoinHarness, tmp_path: Path) -> None:
    harness.start_region_with_node()
    harness.serve_agent(tmp_path / "n1")
    eventually_sync(lambda: harness.nodes("eu.toml") == ["n1"], what="the node")
    [node] = harness.json("pool", "node", "list", config="eu.toml")["nodes"]
    assert node["version"] == software()

    def region_version() -> list[str]:
        conditions = harness.json("status")["conditions"]
        return [each["have"] for each in conditions if each["name"] == "version"]

    assert eventually_sync(region_version) == [software()]
