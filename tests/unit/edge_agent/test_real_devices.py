"""What the agent makes of the values and states that real machines have."""

import json
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from unittest import mock

import pytest

from edge_agent.devices.cdi import edits_for, load_specs
from edge_agent.devices.inventory import NodeDevices
from edge_agent.devices.monitor import DeviceMonitor
from edge_agent.devices.worker import run_discovery
from edge_agent.selftest import computation, remedies
from edge_agent.selftest.readiness import DeviceReadiness
from edge_agent.selftest.result import Support
from edge_agent.selftest.trials import Trial, TrialResult, TrialSettings
from edge_agent.selftest.watcher import NodeState, describe_change
from edge_agent.telemetry.reporter import TelemetryReporter
from intertie.model.pool import Device
from servercli.doctor import _write_capture
from serverlib.rules.capability.simulated import SETTINGS_VARIABLE
from tests.support.captures import KFD, ReplayedMachine, gpu_xml
from tests.support.clock import FakeClock
from tests.support.device_hosts import mlu_table, npu_910b, npu_table

MIG_MODE = "<mig_mode><current_mig>Enabled</current_mig></mig_mode>"


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ReplayedMachine:
    return ReplayedMachine(tmp_path / "root", monkeypatch)


def h100(number: int, more: str = "") -> str:
    return gpu_xml(number, "NVIDIA H100 80GB HBM3", 81_559, more)


def cuda_devices(machine: ReplayedMachine, *indexes: int) -> list[str]:
    """Return the variable's value in a sandbox and without one."""
    both = [machine.discover().variables(indexes, sandboxed=each) for each in (True, False)]
    assert {each["CUDA_DEVICE_ORDER"] for each in both} == {"PCI_BUS_ID"}
    return [each["CUDA_VISIBLE_DEVICES"] for each in both]


def test_cuda_gets_numbers_in_pci_order(machine: ReplayedMachine) -> None:
    machine.nvidia(h100(1), h100(0), h100(2))
    assert cuda_devices(machine, 0, 2) == ["0,1", "1,2"]


def test_uuid_is_kept_where_a_number_could_select_another_gpu(machine: ReplayedMachine) -> None:
    machine.nvidia(h100(0, MIG_MODE), h100(1))
    assert cuda_devices(machine, 1) == ["0", "GPU-1"]


@pytest.mark.parametrize(("file", "is_used"), [("/dev/dxg", True), ("/dev/nvidia0", False)])
def test_wsl_shows_all_gpus_through_one_cdi_device(
    machine: ReplayedMachine, file: str, is_used: bool
) -> None:
    machine.nvidia(h100(0), h100(1))
    entry = {"name": "all", "containerEdits": {"deviceNodes": [{"path": file}]}}
    spec = json.dumps({"kind": "nvidia.com/gpu", "devices": [entry]})
    machine.host.write({"dev/dxg": "", "cdi/nvidia.json": spec})
    specs = load_specs([str(machine.host.root / "cdi")])
    assert bool(edits_for(machine.capability().devices[1], specs)) == is_used
    assert cuda_devices(machine, 1) == ["1", "1"]


@pytest.mark.parametrize("model", ["H100", "910B", "MLU370", "MI300X"])
def test_simulated_devices_have_the_real_variables(
    machine: ReplayedMachine, monkeypatch: pytest.MonkeyPatch, model: str
) -> None:
    if model == "H100":
        machine.nvidia(h100(0), h100(1))
    elif model == "910B":
        machine.load(npu_table("24.1.rc2", npu_910b(0) + npu_910b(1)))
    elif model == "MLU370":
        machine.load(mlu_table("5.10.22", [0, 1]))
    else:
        for node in (1, 2):
            machine.amd(node, 90402, 196_592)
    settings = {"devices": f"{model}:2", "node": "n", "state_dir": "."}
    monkeypatch.setenv(SETTINGS_VARIABLE, json.dumps(settings))
    simulated = NodeDevices([run_discovery("simulated")])
    real = machine.capability().devices[1]
    for sandboxed in (True, False):
        variables = simulated.variables([1], sandboxed=sandboxed)
        assert variables.pop("INTERTIE_SIMULATED_MEMORY") == str(real.memory)
        renamed = {k: v.replace("GPU-simulated-n-1", real.uuid) for k, v in variables.items()}
        assert renamed == machine.discover().variables([1], sandboxed=sandboxed)


@pytest.mark.parametrize("on_host", [True, False])
@pytest.mark.parametrize(
    ("kind", "mib", "percent", "is_free"),
    [
        ("G", 1_347, 2, True),
        ("G", 2_500, 2, True),
        ("G", 1_347, 80, False),
        ("G", 7_000, 0, False),
        ("C", 1_347, 0, False),
    ],
)
def test_only_an_idle_desktop_leaves_a_card_free(
    machine: ReplayedMachine, kind: str, mib: int, percent: int, is_free: bool, on_host: bool
) -> None:
    use = (
        f"<processes><pid>1</pid><type>{kind}</type><used_memory>{mib} MiB</used_memory>"
        f"</processes><utilization><gpu_util>{percent}</gpu_util></utilization>"
    )
    machine.nvidia(gpu_xml(0, "NVIDIA GeForce RTX 3080", 10_240, use, mib))
    devices = machine.capability().devices
    reporter = TelemetryReporter(
        devices, machine.samples, set, os.getpid, with_host=False, sees_all_processes=on_host
    )
    reporter.update()
    assert reporter.free_devices() == ([0] if is_free else [])


