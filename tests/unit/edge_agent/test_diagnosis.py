"""Which evidence explains a failure, and what counts as progress."""

from pathlib import Path
from typing import Any

import pytest

from edge_agent.diagnosis.failures import (
    common_mistake,
    refused_write,
    sandbox_limit,
    storage_error,
)
from edge_agent.diagnosis.shared_files import until_lost_mount
from edge_agent.domain.progress import ActivitySample, ProcessActivity, describe_stall, has_progress
from intertie.base.values import changed
from intertie.model.devices import DeviceEvent, DeviceSample, Severity
from intertie.model.failure import EvidenceSource
from intertie.model.spec import DataItem
from intertie.model.states import FailureClass
from serverlib.logscan.rules import load_rules
from serverlib.logscan.scan import scan
from serverlib.model.evidence import Evidence
from serverlib.rules.failure.diagnosis import Observations, diagnose
from tests.support.edge_agent import CoreHarness
from tests.support.fakes.region_server import start_command

F, S = FailureClass, EvidenceSource
XID_79 = DeviceEvent(code="xid-79", severity=Severity.FATAL, message="XID 79", uuid="GPU-a")
XID_13 = changed(XID_79, severity=Severity.APPLICATION)
ECC = "CUDA error: uncorrectable ECC error encountered"
LOST_MOUNT = "intertie: lost the shared directory of rank 0: [Errno 32] Broken pipe"
KILLED_RANK = {"exit_code": None, "signal": 9, "in_gang": True}
SPINS = DeviceSample(
    uuid="a", utilization_percent=100, memory_bandwidth_percent=0, processes={1: 1 << 30}
)
COMMAND = start_command("projects/p/tasks/t", ["train"])
IDLE = DeviceSample(uuid="b", utilization_percent=0, memory_bandwidth_percent=0)


@pytest.mark.parametrize(
    ("log", "fields", "expected"),
    [
        ("KeyError: 1", {"device_events": (XID_13, XID_79)}, (F.HARDWARE, S.DEVICE)),
        ("", {"device_events": (XID_13,)}, (F.USER, S.DEVICE)),
        (ECC, {}, (F.HARDWARE, S.LOG)),
        (ECC, {"evidence": {Evidence.OOM: "kernel"}}, (F.OOM_HOST, S.KERNEL)),
        (ECC, {"exit_code": None, "signal": 9}, (F.UNKNOWN, S.EXIT)),
        ("", {"evidence": {Evidence.DEVICE_MEMORY: "it used 2GiB"}}, (F.OOM_DEVICE, S.WATCHDOG)),
        ("Signal 9 (SIGKILL) received by PID 7", {}, (F.UNKNOWN, S.LOG)),
        ("Input/output error", {"storage_error": "I/O error, dev sda"}, (F.IO, S.KERNEL)),
        ("KeyError: 1", {"storage_error": "I/O error, dev sda"}, (F.USER, S.LOG)),
        ("ConnectionRefusedError: Connection refused", {}, (F.USER, S.EXIT)),
        ("ConnectionRefusedError: Connection refused", {"in_gang": True}, (F.COMMUNICATION, S.LOG)),
        ("ConnectionRefusedError: Connection refused", KILLED_RANK, (F.UNKNOWN, S.EXIT)),
        (LOST_MOUNT, KILLED_RANK, (F.COMMUNICATION, S.LOG)),
    ],
)
def test_evidence_that_a_task_cannot_forge_comes_first(
    log: str, fields: dict[str, Any], expected: tuple[FailureClass, EvidenceSource]
) -> None:
    found = scan(log, load_rules())
    seen = Observations(exit_code=1, log=found.diagnosis if found else None)
    diagnosis = diagnose(changed(seen, **fields))
    assert (diagnosis.failure_class, diagnosis.source) == expected
    assert diagnosis.action


def test_errors_after_the_loss_of_a_mount_do_not_hide_it() -> None:
    log = f"{LOST_MOUNT}\nsh: 9: echo: echo: I/O error\n"
    found = scan(until_lost_mount(log), load_rules())
    assert found is not None
    assert (found.diagnosis.failure_class, found.diagnosis.evidence) == (
        F.COMMUNICATION,
        LOST_MOUNT,
    )


@pytest.mark.parametrize(
    ("log", "field"),
    [
        ('sudo: The "no new privileges" flag is set', "run.user"),
        ("/bin/python: No module named pip", "run.setup"),
        ("No module named 'pipeline'", ""),
    ],
)
def test_a_limit_of_the_sandbox_names_the_field_that_lifts_it(log: str, field: str) -> None:
    found = sandbox_limit(log)
    assert bool(found) == bool(field)
    assert found is None or field in found.action


