"""The cgroup backends on this machine's kernel. tests/guest has the controllers of version 2."""

import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.supervisor.machine.cgroup import CgroupFs, CgroupMount, RunCgroup, read_mounts
from edge_agent.supervisor.machine.cgroup_v1 import BackendV1
from edge_agent.supervisor.machine.cgroup_v2 import BackendV2
from edge_agent.supervisor.machine.containment import machine_mounts
from edge_agent.supervisor.spec import Limits

LIMITS = Limits(memory_bytes=1 << 20, cpu_millis=1500, pids=9)


@pytest.fixture
def sleeper() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(["sleep", "600"]) as process:
        yield process
        process.kill()


def test_plain_directory_is_not_a_backend(tmp_path: Path) -> None:
    (tmp_path / "cgroup.controllers").write_text("cpu memory pids")
    assert BackendV2.probe(CgroupFs(), str(tmp_path), "k1") is None
    assert (
        BackendV1.probe(CgroupFs(), [CgroupMount(str(tmp_path), 1, ("pids",), "/")], "k1") is None
    )
    assert [path.name for path in tmp_path.iterdir()] == ["cgroup.controllers"]


def test_read_mounts_resolves_own_cgroup() -> None:
    mountinfo = (
        "31 23 0:27 / /sys/fs/cgroup/memory rw,relatime shared:9 - cgroup cgroup rw,memory\n"
        "32 23 0:28 /box /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n"
        "33 23 0:29 / /sys/fs/cgroup/unified rw - cgroup2 none rw,nsdelegate\n"
        "34 23 0:30 / /proc rw - proc proc rw\n"
    )
    own = "4:memory:/a/b\n3:cpu,cpuacct:/box/c\n0::/u\n"
    mounts = read_mounts(mountinfo, own)
    assert mounts == [
        CgroupMount("/sys/fs/cgroup/memory", 1, ("memory",), "/a/b"),
        CgroupMount("/sys/fs/cgroup/cpu", 1, ("cpu", "cpuacct"), "/c"),
        CgroupMount("/sys/fs/cgroup/unified", 2, (), "/u"),
    ]
    assert mounts[0].own_directory == "/sys/fs/cgroup/memory/a/b"


class _BeforeLinux514(CgroupFs):
    def write(self, path: str, text: str) -> None:
        super().write(path.replace("cgroup.kill", "missing"), text)


def _real_unified() -> str | None:
    for mount in machine_mounts():
        if mount.version == 2 and os.access(mount.path, os.W_OK):
            return mount.path
    return None


@pytest.mark.skipif(_real_unified() is None, reason="no writable version 2 hierarchy here")
@pytest.mark.parametrize("fs", [CgroupFs(), _BeforeLinux514()], ids=["kill", "freeze"])
def test_v2_kill_works_on_real_kernel(sleeper: subprocess.Popen[bytes], fs: CgroupFs) -> None:
    root = _real_unified()
    assert root is not None
    backend = BackendV2.probe(fs, root, f"test{os.getpid()}")
    assert backend is not None
    try:
        group = backend.create("mark", Limits())
        fs.write(group.join_paths()[0], str(sleeper.pid))
        assert group.kill() == [sleeper.pid]
        assert sleeper.wait(10) == -signal.SIGKILL
        assert group.kill() == []
        cpu_ns = group.usage().cpu_ns
        assert cpu_ns is not None
    finally:
        for left in backend.existing().values():
            left.remove()
        backend.close()
    assert not Path(root, f"intertie-test{os.getpid()}").exists()


@pytest.fixture
def real_v1() -> Iterator[BackendV1]:
    backend = BackendV1.probe(CgroupFs(), machine_mounts(), f"test{os.getpid()}")
    if backend is None or not {"memory", "pids", "cpuacct"} <= backend.controllers:
        pytest.skip("no writable version 1 hierarchies here")
    yield backend
    for left in backend.existing().values():
        left.remove()
    backend.close()
    assert backend.existing() == {}


def _burn(group: RunCgroup) -> None:
    """Run a process in the cgroup until it has used measurable CPU time."""
    code = "import os; os.read(0, 1); x = b'x' * (1 << 24); sum(range(1 << 21))"
    with subprocess.Popen(["python3", "-S", "-c", code], stdin=subprocess.PIPE) as process:
        for path in group.join_paths():
            CgroupFs().write(path, str(process.pid))
        process.communicate(b"x")
    assert (group.usage().cpu_ns or 0) > 10_000_000


def test_v1_counts_usage_until_it_is_released(real_v1: BackendV1) -> None:
    limits = Limits(memory_bytes=64 << 20, cpu_millis=1000, pids=9)
    group = real_v1.create("a", limits)
    _burn(group)
    peak = group.usage().memory_peak_bytes
    assert peak is not None
    assert peak > 1 << 24
    assert real_v1.release(group)
    assert real_v1.existing() == {}


def test_v1_removes_a_cgroup_only_without_processes(
    real_v1: BackendV1, sleeper: subprocess.Popen[bytes]
) -> None:
    group = real_v1.create("a", LIMITS)
    (memory,) = (path for path in group.join_paths() if "/memory/" in path)
    CgroupFs().write(memory, str(sleeper.pid))
    assert group.kill() == []
    assert not real_v1.release(group)
    sleeper.kill()
    sleeper.wait()
    assert real_v1.release(group)
    again = real_v1.create("b", LIMITS)
    Path(again.join_paths()[0]).with_name("below").mkdir()
    assert real_v1.release(again)
    assert "b" not in real_v1.existing()


def test_v1_killed_cgroup_blocks_forks(
    real_v1: BackendV1, sleeper: subprocess.Popen[bytes]
) -> None:
    group = real_v1.create("a", LIMITS)
    for path in group.join_paths():
        CgroupFs().write(path, str(sleeper.pid))
    assert group.kill() == [sleeper.pid]
    (pids,) = (path for path in group.join_paths() if "/pids/" in path)
    assert CgroupFs().count(str(Path(pids).with_name("pids.max"))) == 0
    assert sleeper.wait(10) == -signal.SIGKILL
    assert real_v1.release(group)
    assert real_v1.existing() == {}
