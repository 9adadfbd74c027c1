"""Crash records, and the limits on the work that a task's files can cause."""

import json
import os
import stat
import struct
from contextlib import closing, suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from edge_agent.containment import cpu_allowance
from edge_agent.containment.crashes import CrashRecords, RepeatedCrashError
from edge_agent.domain.events import RunKey
from edge_agent.drivers.translate import to_start_rejected
from edge_agent.node_disk.privileges import strip_privileges
from edge_agent.run_files.checkpoints import disk_scan
from edge_agent.run_files.checkpoints.disk import TaskDisk
from edge_agent.run_files.contents.snapshot_tree import SnapshotReader
from edge_agent.run_files.outputs.selection import Outputs, select_outputs
from edge_agent.sandbox.image import ImageError, find_user
from edge_agent.supervisor.protocol import INVALID_ARGUMENT, ProtocolError
from intertie.base.clock import SystemClock
from intertie.model.token import Epoch, Token
from intertie.tree.reader import RefusedError, TreeReader
from serverlib.model.evidence import Evidence
from tests.support.edge_agent import TASK

KEY = RunKey(TASK, Token(Epoch(1, 1), 1))


def live_once(path: Path, ending: str, boot_id: str = "boot") -> None:
    """Act as one agent process, and leave the file as it is when that process ends."""
    with closing(CrashRecords(path, boot_id)) as records:
        record = records.for_run(KEY, 3)
        record.check()
        with record:
            if ending == "stop":
                records.release(KEY)
            left = path.read_bytes()
        if ending == "complete":
            record.reset()
        if ending in ("complete", "wait"):
            left = path.read_bytes()
    path.write_bytes(left)


def test_only_crashes_during_work_count(tmp_path: Path) -> None:
    path = tmp_path / "crashes"
    for ending in ("crash", "complete", "crash", "wait", "stop", "wait", "crash"):
        live_once(path, ending)
    with pytest.raises(RepeatedCrashError):
        live_once(path, "complete")
    live_once(path, "complete", "next boot")


def write_safetensors(path: Path, tensors: int, missing_bytes: int = 0) -> None:
    header: dict[str, object] = {"__metadata__": {"note": '"data_offsets": [0, 99999999]'}}
    header |= {f"t{n}": {"data_offsets": [n, n + 1]} for n in range(tensors)}
    text = json.dumps(header).encode() + b"  "
    content = struct.pack("<Q", len(text)) + text + bytes(tensors)
    path.write_bytes(content[: len(content) - missing_bytes])


def scan(root: Path) -> list[bool]:
    """Return whether each file is intact."""
    directories = Mock(root=root, checkpoint=root, upload=root / "missing")
    work = Mock(directories=directories, tree=TreeReader(root))
    work.lower_layers.return_value = ((), "")
    disk = TaskDisk(Mock(), work)
    disk.reader = SnapshotReader(root)
    files = disk_scan.DiskScanner(disk, 0, SystemClock()).scan().files
    return [not file.is_truncated for file in files.values()]


@pytest.mark.parametrize("step_bytes", [7, 1 << 17])
def test_a_cut_safetensors_file_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step_bytes: int
) -> None:
    monkeypatch.setattr(disk_scan, "_HEADER_STEP_BYTES", step_bytes)
    for missing in (0, 1, 60):
        write_safetensors(tmp_path / f"{missing}.safetensors", 50, missing)
    assert scan(tmp_path) == [True, False, False]


def test_hard_links_are_read_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_safetensors(tmp_path / "a.safetensors", 5)
    for n in range(50):
        os.link(tmp_path / "a.safetensors", tmp_path / f"{n}.safetensors")
    offsets, pread = [], os.pread

    def counted(fd: int, size: int, offset: int) -> bytes:
        offsets.append(offset)
        return pread(fd, size, offset)

    monkeypatch.setattr(os, "pread", counted)
    assert scan(tmp_path) == [True] * 51
    assert offsets.count(8) == 1  # where the header starts


def test_a_tree_that_needs_too_much_cpu_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cpu_allowance, "MAX_CPU_S", -1)
    monkeypatch.setattr(disk_scan, "_MAX_HOME_CPU_S", -1)
    (tmp_path / "file").touch()
    with pytest.raises(RefusedError, match="CPU time"):
        scan(tmp_path)
    with pytest.raises(RefusedError, match="CPU time"):
        select_outputs(TreeReader(tmp_path), ["**/x"], Outputs())


def test_nothing_in_a_cached_tree_gives_privileges(tmp_path: Path) -> None:
    program, outside = tmp_path / "tree/hidden/program", tmp_path / "outside"
    program.parent.mkdir(parents=True)
    for path in (program, outside):
        path.touch()
        path.chmod(0o6755)
    program.with_name("link").symlink_to(outside)
    if os.geteuid() == 0:
        cap_net_raw = struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)
        with suppress(OSError):  # A container may not allow these.
            os.setxattr(program, "security.capability", cap_net_raw)
            os.mknod(program.with_name("null"), stat.S_IFCHR, os.makedev(1, 3))
    program.parent.chmod(0o2111)
    strip_privileges(tmp_path / "tree", "run.image")
    modes = [stat.S_IMODE(path.stat().st_mode) for path in (program, program.parent, outside)]
    assert modes == [0o755, 0o511, 0o6755]
    assert "security.capability" not in os.listxattr(program)
    assert not program.with_name("null").exists()
    program.parent.chmod(0o755)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("a\0b:x:7:7::/:", "NUL byte"),
        ("a:x:7:7::/ho\0me:", "NUL byte"),
        ("a:x:7:seven::/:", "invalid user or group ID 'seven'"),
        (f"a:x:7:{2**32}::/:", "invalid user or group ID"),
    ],
)
def test_a_bad_account_of_an_image_is_explained(tmp_path: Path, line: str, message: str) -> None:
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/passwd").write_text(line)
    with pytest.raises(ImageError, match=message):
        find_user((str(tmp_path),), "7")


@pytest.mark.parametrize("field", ["argv", "env", "env[USER]", "cwd"])
def test_a_value_that_the_supervisor_refuses_is_the_tasks_error(field: str) -> None:
    rejected = to_start_rejected(KEY, ProtocolError(INVALID_ARGUMENT, "no NUL", field))
    assert list(rejected.evidence) == [Evidence.STAGING_USER]
