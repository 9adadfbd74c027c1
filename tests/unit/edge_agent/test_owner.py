"""Which processes on a device are the owner's, and what the agent does without its region."""

import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from edge_agent.domain.events import StopProcess, YieldToOwner
from edge_agent.supervisor.machine import procfs
from edge_agent.telemetry.reporter import TelemetryReporter
from intertie.model.devices import DeviceSample
from intertie.model.pool import Device
from intertie.model.telemetry import DeviceTelemetry, NodeTelemetry
from intertie.model.units import GIB, MIB
from tests.support.captures import KFD, ReplayedMachine, gpu_xml
from tests.support.device_hosts import npu_910b, npu_table
from tests.support.edge_agent import CoreHarness
from tests.support.waiting import eventually_sync

GPU = Device(index=0, uuid="GPU-a", vendor="nvidia", model="NVIDIA L4", memory=24 * GIB)
OWNER = 1
EXITED = 2**22 + 1
WORK = {"processes": {OWNER: 400 * MIB}}


def follow(samples: Callable[[], Any], count: int, **options: Any) -> bool:
    """Return whether a device with a run is reclaimed. This process plays the supervisor."""
    options = {"supervisor": os.getpid, "sees_all_processes": True, **options}
    reporter = TelemetryReporter([GPU], samples, lambda: [0], with_host=False, **options)
    for _ in range(count):
        reporter.update()
    return reporter.summary.devices[0].has_owner_process


def reclaims(*samples: dict[str, Any], **options: Any) -> bool:
    stream = ({0: DeviceSample(uuid=GPU.uuid, **each)} for each in samples)
    return follow(stream.__next__, len(samples), **options)


@pytest.mark.parametrize(
    ("sample", "expected"),
    [
        (WORK, True),
        ({"processes": {OWNER: 0}, "memory_used_bytes": 2 * GIB}, True),
        ({"processes": {OWNER: 30 * MIB}}, False),
        ({"processes": {OWNER: 9 * GIB}, "graphics_pids": (OWNER,)}, False),
        ({"processes": {OWNER: 2 * GIB}, "mixed_pids": (OWNER,)}, False),
        ({"processes": {OWNER: 9 * GIB}, "mixed_pids": (OWNER,)}, True),
        ({"processes": {EXITED: 9 * GIB, 0: GIB}}, False),
        ({"processes": {}, "memory_used_bytes": 20 * GIB}, False),
        ({"processes": None, "memory_used_bytes": 20 * GIB}, False),
    ],
)
def test_only_a_proven_computation_reclaims(sample: dict[str, Any], expected: bool) -> None:
    assert reclaims(sample, sample) == expected


def test_the_owner_must_stay_for_two_samples_and_leaves_only_with_a_list() -> None:
    assert not reclaims(WORK)
    assert reclaims(WORK, WORK, {"processes": None}, {"error": "a vendor call hangs"})
    assert not reclaims(WORK, WORK, {"processes": {}})


@pytest.mark.parametrize(
    "doubt",
    [{"sees_all_processes": False}, {"supervisor": lambda: 0}, {"task_uids": range(1 << 32)}],
)
def test_a_process_that_may_be_a_tasks_does_not_reclaim(doubt: dict[str, Any]) -> None:
    assert not reclaims(WORK, WORK, **doubt)


def test_a_guests_process_does_not_reclaim_before_or_after_its_exit() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as guest:
        sample = {"processes": {guest.pid: GIB}}
        assert not reclaims(sample, sample)
    assert not reclaims(sample, sample)


def test_a_listed_pid_of_a_guest_never_becomes_the_owners() -> None:
    supervisors = iter([OWNER, *[os.getpid()] * 3])
    assert not reclaims(*[WORK] * 4, supervisor=supervisors.__next__)


@pytest.fixture
def mps_server(tmp_path: Path) -> Iterator[int]:
    """Return the PID of a daemon of the host that has the name of the MPS server."""
    program = tmp_path / "nvidia-cuda-mps-server"
    program.symlink_to("/bin/sleep")
    pid = int(subprocess.check_output(["sh", "-c", f"{program} 600 >/dev/null & echo $!"]))
    eventually_sync(lambda: procfs.read(f"/proc/{pid}/comm").startswith(b"nvidia"))
    yield pid
    os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize("is_owner", [True, False])
@pytest.mark.parametrize("vendor", ["nvidia-mps", "amd", "ascend"])
def test_the_lists_of_vendors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mps_server: int, vendor: str, is_owner: bool
) -> None:
    machine = ReplayedMachine(tmp_path / "root", monkeypatch)
    pid = OWNER if is_owner else os.getpid()
    if vendor == "nvidia-mps":
        row = "<pid>{}</pid><type>{}</type><used_memory>900 MiB</used_memory>"
        rows = row.format(mps_server, "C") + row.format(pid, "M")
        machine.nvidia(gpu_xml(0, "NVIDIA L4", 24_000, f"<processes>{rows}</processes>"))
    elif vendor == "amd":
        machine.amd(1, 110000, 24_560)
        machine.files({f"{KFD}/1/gpu_id": "5", f"sys/class/kfd/kfd/proc/{pid}/vram_5": str(GIB)})
    else:
        machine.load(npu_table("24.1.rc2", npu_910b(0), [f"| 0 0 | {pid} | python | 900 |"]))
    assert follow(machine.samples, 2) == is_owner


@pytest.mark.parametrize(
    ("is_guest", "device", "notices"), [(True, 0, [7_000]), (True, 1, []), (False, 0, [])]
)
def test_the_agent_signals_only_the_guests_of_that_device_once(
    agent: CoreHarness, is_guest: bool, device: int, notices: list[int]
) -> None:
    agent.report_running(agent.start(is_guest=is_guest, devices=(device,), reclaim_notice_ms=7_000))
    used = DeviceTelemetry(index=0, has_owner_process=True)
    event = YieldToOwner(telemetry=NodeTelemetry(devices=(used,)))
    effects = agent.handle(event) + agent.handle(event)
    assert [each.notice_ms for each in effects if isinstance(each, StopProcess)] == notices
