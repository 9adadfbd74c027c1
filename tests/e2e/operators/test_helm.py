"""One federation with a region of plain agents, one on Slurm and one on Kubernetes.

The Helm chart installs the federation and the region on Kubernetes. The tests share all of it.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
import tomli_w

from devcluster.cluster import supervisor_pids
from devcluster.ports import free_ports
from intertie.formats.specfile import load_spec
from tests.support.kubernetes.deployment import (
    JURISDICTION,
    NAMESPACE,
    POD_SECURITY,
    REGION,
    TARIFF,
    Deployment,
    deployed_federation,
)
from tests.support.kubernetes.image import PAUSE_IMAGE, ROOT
from tests.support.slurm import NODES, running_slurm
from tests.support.waiting import eventually_sync
from tools.environment import ML_VENV

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.timeout(3600),  # The first test may have to build the image.
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can start Kubernetes and Slurm"),
]

WAIT_S = 300.0
ML = Path(os.environ.get("INTERTIE_TEST_ML_PYTHON", ML_VENV / "bin" / "python")).parents[1]
VOLUMES = {"ml": ML.resolve(), "python": (ML / "bin" / "python").resolve().parents[1]}
"""PyTorch and its Python. Pods mount them at the host's paths, which torchrun needs to start."""
PILOTS = {
    "cpu": 1,
    "memory": "2GiB",
    "disk": "1GiB",
    "max_pilots": 2,
    "idle_timeout": "5s",
    "poll_interval": "1s",
    # The operator provides PyTorch, because the cluster has no internet.
    "environment": {
        "INTERTIE_AGENT_TASK_PATH": "/opt/ml/bin",
        "INTERTIE_AGENT_SANDBOX__MODE": "auto",
    },
    "pod": {
        "volumes": [
            {"name": name, "persistentVolumeClaim": {"claimName": name}} for name in VOLUMES
        ]
    },
    "container": {
        "volumeMounts": [
            {"name": name, "mountPath": str(path), "readOnly": True}
            for name, path in (("ml", "/opt/ml"), *VOLUMES.items())
        ]
    },
}
TRAIN = list(load_spec(ROOT / "examples" / "recovery" / "task.yaml").run.command)
SMALL = {"cpu": 0.5, "memory": "256MiB", "disk": "64MiB"}


@pytest.fixture(scope="module")
def deployment() -> Iterator[Deployment]:
    with deployed_federation() as deployed:
        deployed.install_region(PILOTS)
        for name, path in VOLUMES.items():
            deployed.kubernetes.add_claim(NAMESPACE, name, path)
        yield deployed


@pytest.fixture(autouse=True)
def no_pilot_is_left(deployment: Deployment) -> Iterator[None]:
    yield
    eventually_sync(lambda: not deployment.pilot_pods(), WAIT_S, 1.0, what="idle pilots to end")
    eventually_sync(lambda: "pilot-" not in objects(deployment, "jobs,secrets"), WAIT_S, 1.0)


def objects(deployment: Deployment, kinds: str) -> str:
    return deployment.kubernetes.kubectl("get", kinds, "-n", NAMESPACE, "-o", "name")


def submit(deployment: Deployment, command: list[str], *regions: str, **fields: Any) -> str:
    run = {"command": command, "timeout": "20m", **fields.pop("run", {})}
    spec = {"name": "job", "run": run, "resources": SMALL, **fields}
    spec["placement"] = {"only": regions or [REGION]}
    (deployment.directory / "task.yaml").write_text(json.dumps(spec))
    return deployment.cli("submit", "task.yaml", "-o", "name", context="ann")


def wait_for_log(deployment: Deployment, task: str, pattern: str) -> re.Match[str]:
    def found() -> re.Match[str] | None:
        return re.search(pattern, deployment.cli("task", "logs", task, context="ann"))

    match = eventually_sync(found, WAIT_S, 2.0, what=f"{pattern} in the log")
    assert match is not None
    return match


def finish(deployment: Deployment, task: str) -> list[dict[str, Any]]:
    """Wait until the task has succeeded, and return its runs."""
    deployment.cli("task", "wait", task, "--timeout", f"{2 * WAIT_S:.0f}", context="ann")
    runs: list[dict[str, Any]] = deployment.json("task", "show", task, context="ann")["runs"]
    return runs


