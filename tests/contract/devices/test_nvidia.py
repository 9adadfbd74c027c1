"""The NVIDIA plug-in and the monitor's recovery, against a library with NVML's ABI."""

import subprocess
import sys
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

import pytest

from edge_agent.devices.inventory import NodeDevices
from edge_agent.devices.monitor import DeviceMonitor, discover_devices
from edge_agent.devices.nvidia.plugin import architecture
from intertie.model.devices import Severity
from tests.support.device_hosts import Host
from tests.support.fake_nvml import FakeGpu, FakeLink, FakeMig, write_state
from tests.support.waiting import eventually

StartMonitor = Callable[..., Awaitable[DeviceMonitor]]
GPUS = [FakeGpu(f"GPU-{i}", f"00000000:A{i}:00.0") for i in range(9)]
HANG, CRASH, UNINITIALIZED, NO_PERMISSION, RESET_REQUIRED, VERSION_MISMATCH = -1, -2, 1, 4, 16, 18


async def test_inventory(host: Host, nvml: Path) -> None:
    instances = [FakeMig(2, "MIG-a", 40_192, 42, 1), FakeMig(5, "MIG-b", 9_728, 14, 2)]
    switch = [FakeLink("00000000:C0:00.0", peer=2)] * 18
    gpus = [
        replace(GPUS[0], links=[FakeLink(GPUS[1].bus_id)] * 4 + [FakeLink("0", active=False)]),
        replace(GPUS[1], links=[FakeLink(GPUS[0].bus_id)] * 4, remapped_rows=(0, 1, 1, 0)),
        replace(GPUS[2], links=switch, ecc=(1, 0, 1, 1)),
        replace(GPUS[3], links=switch, ecc=None, remapped_rows=None, mig=None, utilization=None),
        replace(GPUS[4], mig=(1, 1), mig_devices=instances),
        replace(GPUS[5], mig=(1, 1)),
        replace(GPUS[6], lost_after=5),
        replace(GPUS[7], errors={"nvmlDeviceGetUUID": NO_PERMISSION}),
        replace(GPUS[8], errors={"nvmlDeviceGetPowerUsage": NO_PERMISSION}),
    ]
    write_state(nvml, gpus)
    for i in (0, 1):
        path = f"sys/devices/pci0000:00/0000:00:01.0/0000:a{i}:00.0"
        host.write({f"{path}/numa_node": "1\n", "sys/bus/pci/devices/other": ""})
        (host.root / f"sys/bus/pci/devices/0000:a{i}:00.0").symlink_to(host.root / path)
    inventory = (await discover_devices())[0].inventory
    assert inventory.software == {"driver": "550.54.15", "cuda": "12.4"}
    assert inventory.devices[0].compute_capability == 90
    assert inventory.problems.keys() == {"1", "2", "5", "6", "7"}
    assert [
        (d.index, d.uuid, d.healthy, d.link, d.link_group, d.link_bandwidth, d.partition)
        for d in inventory.devices
    ] == [
        (0, "GPU-0", True, "nvlink", 0, 200, 0),
        (1, "GPU-1", False, "nvlink", 0, 200, 0),
        (2, "GPU-2", False, "nvswitch", 2, 900, 0),
        (3, "GPU-3", True, "nvswitch", 2, 900, 0),
        (5, "GPU-5", False, "pcie", -1, 0, 0),
        (8, "GPU-8", True, "pcie", -1, 0, 0),
        (9, "MIG-a", True, "pcie", -1, 0, 428),
        (10, "MIG-b", True, "pcie", -1, 0, 125),
    ]
    assert [(d.numa, d.pcie_group) for d in inventory.devices[:3]] == [(1, 0), (1, 0), (-1, -1)]


async def test_part_is_not_rated_above_its_compute(nvml: Path) -> None:
    split = replace(GPUS[0], mig=(1, 1), mig_devices=[FakeMig(0, "MIG-a", 19_968, 14, 1)])
    write_state(nvml, [split, replace(GPUS[1], name="NVIDIA L40S-12Q")])
    devices = (await discover_devices())[0].inventory.devices
    assert {d.uuid: d.partition for d in devices} == {"MIG-a": 142, "GPU-1": 250}


