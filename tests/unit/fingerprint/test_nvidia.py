"""NVIDIA probes, using the real nvidia-ml-py with a fake NVML library."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from edge_agent.fingerprint.nvidia.inventory import architecture
from tests.support.fake_nvml import FakeGpu, FakeLink, FakeMig, write_state

RunWithNvml = Callable[[str], Any]

INVENTORY = "from edge_agent.fingerprint.node import probe_devices; result = probe_devices()"
SAMPLE = """
from edge_agent.fingerprint.nvidia import open_nvml, sample_nvidia
session = open_nvml()
result = sample_nvidia(["GPU-a", "GPU-b"])
session.close()
"""

BUS_A = "00000000:17:00.0"
BUS_B = "00000000:18:00.0"
SWITCH = "00000000:05:00.0"

GPU_IS_LOST = 15
NO_PERMISSION = 4
UNKNOWN = 999
RESET_REQUIRED = 16


def gpu_a(**changes: Any) -> FakeGpu:
    return FakeGpu(uuid="GPU-a", bus_id=BUS_A, **changes)


def gpu_b(**changes: Any) -> FakeGpu:
    return FakeGpu(uuid="GPU-b", bus_id=BUS_B, **changes)


def test_inventory_reads_all_device_properties(
    run_with_nvml: RunWithNvml, nvml_state: Path
) -> None:
    write_state(nvml_state, [gpu_a(ecc=(1, 5, 1, 2), remapped_rows=(1, 2, 1, 0))])
    inventory = run_with_nvml(INVENTORY)["value"]
    assert inventory["driver"] == "550.54.15"
    assert inventory["cuda"] == [12, 4]
    assert inventory["failures"] == []
    (device,) = inventory["devices"]
    assert device["uuid"] == "GPU-a"
    assert device["name"] == "NVIDIA H100 80GB HBM3"
    assert device["memory_bytes"] == 80 << 30
    assert device["compute_capability"] == [9, 0]
    assert device["architecture"] == "hopper"
    assert device["bus_id"] == BUS_A
    assert device["power_limit_mw"]["value"] == 700_000
    assert device["ecc"]["value"] == {
        "enabled": True,
        "corrected_volatile": 5,
        "uncorrected_volatile": 1,
        "uncorrected_aggregate": 2,
    }
    assert device["row_remapping"]["value"] == {
        "corrected": 1,
        "uncorrected": 2,
        "pending": True,
        "failed": False,
    }


def test_active_nvlinks_are_grouped_by_peer(run_with_nvml: RunWithNvml, nvml_state: Path) -> None:
    links = [FakeLink(BUS_B)] * 2 + [FakeLink(SWITCH, peer=2), FakeLink(BUS_B, active=False)]
    write_state(nvml_state, [gpu_a(links=links), gpu_b()])
    first, second = run_with_nvml(INVENTORY)["value"]["devices"]
    assert first["nvlinks"]["value"] == [
        {"peer": "gpu", "bus_id": BUS_B, "links": 2, "version": 4},
        {"peer": "switch", "bus_id": SWITCH, "links": 1, "version": 4},
    ]
    assert second["nvlinks"]["value"] == []


def test_mig_instances_are_listed_from_sparse_slots(
    run_with_nvml: RunWithNvml, nvml_state: Path
) -> None:
    instances = [FakeMig(1, "MIG-x", 9856, 16, 7), FakeMig(4, "MIG-y", 20096, 32, 3)]
    write_state(nvml_state, [gpu_a(mig=(1, 1), mig_devices=instances, utilization=None)])
    mig = run_with_nvml(INVENTORY)["value"]["devices"][0]["mig"]["value"]
    assert mig["enabled"]
    assert [instance["uuid"] for instance in mig["instances"]] == ["MIG-x", "MIG-y"]
    assert mig["instances"][1] == {
        "uuid": "MIG-y",
        "memory_bytes": 20096 << 20,
        "multiprocessors": 32,
        "gpu_instance": 3,
        "compute_instance": 0,
    }


def test_pending_mig_change_is_reported(run_with_nvml: RunWithNvml, nvml_state: Path) -> None:
    write_state(nvml_state, [gpu_a(mig=(0, 1))])
    mig = run_with_nvml(INVENTORY)["value"]["devices"][0]["mig"]["value"]
    assert mig == {"enabled": False, "pending": True, "instances": []}


def test_unsupported_properties_are_reported_individually(
    run_with_nvml: RunWithNvml, nvml_state: Path
) -> None:
    small = gpu_a(ecc=None, mig=None, remapped_rows=None, power_limit_mw=None)
    write_state(nvml_state, [small])
    (device,) = run_with_nvml(INVENTORY)["value"]["devices"]
    for part in ("ecc", "mig", "row_remapping", "power_limit_mw"):
        assert device[part]["absence"] == "UNSUPPORTED", part


def test_disabled_ecc_is_reported(run_with_nvml: RunWithNvml, nvml_state: Path) -> None:
    write_state(nvml_state, [gpu_a(ecc=(0, 0, 0, 0))])
    (device,) = run_with_nvml(INVENTORY)["value"]["devices"]
    assert device["ecc"]["value"]["enabled"] is False


@pytest.mark.parametrize("calls", range(16))
def test_device_lost_at_any_call_does_not_hide_others(
    run_with_nvml: RunWithNvml, nvml_state: Path, calls: int
) -> None:
    write_state(nvml_state, [gpu_a(lost_after=calls), gpu_b()])
    inventory = run_with_nvml(INVENTORY)["value"]
    known = [device["uuid"] for device in inventory["devices"]]
    assert "GPU-b" in known
    if "GPU-a" not in known:
        (failure,) = inventory["failures"]
        assert failure["condition"] == "LOST"
        assert failure["device"] == ("index 0" if calls < 2 else "GPU-a")
        assert failure["source"].startswith("nvml")


def test_inventory_makes_at_most_16_calls_per_device(
    run_with_nvml: RunWithNvml, nvml_state: Path
) -> None:
    write_state(nvml_state, [gpu_a(lost_after=16)])
    assert run_with_nvml(INVENTORY)["value"]["failures"] == []


@pytest.mark.parametrize(
    ("function", "code", "condition"),
    [
        ("nvmlDeviceGetName", RESET_REQUIRED, "RESET_REQUIRED"),
        ("nvmlDeviceGetEccMode", GPU_IS_LOST, "LOST"),
        ("nvmlDeviceGetHandleByIndex_v2", NO_PERMISSION, "DENIED"),
        ("nvmlDeviceGetMemoryInfo", UNKNOWN, "UNREADABLE"),
    ],
)
def test_unusable_device_has_typed_condition(
    run_with_nvml: RunWithNvml, nvml_state: Path, function: str, code: int, condition: str
) -> None:
    write_state(nvml_state, [gpu_a(errors={function: code})])
    inventory = run_with_nvml(INVENTORY)["value"]
    assert inventory["devices"] == []
    assert inventory["failures"][0]["condition"] == condition


def test_denied_property_keeps_device(run_with_nvml: RunWithNvml, nvml_state: Path) -> None:
    denied = {
        "nvmlDeviceGetNvLinkState": NO_PERMISSION,
        "nvmlDeviceGetTotalEccErrors": NO_PERMISSION,
    }
    write_state(nvml_state, [gpu_a(errors=denied)])
    (device,) = run_with_nvml(INVENTORY)["value"]["devices"]
    assert device["nvlinks"]["absence"] == "DENIED"
    assert device["ecc"]["absence"] == "DENIED"


def test_inventory_may_be_empty(run_with_nvml: RunWithNvml, nvml_state: Path) -> None:
    write_state(nvml_state, [])
    found = run_with_nvml(INVENTORY)
    assert found["value"]["devices"] == []
    assert "0 devices" in found["source"]


def test_unloaded_driver_is_absent(run_with_nvml: RunWithNvml) -> None:
    missing = run_with_nvml(INVENTORY)
    assert missing["absence"] == "ABSENT"
    assert "driver is not loaded" in missing["reason"]


def test_driver_version_mismatch_fails_with_remedy(
    run_with_nvml: RunWithNvml, nvml_state: Path
) -> None:
    write_state(nvml_state, [gpu_a()], errors={"nvmlInitWithFlags": 18})
    missing = run_with_nvml(INVENTORY)
    assert missing["absence"] == "FAILED"
    assert "reload the driver or reboot" in missing["reason"]


def test_device_count_error_fails_probe(run_with_nvml: RunWithNvml, nvml_state: Path) -> None:
    write_state(nvml_state, [gpu_a()], errors={"nvmlDeviceGetCount_v2": UNKNOWN})
    assert run_with_nvml(INVENTORY)["absence"] == "FAILED"


def test_numa_node_comes_from_pci_device(
    run_with_nvml: RunWithNvml, nvml_state: Path, fake_root: Callable[[dict[str, str]], Path]
) -> None:
    write_state(nvml_state, [gpu_a(), gpu_b()])
    directory = "sys/bus/pci/devices"
    root = fake_root(
        {
            f"{directory}/0000:17:00.0/numa_node": "1\n",
            f"{directory}/0000:18:00.0/numa_node": "-1\n",
        }
    )
    lines = (
        "from pathlib import Path\n"
        "from edge_agent.fingerprint.node import probe_devices\n"
        f"result = probe_devices(Path({str(root)!r}))"
    )
    first, second = run_with_nvml(lines)["value"]["devices"]
    assert first["numa_node"]["value"] == 1
    assert second["numa_node"]["absence"] == "UNSUPPORTED"


def test_samples_follow_requested_order(run_with_nvml: RunWithNvml, nvml_state: Path) -> None:
    write_state(nvml_state, [gpu_b(utilization=None, power_mw=None), gpu_a()])
    first, second = run_with_nvml(SAMPLE)
    assert first == {
        "uuid": "GPU-a",
        "gpu_percent": 37,
        "memory_percent": 12,
        "memory_used_bytes": 1 << 30,
        "temperature_c": 41,
        "power_mw": 95_000,
    }
    assert second["gpu_percent"] is None
    assert second["power_mw"] is None
    assert second["temperature_c"] == 41


def test_top_gets_samples_from_a_subprocess(run_with_nvml: RunWithNvml, nvml_state: Path) -> None:
    write_state(nvml_state, [gpu_a()])
    measured, unknown, other = run_with_nvml("""
