"""A GPU task runs in each mode of the Helm chart, on a node that behaves like one of NVIDIA's."""

import json
import os
import shutil
from collections.abc import Iterator
from typing import Any

import pytest

from edge_agent.devices import compute_check
from tests.support.kubernetes.deployment import (
    NAMESPACE,
    POD_SECURITY,
    TARIFF,
    Deployment,
    deployed_federation,
)
from tests.support.kubernetes.image import PAUSE_IMAGE
from tests.support.kubernetes.nvidia import GPUS, RESOURCE, nvidia_node
from tests.support.waiting import eventually_sync

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.timeout(3600),  # The first test may have to build the image.
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can start Kubernetes"),
]

WAIT_S = 120.0
PILOTS = {
    "cpu": 1,
    "memory": "2GiB",
    "disk": "1GiB",
    "accelerators": "H100:1",
    "max_pilots": 1,
    "idle_timeout": "5s",
    "poll_interval": "1s",
    "environment": {"INTERTIE_AGENT_SANDBOX__MODE": "auto"},
}
RATES = [{"meter": "cpu", "price": 1}, {"meter": "device", "price": 1}]
SCRIPT = """
set -e
python3 compute_check.py nvidia "$1" quick
head -c 100000000 /dev/zero >/dev/shm/more-than-64-MiB
echo "files" /dev/nvidia[0-9]
echo "uuids $NVIDIA_VISIBLE_DEVICES"
"""


@pytest.fixture(scope="module")
def deployment() -> Iterator[Deployment]:
    with deployed_federation() as deployed, nvidia_node(deployed.kubernetes):
        deployed.install_region(PILOTS, TARIFF | {"rates": RATES}, runtimeClassName="nvidia")
        (deployed.directory / "code").mkdir()
        shutil.copy(compute_check.__file__, deployed.directory / "code")
        yield deployed


def run_on_gpus(deployment: Deployment, count: int) -> dict[str, list[str]]:
    """Compute in a task. Return the device `files` that it sees, and the `uuids` that it got."""
    run = {"command": ["sh", "-c", SCRIPT, "sh", str(count)], "workdir": "code", "timeout": "5m"}
    resources = {"cpu": 0.5, "memory": "512MiB", "disk": "64MiB", "shm": "128MiB"}
    spec = {"name": "gpu", "run": run, "resources": resources | {"accelerators": f"H100:{count}"}}
    (deployment.directory / "task.yaml").write_text(json.dumps(spec))
    task = deployment.cli("submit", "task.yaml", "-o", "name", context="ann")
    try:
        deployment.cli("task", "wait", task, "--timeout", f"{WAIT_S:.0f}", context="ann")
    except AssertionError as failure:
        failure.add_note(deployment.cli("task", "logs", task, context="ann"))
        failure.add_note(deployment.operator("intertie", "pool", "node", "list", "-o", "wide"))
        raise
    log = deployment.cli("task", "logs", task, context="ann")
    assert log.count('"status": "passed"') == count, log
    eventually_sync(lambda: not deployment.pilot_pods(), WAIT_S, 1.0, what="idle pilots to end")
    lines = (line.replace(",", " ").split() for line in log.splitlines()[-2:])
    return {name: values for name, *values in lines}


def allow_privileged_pods(deployment: Deployment) -> None:
    label = f"{POD_SECURITY}=privileged"
    deployment.kubernetes.kubectl("label", "--overwrite", "namespace", NAMESPACE, label)


def start_pod(deployment: Deployment, name: str, script: str, **fields: Any) -> str:
    """Start the owner's pod with one GPU, and return what its script has printed."""
    container = {
        "name": name,
        "image": PAUSE_IMAGE,
        "command": ["sh", "-c", f"{script}; exec sleep 3600"],
        "resources": {"limits": {RESOURCE: 1}},
    }
    spec = {"containers": [container], "terminationGracePeriodSeconds": 0, **fields}
    kubernetes = deployment.kubernetes
    kubernetes.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
    kubernetes.kubectl("wait", f"pod/{name}", "--for=condition=Ready", "--timeout=120s")
    return eventually_sync(lambda: kubernetes.kubectl("logs", name).strip())


def test_a_pod_without_the_runtime_class_gets_no_driver(deployment: Deployment) -> None:
    printed = start_pod(deployment, "plain", "echo /dev/nvidia* /usr/lib/nvidia/*")
    deployment.kubernetes.kubectl("delete", "pod/plain")

    assert printed == "/dev/nvidia* /usr/lib/nvidia/*"


def test_a_pilot_computes_on_its_gpu(deployment: Deployment) -> None:
    seen = run_on_gpus(deployment, 1)

    (gpu,) = (gpu for gpu in GPUS if [gpu.uuid] == seen["uuids"])
    assert seen["files"] == [f"/dev/nvidia{gpu.minor}"]


def test_a_privileged_pilot_leaves_the_gpus_of_other_pods_alone(deployment: Deployment) -> None:
    allow_privileged_pods(deployment)
    deployment.install(NAMESPACE, {"pilots": {"config": {"privileged": True}}})
    taken = {start_pod(deployment, name, "echo $NVIDIA_VISIBLE_DEVICES") for name in ("a", "b")}
    try:
        seen = run_on_gpus(deployment, 1)
    finally:
        deployment.kubernetes.kubectl("delete", "pod/a", "pod/b")

    (free,) = (gpu for gpu in GPUS if gpu.uuid not in taken)
    assert seen == {"uuids": [free.uuid], "files": [f"/dev/nvidia{free.minor}"]}


def test_a_permanent_agent_offers_all_gpus_of_its_node(deployment: Deployment) -> None:
    allow_privileged_pods(deployment)
    deployment.kubernetes.kubectl("label", "node", "node", "intertie.io/agent=true")
    token = deployment.operator("intertie", "admin", "token", "create", "--role=node", "-o", "name")
    deployment.secret(NAMESPACE, "nodes", f"--from-literal=token={token}")
    deployment.install(NAMESPACE, {"agents": {"enabled": True, "tokenSecret": "nodes"}})
    try:
        nodes = ("intertie", "pool", "node", "list")
        eventually_sync(lambda: " REACHABLE" in deployment.operator(*nodes), WAIT_S, 2.0)
        seen = run_on_gpus(deployment, len(GPUS))
    finally:
        deployment.install(NAMESPACE, {"agents": {"enabled": False}})

    assert sorted(seen["uuids"]) == [gpu.uuid for gpu in GPUS]