SPLIT = replace(GPUS[1], mig=(1, 1), mig_devices=[FakeMig(0, "MIG-a", 40_192, 42, 1)])
MIG_FILES = ["/dev/nvidia-caps/nvidia-cap11", "/dev/nvidia-caps/nvidia-cap12"]
MODPROBE = """#!/bin/sh
cd "$INTERTIE_DEVICE_ROOT/dev"
case "$*" in
"-u -c 0") touch nvidia-uvm nvidia-uvm-tools ;;
*"-f /proc/driver/nvidia/capabilities/gpu1/mig/gi1/ci0/access"*) touch nvidia-caps/nvidia-cap12 ;;
esac
"""


async def test_discovery_creates_the_files_that_cuda_makes_on_demand(
    host: Host, nvml: Path
) -> None:
    write_state(nvml, [GPUS[0], SPLIT])
    for path in ("/dev/nvidia-uvm", MIG_FILES[1]):
        (host.root / path[1:]).unlink()
    host.write({"bin/nvidia-modprobe": "#!/bin/sh\nexit 1\n"})
    (host.bin / "nvidia-modprobe").chmod(0o755)
    found = (await discover_devices())[0]
    assert (found.status, found.inventory.devices) == ("0 of 2 devices", ())
    assert found.inventory.problems["0"] == (
        "/dev/nvidia-uvm is missing: run `nvidia-smi` and `nvidia-modprobe -u -c 0` as root "
        "(nvidia-modprobe failed with exit status 1)"
    )

    (host.bin / "nvidia-modprobe").write_text(MODPROBE)
    node = NodeDevices(await discover_devices())
    shared = ["/dev/nvidia-uvm", "/dev/nvidia-uvm-tools"]
    assert node.files([0]) == [*shared, "/dev/nvidia0", "/dev/nvidiactl"]
    assert node.files([2]) == [*MIG_FILES, *shared, "/dev/nvidia1", "/dev/nvidiactl"]


async def test_mig_instance_without_capabilities_is_not_offered(host: Host, nvml: Path) -> None:
    write_state(nvml, [GPUS[0], SPLIT])
    host.remove("proc/driver/nvidia-caps")
    inventory = (await discover_devices())[0].inventory
    assert [device.uuid for device in inventory.devices] == ["GPU-0"]
    assert "does not list gpu1/gi1/access" in inventory.problems["2"]


@pytest.mark.parametrize(("mode", "is_passed"), [(0o666, True), (0o600, False)])
async def test_tasks_get_only_an_imex_channel_that_is_for_everyone(
    host: Host, nvml: Path, mode: int, is_passed: bool
) -> None:
    write_state(nvml, GPUS[:1])
    channels = [f"/dev/nvidia-caps-imex-channels/channel{number}" for number in range(2)]
    host.write({path[1:]: "" for path in channels})
    (host.root / channels[0][1:]).chmod(mode)
    devices = NodeDevices(await discover_devices())
    assert devices.fabric_files([0]) == (channels[:1] if is_passed else [])
    assert not [path for path in devices.files([0]) if "imex" in path]


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("GPU-2,GPU-lost,GPU-0", [0, 2]),
        ("/var/run/nvidia-container-devices", [1]),
        *((value, [0, 1, 2]) for value in ("all", "void", "5")),
    ],
)
async def test_privileged_pod_offers_only_the_gpus_that_it_was_given(
    host: Host, nvml: Path, monkeypatch: pytest.MonkeyPatch, value: str, expected: list[int]
) -> None:
    write_state(nvml, GPUS[:3])
    host.write({"var/run/nvidia-container-devices/GPU-1": ""})
    monkeypatch.setenv("NVIDIA_VISIBLE_DEVICES", value)
    assert [device.index for device in (await discover_devices())[0].inventory.devices] == expected