@pytest.mark.parametrize(("version", "mib"), [(100306, 512), (110003, 31_000), (130009, 512)])
def test_built_in_graphics_are_named_but_not_offered(
    machine: ReplayedMachine, version: int, mib: int
) -> None:
    machine.amd(1, version, mib)
    machine.amd(2, 110000, 24_560)
    node = machine.capability()
    assert [(d.index, d.architecture) for d in node.devices] == [(1, "gfx1100")]
    assert "built-in graphics" in node.probe_details["amd"]
    assert not node.problems


def test_large_apu_has_unified_memory(machine: ReplayedMachine) -> None:
    machine.amd(1, 110501, 110_000)
    machine.files({"sys/class/drm/renderD128/device/mem_info_vram_total": str(512 << 20)})
    assert machine.capability().devices[0].unified_memory


def test_amd_readings(machine: ReplayedMachine) -> None:
    machine.amd(1, 110000, 24_560)
    readings = {
        "gpu_busy_percent": "73",
        "mem_busy_percent": "unknown",
        "mem_info_vram_used": "4096",
        "hwmon/hwmon3/temp1_input": "61000",
        "hwmon/hwmon3/power1_input": "250000000",
    }
    machine.files({f"sys/class/drm/renderD128/device/{k}": v for k, v in readings.items()})
    machine.files({f"{KFD}/1/gpu_id": "55", "sys/class/kfd/kfd/proc/77/vram_55": "1024"})
    sample = machine.samples()[0]
    assert (sample.utilization_percent, sample.memory_bandwidth_percent) == (73, None)
    assert (sample.memory_used_bytes, sample.processes) == (4096, {77: 1024})
    assert (sample.temperature_c, sample.power_w) == (61, 250)


@pytest.mark.parametrize(
    ("state", "remedy"),
    [
        ("<compute_mode>Prohibited</compute_mode>", "nvidia-smi -c DEFAULT"),
        ("<fabric><state>In Progress</state><status>N/A</status></fabric>", "fabricmanager"),
        ("<fabric><state>Completed</state><status>Timeout</status></fabric>", "fabricmanager"),
        (MIG_MODE, "nvidia-smi -mig 0"),
        (
            (
                "<ecc_errors><volatile><dram_uncorrectable>1</dram_uncorrectable></volatile>"
                "</ecc_errors>"
            ),
            "memory errors: 1; reset",
        ),
    ],
)
def test_unusable_gpu_is_withheld_until_it_recovers(
    machine: ReplayedMachine, state: str, remedy: str
) -> None:
    machine.nvidia(h100(0), h100(1, state))
    node = machine.capability()
    assert [device.healthy for device in node.devices] == [True, False]
    assert remedy in node.problems["nvidia/1"]
    monitor = DeviceMonitor(FakeClock())
    monitor.devices = machine.discover()
    monitor._update(node.devices[1], machine.samples()[1])
    assert not monitor.has_outdated_health()

    machine.nvidia(h100(0), h100(1))

    monitor._update(node.devices[1], machine.samples()[1])
    assert monitor.has_outdated_health()
    states = (NodeState(each, Support()) for each in (monitor.devices, machine.discover()))
    assert describe_change(*states) == "device GPU-1 works"


def test_container_offers_the_mig_instance_of_a_gpu_that_it_cannot_read(
    machine: ReplayedMachine,
) -> None:
    instance = (
        "<mig_device><gpu_instance_id>1</gpu_instance_id>"
        "<compute_instance_id>0</compute_instance_id>"
        "<multiprocessor_count>28</multiprocessor_count>"
        "<fb_memory_usage><total>19968</total></fb_memory_usage></mig_device>"
    )
    machine.nvidia(gpu_xml(0, "A100", "Insufficient Permissions", MIG_MODE + instance), h100(1))
    machine.host.write({".dockerenv": ""})
    (machine.host.root / "dev/nvidia1").unlink()
    node = machine.capability()
    assert [(d.partition, d.unified_memory) for d in node.devices] == [(285, False)]
    assert "pass the device to this container" in node.problems["nvidia/1"]


@pytest.mark.parametrize(
    ("codes", "is_error"),
    [("80E18400", False), ("80E18400 80E01801", True), ("12345678", True), ("NA", True)],
)
def test_ascend_warning_counts_by_its_code(
    machine: ReplayedMachine, codes: str, is_error: bool
) -> None:
    machine.load(npu_table("24.1.rc2", npu_910b(0, "Warning")))
    details = f"\tHealth Status : Warning\n\tError Code : {codes}\n\tError Information : x\n"
    machine.command("npu-smi info -t health -i 0 -c 0", details)
    assert bool(machine.samples()[0].conditions) == is_error