import asyncio
from edge_agent.fingerprint.runner import sample_devices
from intertie.model.pool import Device
names = [("GPU-a", "nvidia"), ("GPU-b", "nvidia"), ("npu", "ascend")]
devices = [Device(index=i, uuid=u, vendor=v, model="M") for i, (u, v) in enumerate(names)]
result = asyncio.run(sample_devices(devices))
""")
    assert (measured["utilization_percent"], measured["memory_bytes"]) == (37, 1 << 30)
    assert (unknown["error"], other["error"]) == ("Not Found", "M cannot be measured")


def test_sample_of_lost_or_unknown_device_is_failure(
    run_with_nvml: RunWithNvml, nvml_state: Path
) -> None:
    write_state(nvml_state, [gpu_a(lost_after=2)])
    first, second = run_with_nvml(SAMPLE)
    assert first["condition"] == "LOST"
    assert second == {
        "device": "GPU-b",
        "condition": "UNREADABLE",
        "reason": "Not Found",
        "source": "nvmlDeviceGetHandleByUUID",
    }


def test_xid_events_are_reported_once_per_device(
    run_with_nvml: RunWithNvml, nvml_state: Path
) -> None:
    write_state(nvml_state, [gpu_a(xids=[79]), gpu_b()])
    lines = f"""
