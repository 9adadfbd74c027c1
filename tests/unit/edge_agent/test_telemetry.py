"""The summary of device readings, the exported metrics and the performance probes."""

import os
import sys
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

from edge_agent.domain.settings import TelemetrySettings
from edge_agent.supervisor.machine import procfs
from edge_agent.telemetry.collector import TelemetryCollector
from edge_agent.telemetry.host import read_pressure
from edge_agent.telemetry.host_usage import OwnerUsage
from edge_agent.telemetry.probes import with_performance
from edge_agent.telemetry.reporter import WINDOW, TelemetryReporter
from intertie.base.values import changed
from intertie.model.devices import DeviceSample
from intertie.model.pool import Device, NodeCapability
from intertie.model.telemetry import DeviceTelemetry, telemetry_error
from tests.support.waiting import eventually_sync

GIB = 1 << 30
GPU = Device(index=0, uuid="GPU-a", vendor="nvidia", model="NVIDIA L4", memory=24 * GIB)
NODE = NodeCapability(
    cpu=1000, memory=GIB, disk=GIB, architecture="x86_64", devices=(GPU, changed(GPU, index=1))
)


def _summary(*samples: dict[str, Any], allocated: bool = False) -> DeviceTelemetry:
    """Return the summary after some samples. This process plays the supervisor."""
    stream = iter([{0: DeviceSample(uuid=GPU.uuid, **each)} for each in samples])
    held = [0] if allocated else []
    reporter = TelemetryReporter(
        [GPU], stream.__next__, lambda: held, os.getpid, with_host=True, sees_all_processes=True
    )
    for _ in samples:
        reporter.update()
    assert not telemetry_error(reporter.summary, {0})
    return reporter.summary.devices[0]


def test_spike_does_not_reach_the_summary() -> None:
    idle = {"memory_bandwidth_percent": 10, "memory_used_bytes": 0}
    busy = {"memory_bandwidth_percent": 99, "memory_used_bytes": 20 * GIB}
    summary = _summary(idle, idle, idle, busy, busy)
    assert (summary.memory_bandwidth, summary.owner_memory) == (0.1, 0)
    summary = _summary(idle, idle, busy, busy, busy)
    assert (summary.memory_bandwidth, summary.owner_memory) == (0.99, 20 * GIB)


def test_only_foreign_processes_count_on_an_allocated_device() -> None:
    processes = {os.getpid(): 9 * GIB, os.getppid(): 2 * GIB, 2**22 + 1: 5 * GIB}
    sample = {"processes": processes, "memory_used_bytes": 16 * GIB, "utilization_percent": 100}
    summary = _summary(sample, allocated=True)
    assert (summary.owner_memory, summary.owner_utilization) == (2 * GIB, 0)


@pytest.mark.parametrize(
    ("vendor", "model", "total_mib", "used_mib", "processes", "on_host", "is_free"),
    [
        # Idle drivers, as an agent in a container sees them.
        ("huawei", "Ascend 910B4", 32_768, 3_043, {}, False, True),
        ("huawei", "Ascend 910B3", 65_536, 3_391, {}, False, True),
        ("huawei", "Ascend 310", 7_759, 2_703, None, False, True),
        ("huawei", "Ascend 950PR", 131_072, 6_100, {}, False, True),
        ("nvidia", "T4", 15_360, 1_300, {}, False, True),
        # The owner's process is hidden, or the driver does not know its size.
        ("nvidia", "H100", 81_920, 5_000, {}, False, False),
        ("nvidia", "H100", 81_920, 5_000, None, True, False),
        ("nvidia", "H100", 81_920, 5_000, {1: 0}, True, False),
        ("nvidia", "MX150", 2_048, 1_400, {}, False, False),
        ("huawei", "Ascend 910B4", 32_768, 5_000, {}, False, False),
        # A complete list decides, unless most of the memory has leaked.
        ("cambricon", "MLU590", 81_920, 9_000, {}, True, True),
        ("huawei", "Ascend 910B4", 32_768, 3_200, {1: 100 << 20}, True, True),
        ("huawei", "Ascend 910B4", 32_768, 3_900, {1: GIB}, True, False),
        ("nvidia", "H100", 81_920, 70_000, {}, True, False),
    ],
)
async def test_memory_of_an_idle_driver_is_not_the_owners(
    vendor: str,
    model: str,
    total_mib: int,
    used_mib: int,
    processes: dict[int, int] | None,
    on_host: bool,
    is_free: bool,
) -> None:
    device = changed(GPU, vendor=vendor, model=model, memory=total_mib << 20)
    sample = DeviceSample(uuid=GPU.uuid, memory_used_bytes=used_mib << 20, processes=processes)
    reporter = TelemetryReporter(
        [device], lambda: {0: sample}, list, os.getpid, with_host=False, sees_all_processes=on_host
    )
    await reporter.start()
    assert reporter.free_devices() == ([0] if is_free else [])


def test_unreadable_device_loses_its_readings_but_stays_the_owners() -> None:
    busy = {"memory_used_bytes": 20 * GIB, "memory_bandwidth_percent": 99}
    summary = _summary(busy, *[{"error": "a vendor call hangs"}] * WINDOW)
    assert (summary.memory_bandwidth, summary.owner_memory) == (None, 20 * GIB)


