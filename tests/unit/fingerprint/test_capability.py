"""The conversion of probe results to a node's capability."""

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from edge_agent.fingerprint import NodeProbes, node_capability, probe_node
from edge_agent.fingerprint.model import (
    Absence,
    Cpu,
    Deployment,
    DeviceCondition,
    DeviceFailure,
    Disk,
    Ecc,
    Found,
    Host,
    LinkPeer,
    Memory,
    Mig,
    NotFound,
    NvidiaDevice,
    NvidiaInventory,
    NvLinkGroup,
    RowRemapping,
    Software,
)
from intertie.model.pool import Device

NONE = NotFound(Absence.ABSENT, "not installed", "/opt")
SOFTWARE = Software(Found("3.11.7", "/usr/bin/python3"), *[NONE] * 8)
PROBES = NodeProbes(
    host=Found(Host("n1", "x86_64", "6.1.0", "boot"), "uname(2)"),
    deployment=NONE,
    cpu=Found(Cpu((0, 1, 2, 3), 2500, "a CPU", 1), "sched_getaffinity(2)"),
    memory=Found(Memory(8192, 4096, 2048, 0), "/proc/meminfo"),
    disk=Found(Disk("/srv", 1000, 400), "statvfs(3)"),
    numa=NONE,
    software=SOFTWARE,
    nvidia=NotFound(Absence.ABSENT, "libnvidia-ml.so.1 is not installed", "nvmlInit"),
)
GPU = NvidiaDevice(
    index=0,
    uuid="GPU-a",
    name="NVIDIA H100",
    memory_bytes=80 << 30,
    compute_capability=(9, 0),
    architecture="hopper",
    bus_id="00000000:17:00.0",
    numa_node=Found(1, "sysfs"),
    nvlinks=Found((), "nvml"),
    mig=Found(Mig(False, False, ()), "nvml"),
    ecc=Found(Ecc(True, 9, 0, 3), "nvml"),
    row_remapping=Found(RowRemapping(1, 0, False, False), "nvml"),
    power_limit_mw=Found(700_000, "nvml"),
)


def with_devices(*devices: NvidiaDevice, faults: tuple[DeviceFailure, ...] = ()) -> NodeProbes:
    inventory = NvidiaInventory("550.54.15", (12, 4), devices, faults)
    return replace(PROBES, nvidia=Found(inventory, "nvml"))


def test_node_advertises_cgroup_limits() -> None:
    capability = node_capability(PROBES)
    assert capability.cpu == 2500
    assert capability.memory == 2048 << 20
    assert capability.disk == 400 << 20
    assert capability.architecture == "x86_64"
    assert capability.software == {"python": "3.11.7"}


def test_missing_values_have_reasons() -> None:
    found = node_capability(PROBES).probe_details
    assert found["cpu"] == "sched_getaffinity(2)"
    assert found["nvidia"] == "ABSENT: libnvidia-ml.so.1 is not installed (nvmlInit)"
    assert found["cann"] == "ABSENT: not installed (/opt)"


def test_failed_probes_advertise_zero_with_reason() -> None:
    failed = NotFound(Absence.FAILED, "broken", "somewhere")
    nothing = replace(
        PROBES, host=failed, cpu=failed, memory=failed, disk=failed, numa=failed, nvidia=failed
    )
    capability = node_capability(nothing)
    assert (capability.cpu, capability.memory, capability.disk) == (0, 0, 0)
    assert capability.probe_details["memory"] == "FAILED: broken (somewhere)"


def test_device_is_advertised_with_numa_node_and_driver_cuda_version() -> None:
    capability = node_capability(with_devices(GPU))
    assert capability.devices == (
        Device(
            index=0,
            uuid="GPU-a",
            vendor="nvidia",
            model="NVIDIA H100",
            architecture="hopper",
            memory=80 << 30,
            numa=1,
            healthy=True,
            link="pcie",
        ),
    )
    assert capability.software["cuda"] == "12.4"
    assert capability.software["driver"] == "550.54.15"


@pytest.mark.parametrize(
    "sick",
    [
        replace(GPU, row_remapping=Found(RowRemapping(0, 1, True, False), "nvml")),
        replace(GPU, row_remapping=Found(RowRemapping(0, 1, False, True), "nvml")),
        replace(GPU, ecc=Found(Ecc(True, 0, 1, 1), "nvml")),
    ],
)
def test_device_with_memory_errors_is_unhealthy(sick: NvidiaDevice) -> None:
    assert not node_capability(with_devices(sick)).devices[0].healthy


def test_device_without_health_data_is_healthy() -> None:
    no_health_data = replace(GPU, ecc=NONE, row_remapping=NONE, numa_node=NONE)
    (device,) = node_capability(with_devices(no_health_data)).devices
    assert device.healthy
    assert device.numa == -1


def test_lost_device_is_reported_but_not_advertised() -> None:
    lost = DeviceFailure("GPU-b", DeviceCondition.LOST, "GPU is lost", "nvmlDeviceGetName")
    capability = node_capability(with_devices(GPU, faults=(lost,)))
    assert [device.uuid for device in capability.devices] == ["GPU-a"]
    assert capability.probe_details["nvidia/GPU-b"] == "LOST: GPU is lost (nvmlDeviceGetName)"


def test_real_host_probe_is_repeatable(tmp_path: Path) -> None:
    first, second = (node_capability(probe_node(tmp_path)) for _ in range(2))
    assert first.cpu > 0
    assert first.memory > 0
    assert first.probe_details.keys() == second.probe_details.keys()
    assert first.cpu == second.cpu


def test_module_prints_probes_as_json(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "edge_agent.fingerprint", str(tmp_path)],
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    probes = json.loads(done.stdout)
    assert probes["disk"]["value"]["path"] == str(tmp_path)
    assert probes["cpu"]["value"]["allowed"]


@pytest.mark.parametrize(
    ("links", "expected"),
    [
        (Found((), "nvml"), "pcie"),
        (Found((NvLinkGroup(LinkPeer.GPU, "00:18", 4, 4),), "nvml"), "nvlink"),
        (Found((NvLinkGroup(LinkPeer.SWITCH, "00:c0", 18, 4),), "nvml"), "nvswitch"),
        (Found((NvLinkGroup(LinkPeer.CPU, "00:01", 10, 4),), "nvml"), "pcie"),
        (NONE, ""),
    ],
)
def test_link_class_depends_on_peer(
    links: Found[tuple[NvLinkGroup, ...]] | NotFound, expected: str
) -> None:
    (device,) = node_capability(with_devices(replace(GPU, nvlinks=links))).devices
    assert device.link == expected


def test_deployment_is_advertised() -> None:
    vm = replace(PROBES, deployment=Found(Deployment.VM, "dmi"))
    assert node_capability(vm).deployment == "vm"


def test_bridged_gpus_form_islands() -> None:
    def gpu(index: int, peer: int | None) -> NvidiaDevice:
        links = (NvLinkGroup(LinkPeer.GPU, f"0000:{peer}A", 12, 4),) if peer is not None else ()
        placed = replace(GPU, index=index, bus_id=f"0000:{index}a", pcie_root=f"p{index // 2}")
        return replace(placed, nvlinks=Found(links, "nvml"))

    probes = with_devices(gpu(0, 2), gpu(1, 3), gpu(2, 0), gpu(3, 1), gpu(4, None))
    found = [
        (d.link_group, d.link_bandwidth, d.pcie_group) for d in node_capability(probes).devices
    ]
    assert found == [(0, 600, 0), (1, 600, 0), (0, 600, 1), (1, 600, 1), (-1, 0, 2)]
