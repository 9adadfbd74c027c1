"""Third-party GPU software in the sandbox, on simulated devices with an old and a new driver."""

import json
import shutil
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from intertie.formats.specfile import spec_from_dict
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from tests.support import framework_selection
from tests.support.cluster import User
from tests.support.gpu_examples import ENTRYPOINTS, gpu_examples
from tests.support.registry import busybox_layer, entry, layer
from tests.support.software_cluster import Settings, SoftwareCluster, software_cluster
from tools.environment import GPU_SOFTWARE

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.skipif(not GPU_SOFTWARE.exists(), reason="make test-all downloads the software"),
]

SMALL = {"cpu": 0.5, "memory": "256MiB", "disk": "256MiB"}
COUNT_DEVICES = """
import ctypes, glob, sys
ctypes.CDLL("./libcuda.so.1")
(path,) = glob.glob(sys.prefix + "/lib/*/site-packages/nvidia/*/lib/libcudart.so.*")
print(ctypes.CDLL(path).cudaGetDeviceCount(ctypes.byref(ctypes.c_int())))
"""
INSUFFICIENT_DRIVER = "35"
NO_DEVICE = "100"
"""Values of cudaError_t. The runtime looks for devices only after it has accepted the driver."""


@pytest.fixture(scope="module")
def site() -> Iterator[SoftwareCluster]:
    drivers: dict[str, Settings] = {
        "old": {"": {"fake_gpus": "H100:4+driver535"}},
        "new": {"": {"fake_gpus": "H100:1"}},
    }
    with software_cluster({"old": 1, "new": 1}, by_region=drivers) as site:
        for wheel in GPU_SOFTWARE.glob("*.whl"):
            shutil.copy(wheel, site.wheels)
        script = b'#!/bin/sh\necho "${0##*/}" "$@"\n'
        programs = layer(*(entry(f"bin/{n}", script) for n in ("vllm", "python3", "torchrun")))
        for image, entrypoint in ENTRYPOINTS.items():
            site.registry.push(image, busybox_layer(), programs, Entrypoint=entrypoint)
        yield site


@pytest.fixture
async def user(site: SoftwareCluster) -> AsyncIterator[User]:
    async with Client.from_context("dev", config=site.cluster.layout.context_file) as client:
        user = User(client)
        yield user
        await user.clear()


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the software outside the checkout, where no ignore file applies."""
    return Path(shutil.copytree(GPU_SOFTWARE, tmp_path_factory.mktemp("gpu") / "files"))


async def submit(
    user: User,
    run: dict[str, Any],
    devices: object = 1,
    base: Path = Path(),
    rule: str = "only",
    **fields: object,
) -> Task:
    file = {
        "run": run,
        "resources": SMALL | {"accelerators": devices},
        "placement": {rule: ["old"]},
        "tolerance": {"max_attempts": 1},
    }
    return await user.create(spec_from_dict(file | fields), base=base)


async def last_line(user: User, task: Task) -> str:
    ended = await user.wait(task, 120)
    assert ended.state is TaskState.SUCCEEDED, (ended.message, await user.logs(task, "stderr"))
    return (await user.logs(task)).decode().splitlines()[-1]


async def test_deepspeed_and_vllm_select_the_devices_of_the_run(user: User, files: Path) -> None:
    await user.wait_running(await submit(user, {"command": ["sleep", "600"]}, 2))
    script = Path(framework_selection.__file__).read_text()
    run = {"command": ["python3", "-c", script, "."], "workdir": "frameworks"}
    selected = await last_line(user, await submit(user, run, 2, files))
    assert json.loads(selected) == {"deepspeed": [0, 1], "vllm": [0, 1]}


async def test_the_node_refuses_what_the_cuda_runtime_refuses(user: User, files: Path) -> None:
    async def start(package: str, **devices: str) -> Task:
        run = {"python": [package], "command": ["python", "-c", COUNT_DEVICES], "workdir": "driver"}
        return await submit(user, run, {"count": 1, **devices}, files)

    assert await last_line(user, await start("nvidia-cuda-runtime-cu12")) == NO_DEVICE
    unchecked = await start("nvidia-cuda-runtime", runtime="any")
    assert await last_line(user, unchecked) == INSUFFICIENT_DRIVER
    refused = await user.wait(await start("nvidia-cuda-runtime"))
    assert (refused.state, refused.failure_class) == (TaskState.FAILED, FailureClass.DRIVER)
    assert "needs cuda13" in refused.message
    assert not refused.runs[0].started_ms


async def test_what_the_setup_installs_is_checked(user: User) -> None:
    def run(package: str) -> dict[str, Any]:
        return {"setup": f"pip install {package}", "command": ["echo", "started"]}

    assert await last_line(user, await submit(user, run("nvidia-cuda-runtime-cu12"))) == "started"
    refused = await user.wait(await submit(user, run("nvidia-cuda-runtime")), 120)
    assert refused.state is TaskState.FAILED
    assert "resources.accelerators.runtime to cuda13" in refused.message
    assert b"started" not in await user.logs(refused)


async def test_forward_compatibility_comes_first(site: SoftwareCluster, user: User) -> None:
    compat = layer(entry("usr/local/cuda/compat/libcuda.so.1", b""))
    site.registry.push("compat", busybox_layer(), compat, Env=["PATH=/bin", "CUDA_VERSION=13.0"])
    run = {
        "image": f"{site.registry.address}/compat",
        "command": ["sh", "-c", "echo $LD_LIBRARY_PATH"],
        "env": {"LD_LIBRARY_PATH": "/own"},
    }
    assert await last_line(user, await submit(user, run)) == "/usr/local/cuda/compat:/own"


async def test_an_image_moves_to_a_newer_driver(site: SoftwareCluster, user: User) -> None:
    site.registry.push("cuda", busybox_layer(), Env=["PATH=/bin", "NVIDIA_REQUIRE_CUDA=cuda>=13.0"])
    run = {"image": f"{site.registry.address}/cuda", "command": ["true"]}
    task = await user.wait(await submit(user, run, rule="prefer"), 120)
    assert (task.state, task.attempts) == (TaskState.SUCCEEDED, 1)
    assert [each.region for each in task.runs] == ["old", "new"]


async def test_each_example_starts_its_program_once(
    site: SoftwareCluster, user: User, tmp_path: Path
) -> None:
    """Only the command line is the example's: a stand-in has neither packages nor models."""
    (tmp_path / "weights").write_text("0")
    for name, file in gpu_examples().items():
        run = {key: file["run"][key] for key in ("entrypoint", "command") if key in file["run"]}
        run["image"] = f"{site.registry.address}/{file['run']['image']}"
        weights = [item | {"uri": "file:weights"} for item in file.get("model_weights", ())]
        task = await submit(user, run, base=tmp_path, model_weights=weights)
        line = await last_line(user, task)
        assert line.startswith(("vllm serve /", "vllm serve Qwen/", "torchrun train.py")), name
        assert "$" not in line, name
        assert not await user.logs(task, "stderr"), name


async def test_a_repeated_entrypoint_gets_a_warning(site: SoftwareCluster, user: User) -> None:
    run = {"image": f"{site.registry.address}/vllm/vllm-openai", "command": ["vllm", "serve", "m"]}
    task = await submit(user, run)
    assert await last_line(user, task) == "vllm serve vllm serve m"
    assert b"appended to the entrypoint" in await user.logs(task, "stderr")
