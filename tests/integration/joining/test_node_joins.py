"""A region and an agent join with tokens, and the agent runs a task."""

from pathlib import Path

from tests.support.joining_harness import JoinHarness
from tests.support.waiting import eventually_sync

TASK = (
    'name: hello\nrun: {{command: ["true"]}}\nresources: {{cpu: 0.1, memory: 64MiB, disk: 64MiB}}\n'
)


def test_region_and_agent_join_and_run_a_task(harness: JoinHarness, tmp_path: Path) -> None:
    harness.join_region(
        harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    )
    region = harness.serve_region(tmp_path / "eu")
    eventually_sync(lambda: harness.reachability("eu") == "REACHABILITY_REACHABLE", what="eu")
    harness.use_region_address("eu", region)
    node_token = harness.token("node", "--max-uses", "2", config="eu.toml")
    harness.join_node(node_token, tmp_path / "n1", region, "n1")
    [absent] = harness.json("pool", "node", "list", config="eu.toml")["nodes"]
    assert (absent["name"], absent["reachability"]) == ("nodes/n1", "REACHABILITY_UNKNOWN")
    assert harness.nodes("eu.toml") == []
    harness.serve_agent(tmp_path / "n1")
    eventually_sync(lambda: harness.nodes("eu.toml") == ["n1"], what="the node")
    harness.join(harness.token("client", "--project", "demo", "--name", "ann"), config="ann.toml")
    assert harness.json("auth", "whoami", config="ann.toml")["project"] == "demo"
    task = tmp_path / "task.yaml"
    task.write_text(TASK.format())
    harness.cli("submit", str(task), "--wait", config="ann.toml")


def test_commands_accept_the_names_that_lists_show(harness: JoinHarness, tmp_path: Path) -> None:
    harness.join_region(harness.token("region", "--region", "eu"), tmp_path / "eu", "--no-wait")
    [request] = harness.json("region", "list")["joins"]
    harness.cli("region", "approve", request["name"])
    harness.join_region(
        harness.token("region", "--region", "us", "--pre-approved"), tmp_path / "us"
    )
    region = harness.serve_region(tmp_path / "us")
    eventually_sync(lambda: harness.reachability("us") == "REACHABILITY_REACHABLE", what="us")
    for listed in harness.json("region", "list")["regions"]:
        assert harness.json("region", "show", listed["name"])["name"] == listed["name"]
    harness.cli("region", "rtt", "--from", "regions/us")
    harness.use_region_address("us", region)
    harness.join_node(harness.token("node", config="us.toml"), tmp_path / "n1", region, "n1")
    harness.serve_agent(tmp_path / "n1")
    eventually_sync(lambda: harness.nodes("us.toml") == ["n1"], what="the node")
    [node] = harness.json("pool", "node", "list", config="us.toml")["nodes"]
    assert (
        harness.json("pool", "node", "show", node["name"], config="us.toml")["name"] == "nodes/n1"
    )
    [token] = harness.json("admin", "token", "list", config="us.toml")["tokens"]
    harness.cli("admin", "token", "revoke", token["name"], "--reason", "used", config="us.toml")
