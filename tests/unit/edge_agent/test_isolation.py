"""The choice of a run's private mounts and hidden device files."""

from pathlib import Path

import pytest

from edge_agent.drivers.isolation import SHM_BYTES, hidden_devices, private_mounts
from intertie.model.pool import Device

SCRATCH = "/srv/agent/runs/r/scratch"


def gpu(index: int, uuid: str = "") -> Device:
    return Device(index=index, uuid=uuid or f"GPU-{index}", vendor="nvidia", model="H")


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """A host with two GPUs whose minor numbers are the reverse of their indexes."""
    dev = tmp_path / "dev"
    (dev / "nvidia-caps").mkdir(parents=True)
    for name in ("nvidia0", "nvidia1", "nvidiactl", "nvidia-uvm", "nvidia-caps/nvidia-cap1", "sda"):
        (dev / name).touch()
    for index, minor in ((0, 1), (1, 0)):
        directory = tmp_path / f"proc/driver/nvidia/gpus/0000:0{index}:00.0"
        directory.mkdir(parents=True)
        text = f"Model: \t H\nGPU UUID: \t GPU-{index}\nDevice Minor: \t {minor}\n"
        (directory / "information").write_text(text)
    return tmp_path


def test_run_without_devices_has_all_hidden(root: Path) -> None:
    names = ("nvidia0", "nvidia1", "nvidiactl", "nvidia-uvm", "nvidia-caps/nvidia-cap1")
    assert hidden_devices([], root) == {f"/dev/{name}" for name in names}


def test_other_gpus_are_hidden_by_minor_number(root: Path) -> None:
    assert hidden_devices([gpu(0)], root) == {"/dev/nvidia0"}
    assert hidden_devices([gpu(1)], root) == {"/dev/nvidia1"}
    assert hidden_devices([gpu(0), gpu(1)], root) == set()


def test_mig_instance_hides_no_devices(root: Path) -> None:
    assert hidden_devices([gpu(0, "MIG-1")], root) == set()


def test_tmp_is_private_unless_a_needed_path_is_below_it(root: Path) -> None:
    view = private_mounts(SCRATCH, 1 << 20, [], root=root)
    assert (view.tmp_dir, view.shm_bytes) == (SCRATCH, 1 << 20)
    assert private_mounts("/tmp/agent/scratch", 0, [], root=root).tmp_dir is None
    beside = private_mounts(SCRATCH, 0, [], outside=["/var/tmp/env/bin"], root=root)
    assert (beside.tmp_dir, beside.shm_bytes) == (None, SHM_BYTES)