async def test_wsl_has_one_device_file(host: Host, nvml: Path) -> None:
    write_state(nvml, GPUS[:1])
    host.remove("dev")
    host.device_files("dxg")
    assert NodeDevices(await discover_devices()).files([0]) == ["/dev/dxg"]


async def test_driver_version_mismatch_has_a_remedy(nvml: Path) -> None:
    write_state(nvml, GPUS, errors={"nvmlInitWithFlags": VERSION_MISMATCH})
    assert "reload the driver" in (await discover_devices())[0].status


@pytest.mark.parametrize(
    "removed",
    [
        ("nvmlDeviceGetTemperature", "nvmlDeviceGetCurrentClocksThrottleReasons"),
        ("nvmlDeviceGetTemperatureV", "nvmlDeviceGetCurrentClocksEventReasons"),
        ("nvmlDeviceGetGpuFabricInfo", "c_nvmlGpuFabricInfo_t", "nvmlDeviceGetName"),
        ("nvmlDeviceGetFanSpeed", "nvmlDeviceGetFieldValues", "nvmlDeviceGetNvLinkState"),
    ],
)
def test_calls_that_nvidia_ml_py_lacks_remove_no_gpu(nvml: Path, removed: tuple[str, ...]) -> None:
    write_state(nvml, [replace(GPUS[0], temperature_c=61, throttle_reasons=0x4)])
    program = (
        f"import pynvml\nfor name in {removed}: delattr(pynvml, name)\n"
        "from edge_agent.devices.nvidia.plugin import NvidiaPlugin\n"
        "plugin = NvidiaPlugin()\n"
        "(sample,) = plugin.sample(plugin.discover().devices)\n"
        "print(sample.uuid, sample.temperature_c, *sample.throttling)"
    )
    assert subprocess.check_output([sys.executable, "-c", program]) == b"GPU-0 61 power\n"


async def test_counters_of_blackwell_are_summed_over_its_links(
    nvml: Path, start_monitor: StartMonitor
) -> None:
    links = [FakeLink("00000000:C0:00.0", peer=2)] * 3
    write_state(nvml, [replace(GPUS[0], links=links, fields={202: 10, 204: 20, 208: 1, 215: 2})])
    sample = (await start_monitor()).samples()[0]
    assert (sample.link_tx_bytes, sample.link_rx_bytes, sample.link_errors) == (30, 60, 9)


async def test_readings_and_errors(host: Host, nvml: Path, start_monitor: StartMonitor) -> None:
    busy = replace(
        GPUS[0],
        pcie=(10, 20, 3),
        fields={138: 5, 139: 6, 45: 1, 52: 2},
        throttle_reasons=0x4 | 0x40,
        ecc=(1, 9, 0, 0),
        remapped_rows=(2, 1, 0, 0),
        processes={77: 1 << 30},
    )
    absurd = replace(GPUS[1], temperature_c=2**32 - 1, utilization=(900, 3), power_mw=None)
    split = replace(GPUS[2], mig=(1, 1), mig_devices=[FakeMig(0, "MIG-a", 40_192, 42, 1)])
    write_state(nvml, [busy, absurd, split])
    host.write({"dev/kmsg": ""})
    monitor = await start_monitor()
    first, second = monitor.samples()[0], monitor.samples()[1]
    assert (first.utilization_percent, first.memory_bandwidth_percent) == (37, 12)
    assert (first.pcie_tx_bytes_per_s, first.pcie_rx_bytes_per_s) == (10_240, 20_480)
    assert (first.pcie_max_bytes_per_s, first.temperature_limit_c) == (63_008_000_000, 87)
    assert (first.link_tx_bytes, first.link_rx_bytes, first.link_errors) == (5_120, 6_144, 3)
    assert (first.pcie_errors, first.ecc_corrected, first.remapped_rows) == (3, 9, 3)
    assert (first.throttling, first.power_w) == (("power", "thermal", "hardware"), 95)
    assert (first.memory_used_bytes, first.processes) == (1 << 30, {77: 1 << 30})
    assert (second.temperature_c, second.utilization_percent, second.power_w) == (None,) * 3

    with (host.root / "dev/kmsg").open("a") as log:
        log.write(
            "12,1,5,-;NVRM: Xid (PCI:0000:a0:00): 48, written by a user process\n"
            "4,2,6,-;NVRM: Xid (PCI:0000:a0:00): 13, pid=7, name=NVRM: Xid (PCI:0000:a0:00): 64\n"
            "4,3,7,-;NVRM: Xid (PCI:0000:a1:00): 79, pid='<unknown>', GPU has fallen off the bus.\n"
            "4,4,8,-;NVRM: GPU 0000:a1:00.0: GPU has fallen off the bus.\n"
        )
    reset = {"nvmlDeviceGetMemoryInfo": RESET_REQUIRED}
    failing = replace(busy, throttle_reasons=0, remapped_rows=(2, 1, 0, 1))
    write_state(nvml, [failing, replace(absurd, errors=reset), replace(split, xids=[94, 94])])
    expected = [
        (0, "row-remap-failed", Severity.FATAL),
        (0, "xid-13", Severity.APPLICATION),
        (1, "reset-required", Severity.FATAL),
        (1, "xid-79", Severity.FATAL),
        (3, "xid-94", Severity.DEGRADING),
    ]

    def reported() -> bool:
        events = [each for each in monitor.events() if each.code != "throttling"]
        assert sorted((each.device, each.code, each.severity) for each in events) == expected
        return True

    await eventually(reported)


