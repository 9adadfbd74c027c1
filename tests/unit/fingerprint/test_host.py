"""Host probes, on the real host and on simulated ones."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import pytest

from edge_agent.fingerprint.host import (
    probe_cpu,
    probe_deployment,
    probe_disk,
    probe_host,
    probe_memory,
    probe_numa,
)
from edge_agent.fingerprint.model import (
    Absence,
    Cpu,
    Deployment,
    Found,
    Memory,
    NotFound,
    NumaNode,
    Probe,
)

FakeRoot = Callable[[dict[str, str]], Path]
T = TypeVar("T")

NO_GROUPS = {"proc/self/cgroup": "0::/\n", "proc/self/mountinfo": ""}
MEMINFO = "MemTotal:  8388608 kB\nMemAvailable:  4194304 kB\nSwapTotal:  1048576 kB\nHuge: 0\n"


def value_of(probe: Probe[T]) -> T:
    assert isinstance(probe, Found), probe
    return probe.value


def missing(probe: Probe[T]) -> NotFound:
    assert isinstance(probe, NotFound), probe
    return probe


def test_real_host_has_architecture_kernel_and_boot_id() -> None:
    host = value_of(probe_host())
    assert host.architecture == os.uname().machine
    assert host.kernel == os.uname().release
    assert len(host.boot_id) == 36


def test_real_host_cpus_match_affinity() -> None:
    cpu = value_of(probe_cpu())
    assert set(cpu.allowed) == os.sched_getaffinity(0)
    assert cpu.sockets >= 1
    assert 0 < cpu.usable_millicores <= 1000 * len(cpu.allowed)


def test_real_host_has_memory_disk_and_numa_nodes(tmp_path: Path) -> None:
    memory = value_of(probe_memory())
    assert 0 < memory.usable_mib <= memory.total_mib
    disk = value_of(probe_disk(tmp_path))
    assert 0 <= disk.free_mib <= disk.total_mib
    numa = probe_numa()
    assert isinstance(numa, NotFound) or len(numa.value) >= 1


def test_cpu_quota_limits_usable_cores() -> None:
    assert Cpu((0, 1, 2, 3), 1500, "", 1).usable_millicores == 1500
    assert Cpu((0, 1), 8000, "", 1).usable_millicores == 2000
    assert Cpu((0, 1), None, "", 1).usable_millicores == 2000


def test_arm_cpu_model_uses_numeric_codes(fake_root: FakeRoot) -> None:
    cpuinfo = "processor\t: 0\nCPU implementer\t: 0x48\nCPU part\t: 0xd01\n"
    sockets = {
        f"sys/devices/system/cpu/cpu{cpu}/topology/physical_package_id": f"{cpu // 2}\n"
        for cpu in range(4)
    }
    cpu = value_of(probe_cpu(fake_root(NO_GROUPS | sockets | {"proc/cpuinfo": cpuinfo})))
    assert cpu.model == "implementer 0x48 part 0xd01"
    assert cpu.sockets == 2


def test_cgroup_limit_caps_usable_memory(fake_root: FakeRoot) -> None:
    root = fake_root(
        {
            "proc/meminfo": MEMINFO,
            "proc/self/cgroup": "0::/task\n",
            "proc/self/mountinfo": "29 24 0:25 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n",
            "sys/fs/cgroup/cgroup.controllers": "memory\n",
            "sys/fs/cgroup/task/memory.max": f"{512 << 20}\n",
        }
    )
    memory = value_of(probe_memory(root))
    assert memory == Memory(total_mib=8192, available_mib=512, limit_mib=512, swap_mib=1024)
    assert memory.usable_mib == 512


def test_unlimited_memory_is_fully_usable(fake_root: FakeRoot) -> None:
    memory = value_of(probe_memory(fake_root(NO_GROUPS | {"proc/meminfo": MEMINFO})))
    assert memory.limit_mib is None
    assert memory.usable_mib == 8192


def test_memory_that_a_gpu_has_added_is_not_the_hosts(fake_root: FakeRoot) -> None:
    files = {"proc/meminfo": MEMINFO}
    for node, cpus in enumerate(("0-71", "", "")):  # The last is a CXL memory expander.
        directory = f"sys/devices/system/node/node{node}"
        files[f"{directory}/cpulist"] = f"{cpus}\n"
        files[f"{directory}/meminfo"] = f"Node {node} MemTotal:  2097152 kB\n"
        files[f"{directory}/distance"] = "10 80 80\n"
    files["proc/driver/nvidia/gpus/0009:01:00.0/numa_status"] = "Node: 1\nStatus: online\n"
    files["proc/driver/nvidia/gpus/0019:01:00.0/numa_status"] = "Node: -1\nStatus: disabled\n"
    assert value_of(probe_memory(fake_root(NO_GROUPS | files))).usable_mib == 8192 - 2048


def test_malformed_meminfo_fails_probe(fake_root: FakeRoot) -> None:
    probe = missing(probe_memory(fake_root(NO_GROUPS | {"proc/meminfo": "nonsense\n"})))
    assert probe.absence is Absence.FAILED
    assert "MemTotal" in probe.reason


def test_missing_disk_path_is_absent(tmp_path: Path) -> None:
    probe = missing(probe_disk(tmp_path / "nowhere"))
    assert probe.absence is Absence.ABSENT
    assert "nowhere" in probe.reason


def test_numa_nodes_have_cpus_memory_and_distances(fake_root: FakeRoot) -> None:
    directory = "sys/devices/system/node"
    files = {f"{directory}/online": "0-1\n"}
    for node in range(2):
        files |= {
            f"{directory}/node{node}/cpulist": f"{4 * node}-{4 * node + 3}\n",
            f"{directory}/node{node}/meminfo": f"Node {node} MemTotal:  1048576 kB\n",
            f"{directory}/node{node}/distance": "10 21\n" if node == 0 else "21 10\n",
        }
    assert value_of(probe_numa(fake_root(files))) == (
        NumaNode(0, (0, 1, 2, 3), 1024, (10, 21)),
        NumaNode(1, (4, 5, 6, 7), 1024, (21, 10)),
    )


def test_kernel_without_numa_is_absent(tmp_path: Path) -> None:
    assert missing(probe_numa(tmp_path)).absence is Absence.ABSENT


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({".dockerenv": "", "proc/cpuinfo": "flags\t: fpu hypervisor\n"}, Deployment.CONTAINER),
        ({"run/.containerenv": ""}, Deployment.CONTAINER),
        ({"proc/cpuinfo": "flags\t: fpu vme hypervisor lm\n"}, Deployment.VM),
        (
            {
                "proc/cpuinfo": "flags\t: fpu vme\n",
                "sys/class/dmi/id/sys_vendor": "Supermicro\n",
                "sys/class/dmi/id/product_name": "SYS-821GE\n",
            },
            Deployment.BARE_METAL,
        ),
        (
            {
                "proc/cpuinfo": "CPU part\t: 0xd0c\n",
                "sys/class/dmi/id/sys_vendor": "Amazon EC2\n",
                "sys/class/dmi/id/product_name": "c7g.metal\n",
            },
            Deployment.BARE_METAL,
        ),
        (
            {
                "proc/cpuinfo": "CPU part\t: 0xd0c\n",
                "sys/class/dmi/id/sys_vendor": "QEMU\n",
                "sys/class/dmi/id/product_name": "KVM Virtual Machine\n",
            },
            Deployment.VM,
        ),
    ],
)
def test_deployment_is_detected(
    fake_root: FakeRoot, files: dict[str, str], expected: Deployment
) -> None:
    assert value_of(probe_deployment(fake_root(files))) is expected


def test_unknown_deployment_is_unsupported(fake_root: FakeRoot) -> None:
    probe = missing(probe_deployment(fake_root({"proc/cpuinfo": "CPU part\t: 0xd0c\n"})))
    assert probe.absence is Absence.UNSUPPORTED