from pathlib import Path
from edge_agent.fingerprint.nvidia import open_nvml
from edge_agent.fingerprint.nvidia import watch_xids
from tests.support.fake_nvml import FakeGpu
from tests.support.fake_nvml import write_state
session = open_nvml()
watch = watch_xids(["GPU-a", "GPU-b"]).value
first = watch.poll()
second = watch.poll()
a, b = FakeGpu("GPU-a", {BUS_A!r}, xids=[79]), FakeGpu("GPU-b", {BUS_B!r}, xids=[48, 63])
write_state(Path({str(nvml_state)!r}), [a, b])
third = watch.poll(10)
watch.close()
session.close()
result = [first, second, third]
"""
    first, second, third = run_with_nvml(lines)
    assert first["value"] == [{"uuid": "GPU-a", "xid": 79}]
    assert second["value"] == []
    assert third["value"] == [{"uuid": "GPU-b", "xid": 48}, {"uuid": "GPU-b", "xid": 63}]


def test_xid_watch_reports_lost_device(run_with_nvml: RunWithNvml, nvml_state: Path) -> None:
    write_state(nvml_state, [gpu_a(lost_after=2)])
    lines = """
from edge_agent.fingerprint.nvidia import open_nvml, watch_xids
open_nvml()
result = watch_xids(["GPU-a"]).value.poll()
"""
    assert run_with_nvml(lines)["absence"] == "LOST"


def test_xid_watch_is_unsupported_without_capable_device(
    run_with_nvml: RunWithNvml, nvml_state: Path
) -> None:
    write_state(nvml_state, [gpu_a(xids=None)])
    lines = """
