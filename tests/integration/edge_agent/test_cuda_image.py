"""The doctor computes in a CUDA image, with the CDI file and hooks of NVIDIA's toolkit."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.support import fake_nvml, unprivileged
from tests.support.cdi import install_toolkit, misname_compatibility_hook

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can choose an agent's user"),
]

CONFIG = """
node = "n1"
region = "r1"
scheduler = "localhost:1"
trust_domain = "intertie.example"
state_dir = "{root}/state"
identity_dir = "{root}/identity"
uid_base = 330000
images.cdi_directories = ["{root}/driver"]
sandbox.host_paths = ["{root}/driver"]
"""
GEFORCE, H100 = "NVIDIA GeForce RTX 4090", "NVIDIA H100 80GB HBM3"


@pytest.fixture
def root() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="it-") as name:
        root = Path(name)
        root.chmod(0o755)
        (root / "state").mkdir()
        (root / "state").chmod(0o1777)
        install_toolkit(root / "driver", ["GPU-0"], str(root / "nvidia-host"))
        yield root


def with_driver(root: Path) -> tuple[str, ...]:
    """Return a command prefix under which the loader's cache has the driver, as on a real host."""
    subprocess.run(["ldconfig", "-X", "-i", "-C", root / "cache", root / "driver"], check=True)
    script = f'mount --bind {root}/cache /etc/ld.so.cache; exec "$@"'
    return ("unshare", "--mount", "sh", "-ec", script, "-")


def self_test(root: Path, model: str, prefix: Sequence[str] = ()) -> dict[str, Any]:
    fake_nvml.write_state(root / "nvml", [fake_nvml.FakeGpu("GPU-0", "00000000:10:00.0", model)])
    env = fake_nvml.environment(root / "driver" / fake_nvml.LIBRARY, root / "nvml")
    (root / "agent.toml").write_text(CONFIG.format(root=root))
    options = ("--config", str(root / "agent.toml"), "--devices", "compute")
    command = [*with_driver(root), *prefix, sys.executable, "-m", "edge_agent.selftest"]
    done = subprocess.run([*command, *options], env=env, capture_output=True, check=False, cwd="/")
    assert done.returncode == 0, done.stderr
    report: dict[str, Any] = json.loads(done.stdout)
    checks = {each["check"]: (each["status"], each["detail"]) for each in report["checks"]}
    assert checks["compute"][0] == "passed", report
    assert "image" in checks, report
    return {"image": checks["image"], "problem": report["parts"]["device_images"]}


@pytest.mark.parametrize("user", [(), unprivileged.COMMAND], ids=["root", "rootless"])
@pytest.mark.parametrize(
    ("model", "library"),
    [(GEFORCE, "the host's library"), (H100, "the image's forward compatibility library")],
)
def test_only_a_data_center_gpu_uses_the_images_driver(
    root: Path, model: str, library: str, user: Sequence[str]
) -> None:
    assert self_test(root, model, user) == {"image": ("passed", f"with {library}"), "problem": ""}


def test_a_hook_that_gives_a_geforce_the_images_driver_is_found(root: Path) -> None:
    misname_compatibility_hook(root / "driver")

    found = self_test(root, GEFORCE)

    assert found["image"][0] == "failed"
    assert "--disable-hook enable-cuda-compat" in found["problem"]


def test_hooks_that_succeed_but_leave_the_driver_unknown_are_found(root: Path) -> None:
    (root / "driver/nvidia-cdi-hook").write_text("#!/bin/sh\n")

    assert "libcuda.so.1: cannot open shared object file" in self_test(root, H100)["problem"]


def test_an_image_computes_without_a_cdi_file(root: Path) -> None:
    (root / "driver/nvidia.json").unlink()

    assert self_test(root, GEFORCE)["image"] == ("passed", "with the host's library")