def test_only_recent_storage_errors_of_the_kernel_count(tmp_path: Path) -> None:
    now_us = int(float(Path("/proc/uptime").read_text().split()[0]) * 1e6)
    (tmp_path / "kmsg").write_text(
        "3,1,0,-;I/O error, dev sda, sector 1\n"
        f"6,2,{now_us},-;python[7]: segfault in I/O error, dev sdb\n"
        f"11,3,{now_us},-;I/O error, dev written-by-a-process\n"
        f"3,4,{now_us},-;blk_update_request: I/O error, dev nvme0n1, sector 8\n"
    )
    assert "nvme0n1" in storage_error(now_us // 2_000, tmp_path / "kmsg")
    assert not storage_error(1, tmp_path / "missing")


@pytest.mark.parametrize(
    ("nodes", "processes", "devices", "expected"),
    [
        (1, [("S", 10, 100)], [], False),
        (1, [("R", 5_000, 0)], [], True),
        (1, [("D", 0, 1 << 20)], [], True),
        (1, [("R", 5_000, 0), ("T", 0, 0)], [], False),
        (2, [("R", 5_000, 0)], [SPINS], False),
        (1, [("S", 0, 0)], [SPINS], True),  # Without a peer, it is computing.
        (2, [("S", 0, 0)], [changed(SPINS, memory_bandwidth_percent=40)], True),
        (2, [("S", 0, 0)], [changed(SPINS, memory_bandwidth_percent=None)], True),
        (1, [("R", 5_000, 0), ("S", 0, 0)], [SPINS, IDLE], False),
        (1, [("R", 5_000, 0), ("R", 5_000, 0)], [SPINS, IDLE], True),
    ],
)
def test_quiet_work_is_progress_but_waiting_is_not(
    nodes: int, processes: list[tuple[str, int, int]], devices: list[DeviceSample], expected: bool
) -> None:
    now = {pid: ProcessActivity(*each) for pid, each in enumerate(processes, 1)}
    earlier = {pid: ProcessActivity(each.state, 0, 0) for pid, each in now.items()}
    before = ActivitySample(at_ms=0, written=(0,), processes=earlier, devices=tuple(devices))
    after, command = changed(before, at_ms=5_000, processes=now), changed(COMMAND, nodes=nodes)
    assert has_progress(before, after, command) is expected
    assert has_progress(before, changed(after, written=(1,)), command)


def test_a_process_that_stays_blocked_is_an_io_failure() -> None:
    stall = describe_stall("D", 60_000, 1, "")
    assert (stall.failure_class, stall.is_symptom) == (F.IO, False)


@pytest.mark.parametrize(
    "name", ["I/O error, dev ", "EXT4-fs error", "LustreError: ", "LustreError: 1-"]
)
def test_a_process_name_cannot_forge_a_storage_error(tmp_path: Path, name: str) -> None:
    now_us = int(float(Path("/proc/uptime").read_text().split()[0]) * 1e6)
    (tmp_path / "kmsg").write_text(
        f"6,1,{now_us},-;{name}[77]: segfault at 0 ip 0000 sp 0000 error 4\n"
        f"6,2,{now_us},-;traps: {name}[77] trap invalid opcode ip:0 sp:0 error:0\n"
        f"4,3,{now_us},-;{name} invoked oom-killer: gfp_mask=0xcc0(GFP_KERNEL), order=0\n"
    )
    assert not storage_error(now_us // 2_000, tmp_path / "kmsg")


@pytest.mark.parametrize(
    "message",
    [
        "critical medium error, dev sda, sector 8 op 0x0:(READ)",
        "Buffer I/O error on dev dm-0, logical block 0, async page read",
        "EXT4-fs error (device sda1): ext4_find_entry:1455: reading directory lblock 0",
        "XFS (sdb1): metadata I/O error in xfs_imap_to_bp",
        "nfs: server files not responding, still trying",
        "LustreError: 11-0: fs-OST0001-osc: operation ost_read failed",
        "LustreError: 4242:0:(file.c:100:ll_close()) close failed",
    ],
)
def test_storage_errors_are_recognized(tmp_path: Path, message: str) -> None:
    now_us = int(float(Path("/proc/uptime").read_text().split()[0]) * 1e6)
    (tmp_path / "kmsg").write_text(f"3,1,{now_us},-;{message}\n")
    assert storage_error(now_us // 2_000, tmp_path / "kmsg") == message


def test_storage_that_turns_read_only_is_not_blamed_on_the_user(tmp_path: Path) -> None:
    data = (
        DataItem(name="in", uri="volume:in"),
        DataItem(name="out", uri="volume:out", mode="write"),
        DataItem(name="own", uri="s3://bucket/own/", mode="copy"),
    )
    command = changed(CoreHarness().command(), data=data)
    line = "OSError: [Errno 30] Read-only file system: "
    assert refused_write(f"{line}'data/in/x'", command, str(tmp_path))
    assert not refused_write(f"{line}'data/in/x'", command, "/proc")  # It accepts no files.
    for paths in ("'data/out/x'", "'data/own/x'", "'data/in/x' -> 'data/out/x'", "'x'"):
        assert not refused_write(line + paths, command, str(tmp_path))


@pytest.mark.parametrize(
    ("line", "fix"),
    [
        ("lmdb.Error: db: File too large", "map_size"),
        ("ModuleNotFoundError: No module named 'torch'", "--requirements"),
        ("RuntimeError: Parent directory /checkpoints does not exist.", "CHECKPOINT_DIR"),
    ],
)
def test_common_mistakes_get_their_fix(line: str, fix: str) -> None:
    found = common_mistake(line)
    assert found is not None
    assert fix in found.action