from edge_agent.fingerprint.nvidia import open_nvml, watch_xids
open_nvml()
result = watch_xids(["GPU-a"])
"""
    assert run_with_nvml(lines)["absence"] == "UNSUPPORTED"


def test_missing_library_is_reported(tmp_path: Path) -> None:
    program = (
        "from edge_agent.fingerprint.nvidia import session\n"
        "import pynvml\n"
        "pynvml.CDLL = lambda name: (_ for _ in ()).throw(OSError(name))\n"
        "print(session.open_nvml().reason)\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", program],
        env=os.environ | {"LD_LIBRARY_PATH": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert done.stdout == "libnvidia-ml.so.1 is not installed\n"


@pytest.mark.parametrize(
    ("capability", "name"),
    [
        ((3, 5), "kepler"),
        ((6, 1), "pascal"),
        ((7, 2), "volta"),
        ((7, 5), "turing"),
        ((8, 6), "ampere"),
        ((8, 9), "ada"),
        ((9, 0), "hopper"),
        ((10, 3), "blackwell"),
        ((12, 0), "blackwell"),
        ((13, 0), "sm_130"),
        ((2, 0), "sm_20"),
    ],
)
def test_compute_capability_maps_to_architecture(capability: tuple[int, int], name: str) -> None:
    assert architecture(capability) == name


def test_gpus_below_one_switch_have_the_same_root_port(
    run_with_nvml: RunWithNvml, nvml_state: Path, tmp_path: Path
) -> None:
    links = tmp_path / "sys/bus/pci/devices"
    links.mkdir(parents=True)
    for port, bus in (("0000:15:08.0", BUS_A[4:]), ("0000:15:10.0", BUS_B[4:])):
        path = tmp_path / "sys/devices/pci0000:13/0000:13:01.0/0000:14:00.0" / port / bus
        path.mkdir(parents=True)
        (links / bus).symlink_to(path)
    write_state(nvml_state, [gpu_a(), gpu_b()])
    code = f"import pathlib; {INVENTORY[:-1]}pathlib.Path({str(tmp_path)!r}))"
    roots = [device["pcie_root"] for device in run_with_nvml(code)["value"]["devices"]]
    assert roots == ["pci0000:13/0000:13:01.0"] * 2