def test_summary_of_absurd_readings_is_valid() -> None:
    assert _summary({"memory_used_bytes": 1 << 62, "temperature_c": -20.0}).memory == 1


def test_metrics_have_base_units_and_omit_unknown_readings(tmp_path: Path) -> None:
    chip = tmp_path / "hwmon0"
    chip.mkdir()
    files = {"name": "nct6775", "temp1_input": "41500", "temp1_label": "Inlet"}
    files |= {"temp2_input": "-273000", "temp3_input": "N/A", "fan1_input": "1200"}
    for name, text in files.items():
        (chip / name).write_text(f"{text}\n")
    sample = DeviceSample(
        uuid="GPU-a", utilization_percent=50, link_errors=0, throttling=("power",)
    )
    registry = CollectorRegistry()
    collector = TelemetryCollector([GPU], lambda: {0: sample}, tmp_path)
    registry.register(collector)

    def values(name: str) -> list[float]:
        samples = (each for family in registry.collect() for each in family.samples)
        return [each.value for each in samples if each.name == f"intertie_{name}"]

    assert values("device_utilization_ratio") == [0.5]
    assert values("device_link_errors_total") == [0]
    assert values("device_throttled") == values("device_up") == [1]
    assert values("device_power_watts") == []
    eventually_sync(lambda: values("host_temperature_celsius") == [41.5], what="the sensor")
    assert values("host_fan_rpm") == [1200]


def test_pressure_is_read_where_the_kernel_has_it(tmp_path: Path) -> None:
    (tmp_path / "io").write_text("some avg10=25.00 avg60=1.00 avg300=0.10 total=7\nfull avg10=9.00")
    assert read_pressure(str(tmp_path)) == {"io": 0.25}


def _settings(cache: Path, script: str, timeout_ms: int = 60_000) -> TelemetrySettings:
    probes = {"nvidia": [sys.executable, "-c", script]}
    return TelemetrySettings(
        device_probes=probes, probe_cache=str(cache), probe_timeout_ms=timeout_ms
    )


def test_probe_runs_once_on_an_idle_device_until_the_driver_changes(tmp_path: Path) -> None:
    script = """import os; print('warming up')
print('{"tflops": %s, "memory_bandwidth": 250}' % os.environ['RESULT'])"""
    settings = _settings(tmp_path, script)
    first = with_performance(NODE, settings, {1: {"RESULT": "90"}})
    assert [(each.tflops, each.source) for each in first.performance] == [(90, "measured")]
    assert with_performance(NODE, settings, {}) == first
    upgraded = with_performance(changed(NODE, software={"driver": "999"}), settings, {})
    assert not upgraded.performance
    assert "in use" in upgraded.probe_details["performance/NVIDIA L4"]


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("import torchless", "exit status 1: ModuleNotFoundError"),
        ("""print('{"tflops": NaN, "memory_bandwidth": 1}')""", "no plausible"),
        ("""print('{"tflops": "9", "memory_bandwidth": 1}')""", "no plausible"),
        ("import os; os.write(1, b'\\xff')", "no plausible"),
        ("import signal; signal.pause()", "timed out"),
    ],
)
def test_failed_probe_gives_a_reason(tmp_path: Path, script: str, reason: str) -> None:
    settings = _settings(tmp_path, script, 100 if reason == "timed out" else 60_000)
    node = with_performance(NODE, settings, {0: {}})
    assert not node.performance
    assert reason in node.probe_details["performance/NVIDIA L4"]


def test_cpu_probe_measures_a_core(tmp_path: Path) -> None:
    settings = changed(_settings(tmp_path, ""), cpu_probe=True, device_probes={})
    (core,) = with_performance(NODE, settings, {}).performance
    assert core.model == "cpu"
    assert core.tflops < 5


def test_host_usage_excludes_the_processes_of_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    """On 16 cores and 64 GiB, a run uses 4 cores and 20 GiB, and the owner 6 cores and 10 GiB."""
    usage, seconds = OwnerUsage(16_000, 64 * GIB), 0

    def read(path: str) -> bytes:
        if path == "/proc/stat":
            return b"cpu %d 0 0 %d 0 0 0 0 0 0" % (1000 * seconds, 600 * seconds)
        return b"MemTotal: %d kB MemAvailable: %d kB" % (64 << 20, 34 << 20)

    def snapshot() -> dict[int, procfs.Proc]:
        rows = ((10, 1, 0, 0), (11, 10, 400, 20), (20, 1, 600, 10))
        pages = GIB // procfs.PAGE_BYTES
        return {
            pid: procfs.Proc(pid, parent, 0, "R", 0, ticks * seconds, gib * pages, 0, "", True)
            for pid, parent, ticks, gib in rows
        }

    monkeypatch.setattr(procfs, "read", read)
    monkeypatch.setattr(procfs, "snapshot", snapshot)
    monkeypatch.setattr(os, "cpu_count", lambda: 16)
    assert usage.read([10]) == (0, 10 * GIB)
    seconds = 10
    assert usage.read([10]) == (6_000, 10 * GIB)
