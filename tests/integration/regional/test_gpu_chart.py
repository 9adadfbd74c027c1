"""The Helm chart gives the pods that run tasks what NVIDIA's container runtime needs."""

import json
import subprocess

import pytest
import yaml

from tests.integration.federation.test_console_chart import HELM, ROOT

pytestmark = [pytest.mark.heavy, pytest.mark.skipif(not HELM, reason="Helm is not installed")]
REGION = {"endpoint": "f:1", "tokenSecret": "t", "jurisdiction": "DE", "tariff": "free"}
VALUES = {
    "image": "intertie",
    "region": {"enabled": True, "lending": {"share": 1}, **REGION},
    "pilots": {"enabled": True, "config": {"cpu": 1, "memory": "1GiB", "privileged": True}},
    "agents": {"enabled": True, "tokenSecret": "nodes"},
}


@pytest.mark.parametrize("runtime", ["nvidia", None])
def test_agents_and_pilots_get_the_runtime_class(runtime: str | None) -> None:
    values = json.dumps(VALUES | {"runtimeClassName": runtime or ""})
    command = [HELM, "template", str(ROOT / "deploy/helm/intertie"), "-f", "-"]
    rendered = yaml.safe_load_all(subprocess.check_output(command, input=values, text=True))
    objects = {each["kind"]: each for each in rendered if each}
    agent, region = (objects[k]["spec"]["template"]["spec"] for k in ("DaemonSet", "StatefulSet"))
    agent_env, region_env = (
        {each["name"]: each.get("value") for each in pod["containers"][0]["env"]}
        for pod in (agent, region)
    )
    pilot = json.loads(region_env["INTERTIE_REGIONAL_PROVIDERS"])["kubernetes"]["pod"]

    assert agent.get("runtimeClassName") == pilot.get("runtimeClassName") == runtime
    assert "runtimeClassName" not in region
    assert agent_env["NVIDIA_VISIBLE_DEVICES"] == "all"
    assert {"name": "shm", "mountPath": "/dev/shm"} in agent["containers"][0]["volumeMounts"]
