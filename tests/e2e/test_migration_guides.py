"""Run the task files and commands of the "Coming from" pages.

The nodes have simulated GPUs. The files are changed only to name local servers, and to fit one
machine: less CPU, memory and disk, a smaller array, and one GPU model.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from devcluster import sandbox
from tests.support.cluster import make_cluster
from tests.support.registry import Registry, busybox_layer, entry, layer, running_registry
from tests.support.s3_server import S3Server
from tests.support.tutorial import ROOT, Shell, open_shell
from tests.support.waiting import eventually_sync

WHEELS = ROOT / ".tools" / "wheels"
pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(not WHEELS.exists(), reason="make test-all downloads the PyTorch wheel"),
]

TRAIN = """
import argparse, os, pathlib
parser = argparse.ArgumentParser()
for option in ("--data", "--checkpoints", "--out"):
    parser.add_argument(option, type=pathlib.Path)
args, rank = parser.parse_args(), os.environ["RANK"]
(args.checkpoints / rank).write_text("saved")
text = (args.data / "text").read_text()
(args.out / f"rank-{rank}").write_text(f"{text} of {os.environ['WORLD_SIZE']}\\n")
"""
SMALLER = {
    "cpu: 32": "cpu: 2",
    "cpu: 4": "cpu: 250m",
    "memory: 256GiB": "memory: 3GiB",
    "memory: 16GiB": "memory: 128MiB",
    r"disk: \d+GiB": "disk: 2GiB",
    "array: 100": "array: 12",
    "L4:1": "H100:1",
}
EMBED = b'#!/bin/sh\necho "embedding $* with a token of ${#HF_TOKEN} characters"\n'
SERVE = "mkdir /tmp/www && echo ok > /tmp/www/healthz && exec httpd -f -p 8000 -h /tmp/www"


@dataclass(frozen=True)
class Site:
    """A federation, and the servers that the task files name."""

    contexts: Path
    registry: Registry
    s3: S3Server


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("servers")
    cluster = make_cluster()
    cluster.changes = {}
    corpus = cluster.layout.root / "corpus"
    corpus.mkdir()
    (corpus / "text").write_text("volume")
    with running_registry(directory / "registry") as registry, S3Server(directory / "s3") as s3:
        node: dict[str, Any] = {
            "capacity": {"memory": "6GiB", "disk": "16GiB"},
            "sandbox": sandbox.settings([registry.address, s3.address], ()),
            "python": {"wheel_dir": str(WHEELS.resolve())},
            "volumes": {"corpus": {"path": str(corpus), "projects": ["*"]}},
        }
        cluster.rewire = lambda name, tables: tables | node if "agent" in name else tables
        try:
            cluster.describe(2)
            cluster.simulate_gpus("H100:8")
            cluster.up()
            yield Site(cluster.layout.context_file, registry, s3)
        finally:
            cluster.end()


@pytest.fixture
def shell(site: Site) -> Iterator[Shell]:
    with open_shell() as shell:
        shell.run(f"export INTERTIE_CONFIG={site.contexts}; mkdir job && cd job")
        shell.save("train.py", TRAIN)
        shell.save("requirements.txt", f"torch=={next(WHEELS.glob('torch-*')).name.split('-')[1]}")
        yield shell


def task_files(page: str) -> list[str]:
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    for large, small in SMALLER.items():
        text = re.sub(large, small, text)
    return re.findall(r"```yaml\n(?!# Kubernetes:|# SkyPilot:)(.*?)```", text, re.DOTALL)


def run_from(shell: Shell, page: str, *commands: str) -> str:
    """Run commands that the page's tables list, and return their output."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    assert not [command for command in commands if f"`intertie {command}`" not in text]
    return "".join(shell.run(f"intertie {command}") for command in commands)


def test_coming_from_slurm(shell: Shell) -> None:
    page = "tasks/from-slurm.md"
    shell.save("train.yaml", task_files(page)[0])
    run_from(shell, page, "plan train.yaml", "submit train.yaml", "task explain train")
    run_from(shell, page, "task logs train --follow", "task outputs train --download results/")
    assert shell.run("cat $(find results -name 'rank-*')") == "volume of 16\n" * 16
    assert "SUCCEEDED" in run_from(shell, page, "task show train", "task runs train", "task list")
    run_from(shell, page, "region list", "pool node list", "bill usage --by task", "pool")
    shell.run("intertie task delete train")  # The next page uses the same name.


def test_coming_from_skypilot(site: Site, shell: Shell) -> None:
    page = "tasks/from-skypilot.md"
    site.s3.put("corpus/text", b"bucket")
    endpoint = f"run:\n  env: {{AWS_ENDPOINT_URL: 'http://{site.s3.address}'}}\n"
    file = task_files(page)[0].replace("s3://acme/", site.s3.uri()).replace("run:\n", endpoint)
    shell.save("train.yaml", file)
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        shell.run(f"printf {site.s3.env[name]} | intertie secret set {name}")
    run_from(shell, page, "plan train.yaml", "submit train.yaml --follow", "task list")
    run_from(shell, page, "task outputs train --download results/", "bill usage --by task")
    assert shell.run("cat $(find results -name 'rank-*')") == "bucket of 16\n" * 16
    shell.run("intertie task delete train")


def test_coming_from_kubernetes(site: Site, shell: Shell) -> None:
    page = "tasks/from-kubernetes.md"
    job, service = (file.replace("ghcr.io", site.registry.address) for file in task_files(page))
    program = layer(entry("bin/embed", EMBED))
    site.registry.push("acme/embed:1.4", busybox_layer(), program, Entrypoint=["embed"])
    shell.save("embed.yaml", job)
    shell.run("printf 0123456789 | intertie secret set HF_TOKEN")
    run_from(shell, page, "submit embed.yaml --validate-only", "plan embed.yaml")
    run_from(shell, page, "submit embed.yaml", "task wait embed", "task list embed")
    log = run_from(shell, page, "task logs 'embed[7]' -f")
    assert "embedding --shard 7 with a token of 10 characters" in log
    run_from(shell, page, "task show embed", "task explain embed", "task events embed")
    run_from(shell, page, "task list -l team=vision", "task delete embed")

    site.registry.push("acme/classify:2.0", busybox_layer(), Cmd=["sh", "-c", SERVE])
    shell.save("classify.yaml", service)
    run_from(shell, page, "service deploy classify.yaml", "service scale classify 4")
    eventually_sync(lambda: "4/4" in shell.run("intertie service list"), 120, 2)
    shell.run("intertie service delete classify")
