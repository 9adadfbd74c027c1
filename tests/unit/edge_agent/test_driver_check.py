"""Software against devices and drivers, and the warning about unused devices."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from edge_agent.domain.events import ConditionChanged, RunKey, StagingFailed
from edge_agent.domain.progress import ActivitySample, DeviceUse
from edge_agent.node_disk.steps import DriverMismatchError, Image, Prepared
from edge_agent.software.driver_check import SETUP_CHECK_VARIABLE, check_driver, with_setup_check
from intertie.base.values import changed
from intertie.model.devices import DeviceSample
from intertie.model.pool import NodeCapability
from intertie.model.requires import satisfies_requirements
from intertie.model.run_conditions import ConditionKind
from intertie.model.runtimes import runtime_requirement
from intertie.model.spec import RunSpec
from regional.domain.derived_tags import device_tags
from serverlib.model.evidence import Evidence
from serverlib.rules.capability.simulated import simulated_devices, simulated_software
from tests.support.edge_agent import CoreHarness
from tests.support.python_builds import write_files
from tests.support.regional import CAPABILITY

CUDA_13 = "nvidia_cuda_runtime-13.0.96"
CUDA_12 = "nvidia_cuda_runtime_cu12-12.8.90"


def node_of(text: str, **device: Any) -> NodeCapability:
    devices = tuple(changed(each, **device) for each in simulated_devices(text))
    return changed(CAPABILITY, devices=devices, software=simulated_software(text))


OLD = node_of("H100:1+driver550")


def needs(prepared: Prepared, node: NodeCapability) -> str:
    """Return the runtime that a node lacks. Routing must then avoid that node."""
    try:
        check_driver(prepared, node.devices[0], node)
    except DriverMismatchError as exc:
        runtime = exc.runtime
    else:
        return ""
    assert (requirement := runtime_requirement(runtime))
    assert not satisfies_requirements([requirement], device_tags(node, node.devices[0]))
    return runtime


def needs_after_setup(root: Path, node: NodeCapability, added: str, before: str = "") -> str:
    write_files(root, {f"{name}.dist-info/RECORD": "" for name in f"{before} {added}".split()})
    check = with_setup_check(Prepared(), node.devices[0], node)
    command = [
        sys.executable,
        "-S",
        check.mounts[0].source,
        check.env[SETUP_CHECK_VARIABLE],
        before,
    ]
    env = {"PYTHONPATH": str(root)}
    result = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    return result.stderr.split(" needs ")[1].split(",")[0] if result.returncode else ""


def image_of(root: Path, *files: str, **env: str) -> Prepared:
    write_files(root, dict.fromkeys(files, ""))
    return Prepared(image=Image(digest="d", rootfs=(str(root),), env=env))


@pytest.mark.parametrize(
    ("packages", "node", "runtime"),
    [
        (CUDA_13, "H100:1+driver550", "cuda13"),
        (CUDA_13, "H100:1", ""),
        (CUDA_13, "V100:1", "cuda13"),
        (CUDA_12, "H100:1+driver535", ""),
        (CUDA_12, "V100:1", ""),
        (CUDA_12, "MI300X:1", "cuda12"),
        (f"{CUDA_13} {CUDA_12}", "H100:1+driver570", "cuda13"),
        ("torch-2.9.0+cu130", "L4:1+driver550", "cuda13"),
        ("torch-1.7.1+cu92", "L4:1+driver550", ""),
        ("cupy_cuda13x-13.6.0", "L4:1+driver550", "cuda13"),
        ("cupy_cuda12x-13.6.0", "L4:1+driver550", ""),
        ("jax_cuda13_plugin-0.8.0", "L4:1+driver550", "cuda13"),
        ("torch-2.9.0+rocm6.4", "H100:1", "rocm"),
        ("torch-2.9.0+rocm6.4", "MI300X:1", ""),
        (f"torch_npu-2.9.0 {CUDA_13}", "910B:1", ""),
        (f"torch_npu-2.9.0 {CUDA_13}", "MLU370:1", "cann"),
        ("torch-2.9.0+cpu nvidia_nccl_cu12-2.27.5 nvidia_ml_py-13.580 procmon-1.0", "910B:1", ""),
    ],
)
def test_wheels(tmp_path: Path, packages: str, node: str, runtime: str) -> None:
    capability = node_of(node)
    assert needs(Prepared(packages=tuple(packages.split())), capability) == runtime
    assert needs_after_setup(tmp_path, capability, packages) == runtime


def test_the_setup_is_blamed_only_for_what_it_adds(tmp_path: Path) -> None:
    assert not needs_after_setup(tmp_path / "a", OLD, CUDA_12, before=CUDA_13)
    assert not needs_after_setup(tmp_path / "b", node_of("910B:1"), CUDA_13, "torch_npu-2.9.0")
    amd = node_of("MI300X:1")
    assert needs_after_setup(tmp_path / "c", amd, CUDA_13, "torch-2.8.0+rocm6.4") == "cuda13"


@pytest.mark.parametrize(
    ("env", "runtime"),
    [
        ({"NVIDIA_REQUIRE_CUDA": "cuda>=13.0"}, "cuda13"),
        ({"NVIDIA_REQUIRE_CUDA": "cuda>=12.8 brand=tesla,driver>=470,driver<471"}, ""),
        ({"NVIDIA_REQUIRE_CUDA": "cuda>=9.0", "CUDA_VERSION": "13.0.1.012"}, "cuda13"),
        ({"ROCM_PATH": "/opt/rocm"}, "rocm"),
        ({"CUDA_VERSION": "latest", "PATH": "x" * 9_000}, ""),
    ],
)
def test_the_variables_of_an_image(tmp_path: Path, env: dict[str, str], runtime: str) -> None:
    assert needs(image_of(tmp_path, **env), OLD) == runtime


@pytest.mark.parametrize(
    ("python", "package"),
    [
        ("opt/conda", f"opt/conda/lib/python3.11/site-packages/{CUDA_13}.dist-info/RECORD"),
        ("opt/conda", "opt/conda/conda-meta/cuda-cudart-13.0.96-0.json"),
        ("usr", f"usr/local/lib/python3.12/dist-packages/{CUDA_13}.dist-info/RECORD"),
    ],
)
def test_the_packages_of_an_image(tmp_path: Path, python: str, package: str) -> None:
    prepared = image_of(tmp_path, f"{python}/bin/python3", package, PATH="/opt/conda/bin:/usr/bin")
    assert needs(prepared, OLD) == "cuda13"
    assert not needs(changed(prepared, packages=(CUDA_12,)), OLD)


def test_a_link_does_not_lead_out_of_the_image(tmp_path: Path) -> None:
    write_files(tmp_path, {"host/conda-meta/cuda-cudart-13.0.96-0.json": ""})
    prepared = image_of(tmp_path / "image", "file")
    (tmp_path / "image/usr").symlink_to(tmp_path / "host")
    (tmp_path / "image/bin").symlink_to("bin")
    assert not needs(prepared, OLD)


def test_cuda_wheels_hide_the_rocm_build_of_an_image(tmp_path: Path) -> None:
    prepared = changed(image_of(tmp_path, ROCM_PATH="/opt/rocm"), packages=tuple(CUDA_13.split()))
    assert needs(prepared, node_of("MI300X:1")) == "cuda13"


def test_forward_compatibility(tmp_path: Path) -> None:
    prepared = image_of(
        tmp_path,
        "usr/local/cuda/compat/libcuda.so.1",
        NVIDIA_REQUIRE_CUDA="cuda>=13.0 brand=nvidia,driver>=550,driver<551",
        LD_LIBRARY_PATH="/own",
    )
    after = check_driver(prepared, OLD.devices[0], OLD)
    assert after.env == {"LD_LIBRARY_PATH": "/usr/local/cuda/compat:/own"}
    assert check_driver(prepared, OLD.devices[0], node_of("H100:1")) == prepared
    desktop = node_of("L4:1+driver550", model="NVIDIA GeForce RTX 4090")
    assert needs(prepared, desktop) == "cuda13-compat"
    assert needs(prepared, node_of("H100:1+driver535")) == "cuda13"


def test_a_compute_capability_can_be_required() -> None:
    nodes = [node_of(f"{model}:1") for model in ("A10", "L4", "B200", "MI300X")]
    tags = [device_tags(node, node.devices[0]) for node in nodes]
    matches = [satisfies_requirements(["compute_capability>=8.9"], each) for each in tags]
    assert matches == [False, True, True, False]


def test_the_region_learns_the_runtime(agent: CoreHarness) -> None:
    command = agent.start(execution=RunSpec(image="cuda"))
    key = RunKey(command.task, command.token)
    agent.handle(StagingFailed(key=key, message="no", evidence=Evidence.DRIVER, runtime="rocm"))
    assert agent.updates(command)[-1].evidence == {Evidence.DRIVER: "no", Evidence.RUNTIME: "rocm"}


@pytest.mark.parametrize(
    ("readings", "may_idle", "warns"),
    [
        ({"utilization_percent": 0}, True, True),
        ({"utilization_percent": 0, "processes": {1: 1}}, False, True),
        ({"utilization_percent": 0, "processes": {1: 1}}, True, False),
        ({"utilization_percent": 1}, False, False),
        ({}, False, False),
    ],
)
def test_an_unused_device(readings: dict[str, Any], may_idle: bool, warns: bool) -> None:
    use = DeviceUse()

    def at(seconds: int, **second: Any) -> str | None:
        devices = (DeviceSample(uuid="a", utilization_percent=90), DeviceSample(uuid="b", **second))
        sample = ActivitySample(at_ms=seconds * 1_000, written=(), processes={}, devices=devices)
        return use.update(sample, may_idle=may_idle)

    assert at(1_000, **readings) == "", "a restarted agent clears its earlier warning"
    assert at(1_179, **readings) is None
    assert at(1_180, **readings) == ("1 of 2 idle for over 3m" if warns else None)
    assert at(1_185, utilization_percent=50) == ("" if warns else None)


def test_an_unused_device_is_a_condition(agent: CoreHarness) -> None:
    command = agent.start()
    agent.connect_supervisor(agent.process(command, running=True))
    for unused, kinds in (("1 of 1", [ConditionKind.DEVICE_UNUSED]), ("", [])):
        agent.handle(
            ConditionChanged(
                key=RunKey(command.task, command.token),
                kind=ConditionKind.DEVICE_UNUSED,
                detail=unused,
            )
        )
        assert [each.kind for each in agent.updates(command)[-1].conditions] == kinds