async def test_computation_withholds_only_the_idle_device_that_fails(
    machine: ReplayedMachine, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    machine.nvidia(*map(h100, range(3)))
    node = machine.capability()
    broken = {1, 2}

    async def run(trial: Trial) -> TrialResult:
        assert set(trial.devices) <= readiness.busy
        assert not (trial.has_image and broken.intersection(trial.devices))
        status = "failed" if broken.intersection(trial.devices) else "passed"
        positions = list(range(len(trial.devices)))
        result = {"check": "compute", "devices": positions, "status": status, "detail": "cuInit"}
        return TrialResult(json.dumps(result))

    @asynccontextmanager
    async def open_trials(*_: object) -> AsyncIterator[mock.Mock]:
        yield mock.Mock(run=run)

    async def compute(idle: Sequence[Device]) -> list[computation.DeviceCheck]:
        arguments = (TrialSettings(uid=None), machine.discover(), Support(), tmp_path)
        return await computation.quick_computation(*arguments, idle)

    monkeypatch.setattr(computation, "open_trials", open_trials)
    readiness = DeviceReadiness(compute, {}, {})
    readiness.request(node.devices)
    await readiness.check(node.devices, idle=[0, 1])
    offered = readiness.withhold(node)
    assert [device.healthy for device in offered.devices] == [True, False, True]
    assert offered.problems == {"device 1": "a computation failed: cuInit"}

    broken.remove(1)
    await readiness.check(offered.devices, idle=[0, 1, 2])
    assert (list(readiness.failures), readiness.pending, readiness.busy) == (
        ["GPU-2"],
        set(),
        set(),
    )


def test_missing_compiler_is_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(remedies, "SYSTEM_PATH", str(tmp_path))
    assert "torch.compile needs gcc and g++" in remedies.missing_compiler(())


def test_capture_has_no_identifiers_and_can_be_replayed(
    machine: ReplayedMachine, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    tags = ("serial", "uuid", "pdi", "chassis_serial_number", "clusterUuid", "process_name")
    machine.nvidia(h100(0, "".join(f"<{tag}>98765{tag}</{tag}>" for tag in tags)), h100(1))
    machine.load(npu_table("24.1.rc2", npu_910b(0), ["| 0 0 | 12 | p98765 | 100 |"]))
    card = (
        "Card {0}\n    Product Name : MLU370-X8\n    SN : 98765\n    UUID : 98765-{0}\n"
        "    Processes\n        cmdline : p98765\n"
    )
    machine.command("cnmon info", card.format(0) + card.format(1))
    machine.amd(1, 110000, 24_560)
    expected = [(d.model, d.memory) for d in machine.capability().devices]
    listed = {"vendor": "nvidia", "model": "H100", "memory": 1, "uuid": "98765"}
    path = tmp_path / "capture.json"

    _write_capture(
        path,
        {
            "nvidia": {"value": {"devices": [listed]}},
            "intertie": {"value": "0.5.0"},
            "isolation": {"value": "sandbox"},
        },
        {"devices": {}, "checks": [], "parts": {}},
    )

    assert "98765" not in path.read_text()
    replay = ReplayedMachine(tmp_path / "replay", monkeypatch)
    replay.load(path.read_text())
    assert [(d.model, d.memory) for d in replay.capability().devices] == expected
    assert len(expected) == 6


@pytest.mark.parametrize(
    ("slices", "mib", "size"), [(3, 40_192, 428), (4, 40_192, 500), (7, 80_640, 1000)]
)
def test_mig_instance_is_the_smaller_of_its_parts(
    machine: ReplayedMachine, slices: int, mib: int, size: int
) -> None:
    instance = (
        "<mig_device><gpu_instance_id>1</gpu_instance_id>"
        "<compute_instance_id>0</compute_instance_id>"
        f"<multiprocessor_count>{14 * slices}</multiprocessor_count>"
        f"<fb_memory_usage><total>{mib}</total></fb_memory_usage></mig_device>"
    )
    machine.nvidia(gpu_xml(0, "A100", 81_920, MIG_MODE + instance))
    assert [d.partition for d in machine.capability().devices] == [size]


@pytest.mark.parametrize("obstacle", ["", "container", "mode", "no process list"])
def test_shares_need_a_limit_that_can_be_enforced(machine: ReplayedMachine, obstacle: str) -> None:
    table = mlu_table("5.10.13", [0])
    tables = {
        "mode": table.replace("Default", "Exclusive"),
        "no process list": table.partition("Processes")[0],
    }
    machine.load(tables.get(obstacle, table))
    target = "edge_agent.devices.worker.is_in_host_pid_namespace"
    with mock.patch(target, return_value=obstacle != "container"):
        assert machine.capability().devices[0].exclusive == bool(obstacle)