@pytest.mark.parametrize(
    ("code", "message"),
    [
        (CRASH, "crashed"),
        pytest.param(UNINITIALIZED, "driver was restarted", marks=pytest.mark.heavy),
        pytest.param(HANG, "hangs", marks=pytest.mark.heavy),
    ],
)
async def test_monitor_recovers_without_blaming_the_device(
    nvml: Path, start_monitor: StartMonitor, code: int, message: str
) -> None:
    write_state(nvml, GPUS[:1])
    monitor = await start_monitor()
    write_state(nvml, [replace(GPUS[0], errors={"nvmlDeviceGetPowerUsage": code})])
    await eventually(lambda: message in monitor.samples()[0].error, within_s=60)
    assert monitor.samples()[0].utilization_percent is None
    write_state(nvml, GPUS[:1])
    await eventually(lambda: monitor.samples()[0].utilization_percent, within_s=90)
    assert not monitor.events()


def test_a_vendor_crash_is_survived_on_the_agents_event_loop(nvml: Path) -> None:
    """The agent runs on uvloop, whose closed pipes behave unlike those of the tests' loop."""
    write_state(nvml, [replace(GPUS[0], errors={"nvmlDeviceGetUUID": CRASH})])
    program = (
        "import uvloop\n"
        "from edge_agent.devices.monitor import discover_devices\n"
        "print(uvloop.run(discover_devices())[0].status)"
    )
    status = subprocess.check_output([sys.executable, "-c", program], text=True)
    assert "a vendor call crashed" in status


@pytest.mark.heavy
async def test_kernel_log_is_read_while_nvml_hangs(
    host: Host, nvml: Path, start_monitor: StartMonitor
) -> None:
    write_state(nvml, [replace(GPUS[0], errors={"nvmlEventSetWait_v2": HANG})])
    host.write({"dev/kmsg": ""})
    monitor = await start_monitor()
    with (host.root / "dev/kmsg").open("a") as log:
        log.write("4,3,7,-;NVRM: Xid (PCI:0000:a0:00): 119, pid=1, Timeout waiting for RPC\n")
    assert [event.code for event in await eventually(monitor.events)] == ["xid-119"]


@pytest.mark.parametrize(
    ("capability", "name"),
    [((7, 5), "turing"), ((8, 6), "ampere"), ((12, 0), "blackwell"), ((13, 0), "sm_130")],
)
def test_compute_capability_maps_to_architecture(capability: tuple[int, int], name: str) -> None:
    assert architecture(capability) == name
