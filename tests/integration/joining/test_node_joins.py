"""A region and its agent join live by tokens, and the agent runs a task."""

from pathlib import Path

from tests.support.joining_harness import Place
from tests.support.waiting import eventually_sync

TASK = (
    'name: hello\nrun: {{command: ["true"]}}\nresources: {{cpu: 0.1, memory: 64MiB, disk: 64MiB}}\n'
)


def test_a_region_and_its_agent_join_by_tokens_and_run_a_task(place: Place, tmp_path: Path) -> None:
    place.join_region(place.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu")
    region = place.serve_region(tmp_path / "eu")
    eventually_sync(lambda: place.reachability("eu") == "REACHABILITY_REACHABLE", what="eu")
    place.use_region_address("eu", region)
    node_token = place.token("node", "--max-uses", "2", config="eu.toml")
    place.join_node(node_token, tmp_path / "n1", region, "n1")
    place.serve_agent(tmp_path / "n1")
    eventually_sync(lambda: place.nodes("eu.toml") == ["n1"], what="the node")
    place.join(place.token("client", "--project", "demo", "--name", "ann"), config="ann.toml")
    assert place.json("whoami", config="ann.toml")["project"] == "demo"
    task = tmp_path / "task.yaml"
    task.write_text(TASK.format())
    place.cli("submit", str(task), "--wait", config="ann.toml")


def test_every_command_takes_the_names_that_the_lists_show(place: Place, tmp_path: Path) -> None:
    place.join_region(place.token("region", "--region", "eu"), tmp_path / "eu", "--no-wait")
    [asked] = place.json("region", "requests")["joins"]
    place.cli("region", "approve", asked["name"])
    place.join_region(place.token("region", "--region", "us", "--pre-approved"), tmp_path / "us")
    region = place.serve_region(tmp_path / "us")
    eventually_sync(lambda: place.reachability("us") == "REACHABILITY_REACHABLE", what="us")
    for listed in place.json("region", "list")["regions"]:
        assert place.json("region", "show", listed["name"])["name"] == listed["name"]
    place.cli("region", "rtt", "--from", "regions/us")
    place.use_region_address("us", region)
    place.join_node(place.token("node", config="us.toml"), tmp_path / "n1", region, "n1")
    place.serve_agent(tmp_path / "n1")
    eventually_sync(lambda: place.nodes("us.toml") == ["n1"], what="the node")
    [node] = place.json("node", "list", config="us.toml")["nodes"]
    assert place.json("node", "show", node["name"], config="us.toml")["name"] == "nodes/n1"
    [token] = place.json("token", "list", config="us.toml")["tokens"]
    place.cli("token", "revoke", token["name"], "--reason", "used", config="us.toml")
