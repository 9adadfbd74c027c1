"""`examples/large-model` with a tiny model, on separate hosts that run the bundle."""

import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.guest.bundle import built_bundle
from tests.support.large_model import LONG_S, write_tiny_model
from tests.support.sites import deployment
from tests.support.sites.network import Bed
from tests.support.sites.pytorch import WITH_PYTORCH, copy_example, needs_pytorch

pytestmark = [pytest.mark.hosts, pytest.mark.timeout(1_800), needs_pytorch]

SUBMIT = (
    "intertie submit large-model/task.yaml --follow --set run.python=null "
    """--set 'model_weights=[{name: base, uri: "volume:models/tiny"}]'"""
)
SETTINGS = WITH_PYTORCH | {"volumes.models": {"path": "/opt/models", "projects": ["*"]}}


@pytest.fixture(scope="module")
def unpacked() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="bundle-") as directory:
        Path(directory).chmod(0o755)
        subprocess.run(["tar", "-xf", built_bundle("x86_64"), "-C", directory], check=True)
        write_tiny_model(Path(directory, "models/tiny"))
        subprocess.run(["chmod", "-R", "a+rX", f"{directory}/models"], check=True)
        yield Path(directory)


def test_the_example_saves_and_resumes_across_hosts(unpacked: Path, bed: Bed) -> None:
    site = bed.add_site("lab")
    hosts = [site.add_host(name, bare=True) for name in ("fed", "head", "worker", "laptop")]
    federation, head, worker, laptop = hosts
    for host in hosts:
        for name in ("intertie", "models"):
            host.run(f"mkdir /opt/{name} && mount --bind {unpacked}/{name} /opt/{name}")
        host.run("ln -s /opt/intertie/bin/intertie /usr/local/bin")
    deployment.start_federation(federation)
    deployment.join_region(federation, head, "lab")
    deployment.join_node(head, head, settings=SETTINGS, wait=False)
    on_host_network = SETTINGS | {"sandbox.network": "host"}
    deployment.join_node(head, worker, settings=on_host_network, wait=False)
    deployment.join_user(federation, laptop)
    copy_example("large-model", laptop)
    deployment.wait_for_nodes(head, head, worker)

    assert "saved step 12" in laptop.run(SUBMIT, LONG_S)
    resumed = laptop.run(f"{SUBMIT} --name again --resume-from large-model", LONG_S)

    assert resumed.count("starting after step 12") == 2
    for name in ("large-model", "again"):
        laptop.run(f"intertie task outputs {name} --download out-{name}")
    laptop.run("cmp out-large-model/model/model.safetensors out-again/model/model.safetensors")
