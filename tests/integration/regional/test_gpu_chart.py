"""The Helm chart gives the pods that run tasks what NVIDIA's container runtime needs."""

import json
import subprocess
from typing import Any

import pytest
import yaml

from tests.integration.federation.test_console_chart import HELM, ROOT

pytestmark = [pytest.mark.heavy, pytest.mark.skipif(not HELM, reason="Helm is not installed")]
REGION = {"endpoint": "f:1", "tokenSecret": "t", "jurisdiction": "DE", "tariff": "free"}
PILOTS: dict[str, Any] = {"cpu": 1, "memory": "1GiB", "privileged": True}
VALUES = {
    "image": "intertie",
    "region": {"enabled": True, "lending": {"share": 1}, **REGION},
    "pilots": {"enabled": True, "config": PILOTS},
    "agents": {"enabled": True, "tokenSecret": "nodes"},
}


def pods(values: dict[str, Any]) -> list[dict[str, Any]]:
    """Render the chart, and return the pods of the agents and of the region."""
    command = [HELM, "template", str(ROOT / "deploy/helm/intertie"), "-f", "-"]
    text = subprocess.check_output(command, input=json.dumps(VALUES | values), text=True)
    objects = {each["kind"]: each for each in yaml.safe_load_all(text) if each}
    return [objects[kind]["spec"]["template"]["spec"] for kind in ("DaemonSet", "StatefulSet")]


def variables(pod: dict[str, Any]) -> dict[str, str]:
    return {each["name"]: each.get("value") for each in pod["containers"][0]["env"]}


@pytest.mark.parametrize("runtime", ["nvidia", None])
def test_agents_and_pilots_share_one_template(runtime: str | None) -> None:
    agent, region = pods({"runtimeClassName": runtime or ""})
    pilot = json.loads(variables(region)["INTERTIE_REGIONAL_PROVIDERS"])["kubernetes"]

    assert agent.get("runtimeClassName") == pilot["pod"].get("runtimeClassName") == runtime
    assert "runtimeClassName" not in region
    assert variables(agent)["NVIDIA_VISIBLE_DEVICES"] == "all"
    (shm,) = pilot["container"]["volumeMounts"]
    assert shm["mountPath"] == "/dev/shm"
    assert shm in agent["containers"][0]["volumeMounts"]
    assert pilot["pod"]["volumes"] == agent["volumes"][:1]
    assert all(each in agent["containers"][0]["env"] for each in pilot["container"]["env"])


@pytest.mark.parametrize(
    ("path", "names"), [("/data", ["intertie-shm", "own"]), ("/dev/shm", ["own"])]
)
def test_pilots_keep_the_operators_volumes(path: str, names: list[str]) -> None:
    own = {
        "pod": {"volumes": [{"name": "own", "emptyDir": {}}]},
        "container": {"volumeMounts": [{"name": "own", "mountPath": path}]},
    }
    _, region = pods({"pilots": {"enabled": True, "config": PILOTS | own}})
    pilot = json.loads(variables(region)["INTERTIE_REGIONAL_PROVIDERS"])["kubernetes"]

    assert [each["name"] for each in pilot["pod"]["volumes"]] == names
    assert [each["name"] for each in pilot["container"]["volumeMounts"]] == names
