"""The contract of device plug-ins, checked for every vendor through the real monitor."""

import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from edge_agent.devices.inventory import NodeDevices
from edge_agent.devices.monitor import DeviceMonitor, discover_devices
from edge_agent.drivers.device_access import with_defaults
from intertie.base.clock import SystemClock
from intertie.model.devices import Severity
from intertie.rules.capability.matching import model_matches
from tests.support.device_hosts import Host, mlu_table, npu_910b, npu_table
from tests.support.fake_nvml import FakeGpu, write_state
from tests.support.waiting import eventually

StartMonitor = Callable[..., Awaitable[DeviceMonitor]]


@dataclass(frozen=True)
class Vendor:
    """A machine with three devices, and what its device 1 should look like."""

    name: str
    model: str
    variable: str
    outside: str
    inside: str | None
    files: list[str]
    lose: Callable[[], None]
    utilization: float | None = 37


def nvidia(host: Host, request: pytest.FixtureRequest) -> Vendor:
    state = request.getfixturevalue("nvml")
    gpus = [FakeGpu(f"GPU-{i}", f"00000000:1{i}:00.0", minor=(i + 1) % 3) for i in range(3)]
    write_state(state, gpus)
    files = ["/dev/nvidia-uvm", "/dev/nvidia2", "/dev/nvidiactl"]

    def lose() -> None:
        write_state(state, [gpus[0], replace(gpus[1], lost_after=0), gpus[2]])

    return Vendor("nvidia", "H100", "CUDA_VISIBLE_DEVICES", "1", "0", files, lose)


def ascend(host: Host, request: pytest.FixtureRequest) -> Vendor:
    def install(*npus: int) -> None:
        rows = [row for npu in npus for row in npu_910b(npu)]
        host.tool("npu-smi", {"info": npu_table("24.1.rc2", rows)})

    install(4, 5, 6)
    host.ascend_files(4, 5, 6)
    files = ["/dev/davinci5", "/dev/davinci_manager", "/dev/devmm_svm", "/dev/hisi_hdc"]
    variable = "ASCEND_RT_VISIBLE_DEVICES"
    return Vendor("huawei", "910B", variable, "1", "0", files, lambda: install(4, 6))


def cambricon(host: Host, request: pytest.FixtureRequest) -> Vendor:
    def install(*cards: int) -> None:
        host.tool("cnmon", {"": mlu_table("5.10.22", cards)})

    install(0, 1, 2)
    host.device_files("cambricon_ctl", "cambricon_ipcm1", *(f"cambricon_dev{i}" for i in range(3)))
    files = ["/dev/cambricon_ctl", "/dev/cambricon_dev1", "/dev/cambricon_ipcm1"]
    variable = "MLU_VISIBLE_DEVICES"
    return Vendor("cambricon", "MLU370", variable, "1", "0", files, lambda: install(0, 2))


def amd(host: Host, request: pytest.FixtureRequest) -> Vendor:
    for node in (1, 2, 3):
        host.amd_gpu(node, unique_id=0xAB0 + node)
    host.device_files("kfd", "dri/card1", *(f"dri/renderD{128 + i}" for i in range(3)))
    uuid, files = "GPU-0000000000000ab2", ["/dev/dri/renderD129", "/dev/kfd"]

    def lose() -> None:
        host.remove("sys/class/kfd/kfd/topology/nodes/2")

    return Vendor("amd", "MI300X", "ROCR_VISIBLE_DEVICES", uuid, None, files, lose, None)


def fpga(host: Host, request: pytest.FixtureRequest) -> Vendor:
    for i in range(3):
        host.alveo(f"3{i}", 128 + i)
    host.device_files(*(f"dri/renderD{128 + i}" for i in range(3)))
    address, files = "0000:31:00.1", ["/dev/dri/renderD129"]

    def lose() -> None:
        host.remove(f"sys/bus/pci/devices/{address}")

    return Vendor("xilinx", "U250", "XILINX_VISIBLE_DEVICES", "1", "1", files, lose, None)