@contextlib.contextmanager
def serving(deployment: Deployment, service: str, name: str, **tables: Any) -> Iterator[None]:
    """Run a joined region or agent outside the cluster, with more tables in its configuration."""
    directory = deployment.directory / name
    with (directory / "config.toml").open("a") as config:
        config.write(tomli_w.dumps(tables))
    command = [
        sys.executable,
        "-m",
        "intertie.cli",
        "server",
        service,
        "serve",
        "--config",
        "config.toml",
    ]
    with (
        (directory / "log").open("wb") as log,
        subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, stderr=log) as process,
    ):
        try:
            assert process.stdout is not None
            assert process.stdout.readline(), (directory / "log").read_text()
            yield
        finally:
            process.kill()
            for pid in supervisor_pids(directory / "state"):
                os.kill(pid, signal.SIGTERM)


def join_region(deployment: Deployment, region: str, price: int) -> str:
    """Join a region on this machine, and return the endpoint at which nodes join it."""
    rates = [{"meter": "cpu", "price": price}]
    tariff = deployment.directory / f"{region}.yaml"
    tariff.write_text(json.dumps(TARIFF | {"version": f"{region}-1", "rates": rates}))
    # The beacon and the gateway take the next two ports.
    listen, join, _, _ = (f"127.0.0.1:{port}" for port in free_ports(4))
    deployment.cli(
        *("join", deployment.token("region", "--region", region, "--pre-approved")),
        *("--endpoint", deployment.join_endpoint, "--dir", region, "--host=127.0.0.1"),
        *("--listen", listen, "--join-listen", join, "--jurisdiction", JURISDICTION),
        *("--lend=100%", "--tariff", tariff),
    )
    return join


def test_a_training_moves_from_slurm_to_kubernetes_and_has_one_bill(deployment: Deployment) -> None:
    with contextlib.ExitStack() as stack:
        slurm = stack.enter_context(running_slurm())
        environment = {"INTERTIE_AGENT_TASK_PATH": str(ML.resolve() / "bin")}
        provider = slurm.provider(environment=environment, poll_interval="1s")
        join_region(deployment, "campus", price=4)
        stack.enter_context(serving(deployment, "region", "campus", providers={"hpc": provider}))
        endpoint = join_region(deployment, "office", price=2)
        stack.enter_context(serving(deployment, "region", "office"))
        token = deployment.token("node", context="office-operator")
        deployment.cli("join", token, "--endpoint", endpoint, "--node=n1", "--dir=n1")
        capacity = {"cpu": 1, "memory": "512MiB"}
        stack.enter_context(serving(deployment, "agent", "n1", capacity=capacity))
        finish(deployment, submit(deployment, ["true"], "office"))

        # The office is too small for the training, and the campus is cheaper than the cloud.
        shutil.copytree(ROOT / "examples" / "recovery", deployment.directory / "code")
        task = submit(
            deployment,
            TRAIN,
            *("office", "campus", REGION),
            run={"workdir": "code", "env": {"STEPS": "120"}},
            resources={"cpu": 1, "memory": "1536MiB", "disk": "256MiB"},
            checkpoint={"interval": "2s"},
            outputs=[{"path": "weights.pt"}],
            objective="cost",
        )
        wait_for_log(deployment, task, "step 20:")
        owner = slurm.sbatch("sleep 3600", f"--nodes={NODES}", "--exclusive")
        first, *_, last = finish(deployment, task)
        assert slurm.jobs()[owner] == "RUNNING"
        assert (first["region"], last["region"]) == ("campus", REGION)
        assert int(wait_for_log(deployment, task, r"(?s).*after step (\d+)")[1]) >= 10

        deployment.cli("bill", "close", "--early")
        (number,) = deployment.cli("bill", "invoice", "-o", "name", context="ann").split()
        invoice = deployment.json("bill", "invoice", number, context="ann")
        (deployment.directory / "invoice.json").write_text(json.dumps(invoice))
        deployment.cli("bill", "metering", "pull", "logs", context="ann")
        deployment.cli("bill", "verify", "invoice.json", "--logs", "logs", context="ann")
        assert {line["region"] for line in invoice["invoice"]["lines"]} == {
            "office",
            "campus",
            REGION,
        }
        assert Decimal(invoice["invoice"]["total"]) > 0


def test_a_gang_runs_on_two_pods(deployment: Deployment) -> None:
    """These pods cannot share a directory, so this gang could not resume from rank 0's save."""
    shutil.copytree(ROOT / "examples" / "recovery", deployment.directory / "gang")
    short = {"workdir": "gang", "env": {"STEPS": "10", "PAUSE": "0"}}
    resources = {"cpu": 1, "memory": "1536MiB", "disk": "256MiB"}
    fields = {"run": short, "gang": {"nodes": 2, "shared": []}, "checkpoint": {"interval": "1m"}}
    (run,) = finish(deployment, submit(deployment, TRAIN, resources=resources, **fields))
    assert len(set(run["nodes"])) == 2


