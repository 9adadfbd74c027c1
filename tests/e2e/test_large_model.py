"""The example `large-model`, as it is written. It needs PyPI and the Hub."""

import re
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from intertie.formats.specfile import load_spec
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome
from intertie.model.task import Task
from tests.support.cluster import User, connect
from tests.support.examples import EXAMPLES
from tests.support.large_model import LONG_S, STALL_S, Training
from tests.support.software_cluster import SoftwareCluster, software_cluster

EXAMPLE = EXAMPLES / "large-model"
WHEELS = EXAMPLES.with_name(".tools") / "wheels"
RESUMED = r"starting after step [1-9]"

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(4 * LONG_S),
    pytest.mark.skipif(not WHEELS.exists(), reason="make test-all downloads the PyTorch wheel"),
]


@pytest.fixture(scope="module")
def volume() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as name:  # Other users cannot enter pytest's directories.
        directory = Path(name)
        directory.chmod(0o1777)
        (directory / "README").touch()
        yield directory


@pytest.fixture(scope="module")
def site(volume: Path) -> Iterator[SoftwareCluster]:
    settings: Any = {
        "network": {"mirrors": {}},
        "python": {"wheel_dir": str(WHEELS.resolve())},
        "capacity": {"memory": "7GiB", "disk": "8GiB"},
        "volumes": {"scratch": {"path": str(volume), "projects": ["*"], "writable": True}},
    }
    with software_cluster({"west": 2}, settings) as site:
        yield site


@pytest.fixture
async def user(site: SoftwareCluster) -> AsyncIterator[User]:
    async with connect(site.cluster) as user:
        yield user


async def start(
    site: SoftwareCluster, user: User, spec: TaskSpec, request_id: str = ""
) -> Training:
    task = await user.create(spec, base=EXAMPLE, request_id=request_id)
    return Training(user, task, lambda: map(site.cluster.layout.log, site.cluster.names))


async def reclaim(site: SoftwareCluster, training: Training) -> Task:
    async with site.reclaimed("west"):
        return await training.wait_until(
            lambda task: any(run.outcome is Outcome.RECLAIMED for run in task.runs), "the reclaim"
        )


async def weights_of(training: Training) -> str:
    task = await training.finish()
    outputs = {each.path: each async for each in training.user.client.list_outputs(str(task.name))}
    digest = outputs["model/model.safetensors"].sha256
    assert digest
    return digest


async def undisturbed_weights(site: SoftwareCluster, user: User) -> str:
    """Train without a fault. The request ID lets all tests share that task."""
    spec = load_spec(EXAMPLE / "task.yaml", {"name": "undisturbed"})
    request_id = "00000000-0000-4000-8000-000000000001"
    return await weights_of(await start(site, user, spec, request_id=request_id))


def serve_and_ask(site: SoftwareCluster) -> str:
    """Follow the example's README, and return the model's answer."""
    cli = site.cluster.cli
    try:
        file = EXAMPLE / "service.yaml"
        deployed = cli("service", "deploy", file, f"--timeout={STALL_S}", timeout_s=LONG_S)
        assert deployed.returncode == 0, deployed.stderr
        script = "\n".join([*re.findall(r"export .*", deployed.stdout), 'exec "$@"'])
        command = ["/bin/sh", "-c", script, "-", sys.executable, f"{EXAMPLE}/ask.py"]
        return subprocess.check_output(command, env={}, text=True, timeout=STALL_S)
    finally:
        print(cli("service", "logs", "tuned", "--tail=40").stdout)
        cli("service", "delete", "tuned")


async def test_it_survives_a_reclaim_and_a_killed_node_and_is_served(
    site: SoftwareCluster, user: User
) -> None:
    """Keeping all saves would exceed `resources.disk`, so success also shows that no disk grows."""
    training = await start(site, user, load_spec(EXAMPLE / "task.yaml"))
    await training.wait_for_line("step 2:")
    await reclaim(site, training)
    await training.wait_for_line(": loss")
    assert re.search(RESUMED, training.stdout)
    training.allows_failures = True
    node = site.agents("west")[1]
    site.cluster.crash(node)
    site.cluster.crash_supervisor(node)
    site.cluster.heal()
    weights = await weights_of(training)
    assert re.search(RESUMED, training.stdout)
    assert sum(run.placements for run in training.task.runs) >= 3
    assert "Blue Heron" in serve_and_ask(site)
    assert weights == await undisturbed_weights(site, user)


async def test_it_resumes_from_a_volume_without_a_transfer(
    site: SoftwareCluster, user: User, volume: Path
) -> None:
    training = await start(site, user, load_spec(EXAMPLE / "volume.yaml"))
    await training.wait_for_line("step 2:")
    stopped = await reclaim(site, training)
    assert stopped.checkpoint is None or stopped.checkpoint.size < 1 << 20
    weights = await weights_of(training)
    assert re.search(RESUMED, training.stdout)
    assert [path.name for path in volume.glob("*/*")] == ["step-12"]
    assert weights == await undisturbed_weights(site, user)