def third_party(host: Host, request: pytest.FixtureRequest) -> Vendor:
    target = host.install_acme("/dev/acme0", "/dev/acme1", "/dev/acme2")
    monkeypatch = request.getfixturevalue("monkeypatch")
    monkeypatch.syspath_prepend(target)
    monkeypatch.setenv("PYTHONPATH", str(target))

    def lose() -> None:
        host.remove("sys/class/acme/1")

    return Vendor("acme", "X1", "ACME_VISIBLE_DEVICES", "1", "1", ["/dev/acme1"], lose)


@pytest.mark.parametrize("make", [nvidia, ascend, cambricon, amd, fpga, third_party])
async def test_plugin_discovers_exposes_samples_and_reports_a_lost_device(
    make: Callable[[Host, pytest.FixtureRequest], Vendor],
    host: Host,
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
    start_monitor: StartMonitor,
) -> None:
    vendor = make(host, request)
    monkeypatch.setenv(vendor.variable, "2,1")
    monitor = await start_monitor()

    (devices,) = monitor.devices.by_plugin.values()
    assert [(d.index, d.vendor, d.healthy) for d in devices] == [
        (i, vendor.name, True) for i in (1, 2)
    ]
    assert model_matches([vendor.model], devices[0].model)
    assert monitor.devices.files([1]) == vendor.files
    assert monitor.devices.variables([1], sandboxed=False)[vendor.variable] == vendor.outside
    assert monitor.devices.variables([1], sandboxed=True).get(vendor.variable) == vendor.inside
    assert monitor.devices.variables([], sandboxed=False)[vendor.variable] == ""
    assert monitor.samples()[1].utilization_percent == vendor.utilization
    assert not monitor.events()

    vendor.lose()
    (event,) = await eventually(monitor.events)
    assert (event.device, event.code, event.severity) == (1, "lost", Severity.FATAL)
    assert not monitor.samples()[2].error


@pytest.mark.parametrize(
    ("make", "file"),
    [
        (nvidia, "nvidia2"),
        (ascend, "davinci5"),
        (cambricon, "cambricon_dev1"),
        (amd, "dri/renderD129"),
        (fpga, "dri/renderD129"),
    ],
)
@pytest.mark.heavy
async def test_device_is_out_of_service_while_its_file_is_missing(
    make: Callable[[Host, pytest.FixtureRequest], Vendor],
    file: str,
    host: Host,
    request: pytest.FixtureRequest,
    start_monitor: StartMonitor,
) -> None:
    make(host, request)
    monitor = await start_monitor()
    (host.root / "dev" / file).unlink()
    (event,) = await eventually(monitor.events)
    assert (event.device, event.code, event.severity) == (1, "lost", Severity.FATAL)
    cause, _, remedy = event.message.partition(": ")
    assert cause == f"/dev/{file} is missing"
    assert remedy

    (found,) = (each for each in await discover_devices() if each.inventory.devices)
    assert [device.index for device in found.inventory.devices] == [0, 2]
    assert found.inventory.problems["1"].startswith(event.message)

    host.device_files(file)
    await eventually(lambda: not monitor.samples()[1].conditions)


async def test_missing_file_is_reported_although_the_vendors_tool_fails(
    host: Host, request: pytest.FixtureRequest, start_monitor: StartMonitor
) -> None:
    ascend(host, request)
    monitor = await start_monitor()
    host.tool("npu-smi", {"info": "dcmi module initialize failed"})
    await eventually(lambda: monitor.samples()[2].error)
    (host.root / "dev/davinci_manager").unlink()
    await eventually(lambda: len(monitor.events()) == 3)
    assert all("/dev/davinci_manager is missing" in each.message for each in monitor.events())

    ascend(host, request)
    await eventually(lambda: not any(s.conditions for s in monitor.samples().values()), 60)