def test_the_owners_pod_preempts_a_pilot_and_the_task_resumes(deployment: Deployment) -> None:
    script = (
        'cd "$INTERTIE_CHECKPOINT_DIR"; [ -e saved ] && exit 0; '
        'trap "touch saved; exit 143" TERM; echo started; sleep 600 & wait'
    )
    task = submit(deployment, ["sh", "-c", script], checkpoint={"interval": "1h"})
    wait_for_log(deployment, task, "started")
    (node,) = deployment.kubernetes.get("nodes")
    resources = {"requests": {"cpu": node["status"]["allocatable"]["cpu"]}}
    spec = {
        "containers": [{"name": "own", "image": PAUSE_IMAGE, "resources": resources}],
        "terminationGracePeriodSeconds": 0,
    }
    deployment.kubernetes.apply(
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "own"}, "spec": spec}
    )
    deployment.kubernetes.kubectl("wait", "pod/own", "--for=condition=Ready", "--timeout=120s")
    pilots = ("intertie", "pool", "node", "list", "-o", "wide")
    eventually_sync(lambda: "Insufficient cpu" in deployment.operator(*pilots), WAIT_S, 2.0)
    deployment.kubernetes.kubectl("delete", "pod/own")
    assert len(finish(deployment, task)) == 2


def test_a_force_deleted_pod_never_runs_beside_its_replacement(deployment: Deployment) -> None:
    script = 'trap "" TERM; echo started; exec sleep 6543'
    task = submit(deployment, ["sh", "-c", script], tolerance={"max_attempts": 3})
    wait_for_log(deployment, task, "started")

    def processes() -> set[bytes]:
        found = subprocess.run(["pgrep", "-fx", "sleep 6543"], capture_output=True, check=False)
        return set(found.stdout.split())

    first, (pod,) = eventually_sync(processes), deployment.pilot_pods()
    deployment.kubernetes.kubectl(
        "delete", "pod", pod, "-n", NAMESPACE, "--force", "--grace-period=0"
    )

    def is_replaced() -> bool:
        assert len(processes()) <= 1
        return bool(processes() - first)

    eventually_sync(is_replaced, WAIT_S, 0.1)
    deployment.cli("task", "cancel", task, context="ann")


def test_restarts_of_all_pods_lose_no_task_and_leak_no_pilot(deployment: Deployment) -> None:
    task = submit(deployment, ["sh", "-c", "echo started; sleep 20"], tolerance={"max_attempts": 3})
    eventually_sync(lambda: deployment.pilot_pods(), WAIT_S, 0.2)
    for namespace, part in ((NAMESPACE, "region"), ("federation", "federation")):
        workload = ("-n", namespace, f"statefulset/intertie-{part}")
        deployment.kubernetes.kubectl("rollout", "restart", *workload)
        deployment.kubernetes.kubectl("rollout", "status", *workload)
    finish(deployment, task)


def test_check_names_a_missing_permission(deployment: Deployment) -> None:
    check = (
        "intertie",
        "server",
        "region",
        "serve",
        "--config=/data/region/config.toml",
        "--check",
    )
    assert "valid" in deployment.operator(*check)
    with pytest.raises(RuntimeError, match=r'cannot create resource "jobs".*"default"'):
        deployment.operator(*check, "--set=providers.kubernetes.namespace=default")


def test_a_permanent_agent_runs_a_task_in_the_sandbox(deployment: Deployment) -> None:
    kubectl = deployment.kubernetes.kubectl
    kubectl("label", "--overwrite", "namespace", NAMESPACE, f"{POD_SECURITY}=privileged")
    kubectl("label", "node", "node", "intertie.io/agent=true")
    token = deployment.operator("intertie", "admin", "token", "create", "--role=node", "-o", "name")
    deployment.secret(NAMESPACE, "nodes", f"--from-literal=token={token}")
    deployment.install(NAMESPACE, {"agents": {"enabled": True, "tokenSecret": "nodes"}})
    try:
        eventually_sync(
            lambda: " REACHABLE" in deployment.operator("intertie", "pool", "node", "list"),
            WAIT_S,
            2.0,
        )
        script = "test $(id -u) != 0 && test ! -e /data/node/identity/key.pem"
        (run,) = finish(deployment, submit(deployment, ["sh", "-c", script]))
        assert run["node"] == "node"
    finally:
        deployment.install(NAMESPACE, {"agents": {"enabled": False}})
