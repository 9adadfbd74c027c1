"""An agent offers a GPU only while a task can compute on it."""

import json
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from intertie.formats.specfile import spec_from_dict
from tests.support import fake_nvml, native
from tests.support.cdi import install_toolkit, misname_compatibility_hook
from tests.support.cluster import RealCluster, connect, make_cluster
from tests.support.waiting import eventually_sync


@pytest.fixture
def cluster() -> Iterator[RealCluster]:
    """One GPU, whose CUDA library fails while the file `cuda/broken` exists."""
    cluster = make_cluster(agents=1)
    cuda = cluster.layout.root / "cuda"
    try:
        cuda.mkdir(parents=True)
        (cuda / "broken").touch()
        source = Path(native.__file__).with_name("fake_cuda.c")
        native.compile_library(source, cuda / "libcuda.so.1")
        fake_nvml.write_state(cuda / "state", [fake_nvml.FakeGpu("GPU-0", "00000000:10:00.0")])
        env = {"LD_LIBRARY_PATH": str(cuda), "FAKE_CUDA_FAULT": str(cuda / "broken")}
        cluster.processes.environment = fake_nvml.environment(fake_nvml.build(cuda), cuda / "state")
        cluster.change("agent-1", "sandbox", env=env, host_paths=[str(cuda)])
        cluster.up(1)
        yield cluster
    finally:
        cluster.end()


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_agent_computes_at_its_start_and_after_an_environment_failure(
    cluster: RealCluster,
) -> None:
    def state() -> str:
        (row,) = json.loads(cluster.cli("pool", "devices", "-o", "json").stdout)["devices"]
        return str(row["state"])

    broken = cluster.layout.root / "cuda/broken"
    assert state() == "unhealthy"
    assert "fabricmanager" in cluster.cli("pool", "node", "show", "agent-1").stdout

    broken.unlink()
    eventually_sync(lambda: state() == "free", 120, 2, what="the recovery")

    broken.touch()
    run = {"shell": True, "command": "echo 'Driver/library version mismatch' >&2; exit 1"}
    task = {"run": run, "resources": {"accelerators": 1}, "tolerance": {"max_attempts": 1}}
    async with connect(cluster) as user:
        await user.create(spec_from_dict(task))
        eventually_sync(lambda: state() == "unhealthy", 120, 2, what="the second computation")


@pytest.mark.heavy
@pytest.mark.timeout(400)
def test_a_gpu_that_fails_only_in_an_image_stays_in_service() -> None:
    cluster = make_cluster(agents=1)
    driver = cluster.layout.root / "driver"
    on_host = Path(tempfile.mkdtemp(prefix="it-"))
    try:
        driver.parent.mkdir(parents=True, exist_ok=True)
        install_toolkit(driver, ["GPU-0"], str(driver / "nvidia-host"))
        hook = (driver / "nvidia-cdi-hook").read_text()
        misname_compatibility_hook(driver)
        gpu = fake_nvml.FakeGpu("GPU-0", "00000000:10:00.0", "NVIDIA GeForce RTX 4090")
        fake_nvml.write_state(driver / "state", [gpu])
        library = driver / fake_nvml.LIBRARY
        cluster.processes.environment = fake_nvml.environment(library, driver / "state")
        # An image lacks the directories of task_path, so only the hooks give it the driver.
        shutil.copytree(
            driver, on_host, ignore=shutil.ignore_patterns("nvidia-host"), dirs_exist_ok=True
        )
        env = {"LD_LIBRARY_PATH": str(on_host)}
        cluster.change("agent-1", "sandbox", env=env)
        cluster.change("agent-1", "", task_path=str(on_host))
        cluster.change("agent-1", "images", cdi_directories=[str(driver)])
        cluster.up(1)

        def has_problem() -> bool:
            return "--disable-hook" in cluster.cli("pool", "node", "show", "agent-1").stdout

        assert has_problem()
        (row,) = json.loads(cluster.cli("pool", "devices", "-o", "json").stdout)["devices"]
        assert row["state"] == "free"

        (driver / "nvidia-cdi-hook").write_text(hook)
        eventually_sync(lambda: not has_problem(), 120, 2, what="the recovery")
    finally:
        cluster.end()
        shutil.rmtree(on_host)