async def test_indexes_do_not_shift_when_another_vendor_comes_and_goes(
    host: Host, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    async def first_indexes() -> dict[str, int]:
        monitor = DeviceMonitor(SystemClock())
        await monitor.discover(tmp_path)
        return {name: devices[0].index for name, devices in monitor.devices.by_plugin.items()}

    amd(host, request)
    assert await first_indexes() == {"amd": 0}
    cambricon(host, request)
    assert await first_indexes() == {"amd": 0, "cambricon": 100}
    (host.root / "dev/kfd").unlink()
    assert await first_indexes() == {"cambricon": 100}


async def test_ascend_task_gets_the_driver_and_files_that_appear_late(
    host: Host, request: pytest.FixtureRequest
) -> None:
    ascend(host, request)
    host.write(
        {
            "etc/ascend_install.info": "Driver_Install_Path_Param=/opt/npu/\n",
            "opt/npu/driver/lib64/driver/libascend_hal.so": "",
            "opt/npu/ascend-toolkit/set_env.sh": "echo hi; export OPP=/opp PYTHONPATH=/tbe:",
            "opt/npu/unrelated": "",
        }
    )
    node = NodeDevices(await discover_devices())
    host.write({"etc/hccn.conf": ""})
    host.device_files("uburma/udma0")
    assert "/dev/uburma/udma0" in node.files([0])
    driver = "/opt/npu/driver"
    assert node.driver_paths([0, 1]) == ["/etc/ascend_install.info", "/etc/hccn.conf", driver]
    assert node.library_directories([0, 1]) == [f"{driver}/lib64/driver", f"{driver}/lib64"]
    assert node.toolkit_paths([0]) == ["/opt/npu/ascend-toolkit"]
    env = with_defaults({"PYTHONPATH": "/own"}, node.toolkit_variables([0, 1]))
    assert env == {"OPP": "/opp", "PYTHONPATH": "/own:/tbe", "PATH": os.defpath}
    assert not node.driver_paths([])


async def test_ascend_task_gets_the_listed_files_of_the_bus_driver(
    host: Host, request: pytest.FixtureRequest
) -> None:
    ascend(host, request)
    files = ["/etc/hccl_rootinfo.json", "/usr/bin/urma_admin", "/usr/lib64/liburma.so.0"]
    listed = "# tools\n/usr/bin/urma_admin\r\n/usr/lib64/liburma*\n/usr/lib64/libabsent.so\n"
    host.write({path[1:]: "" for path in (*files, "/usr/lib64/libc.so.6")})
    host.write({"etc/ascend-docker-runtime.d/ub_driver.list": listed})
    node = NodeDevices(await discover_devices())
    assert node.driver_paths([0]) == files
    assert node.library_directories([0]) == ["/usr/lib64"]


async def test_rocm_is_a_toolkit_under_both_of_its_names(
    host: Host, request: pytest.FixtureRequest
) -> None:
    amd(host, request)
    host.write({"opt/rocm-6.4.1/lib/libamdhip64.so": ""})
    (host.root / "opt/rocm").symlink_to("rocm-6.4.1")
    node = NodeDevices(await discover_devices())
    assert node.toolkit_paths([0]) == ["/opt/rocm", "/opt/rocm-6.4.1"]
    assert not node.driver_paths([0])


async def test_failing_plugin_does_not_hide_other_vendors_and_indexes_stay_unique(
    host: Host, request: pytest.FixtureRequest
) -> None:
    for make in (cambricon, amd):
        make(host, request)
    host.tool("npu-smi", {"info": "| npu-smi 99.1   Version: 99.1 |\n| NPU ID | Name | Health |"})
    found = await discover_devices()
    status = {each.plugin: each.description for each in found}
    assert status["nvidia"] == "ABSENT: libnvidia-ml.so.1 is not installed"
    assert status["ascend"].startswith("FAILED: this version of npu-smi is not supported")
    assert "99.1" in status["ascend"]

    node = NodeDevices(found)
    assert [device.index for device in node.by_plugin["amd"]] == [100, 101, 102]
    variables = node.variables([102, 101], sandboxed=True)
    assert (variables["HIP_VISIBLE_DEVICES"], variables["MLU_VISIBLE_DEVICES"]) == ("0,1", "")
    assert "CUDA_VISIBLE_DEVICES" not in variables


async def test_node_without_devices_starts_no_monitor(start_monitor: StartMonitor) -> None:
    await (await start_monitor()).run()
