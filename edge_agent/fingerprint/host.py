"""Probe the host: CPUs, memory, disk, NUMA and virtualization."""

import os
import re
from pathlib import Path

from edge_agent.fingerprint.limits import cpu_quota_millicores, memory_limit_bytes
from edge_agent.fingerprint.model import (
    Absence,
    Cpu,
    Deployment,
    Disk,
    Found,
    Host,
    Memory,
    NotFound,
    NumaNode,
    Probe,
)
from edge_agent.fingerprint.sysfs import ROOT, attempt, id_list, kib_fields, text
from intertie.model.units import MIB

# What hypervisors write into the DMI system vendor or product name.
HYPERVISORS = re.compile(
    r"QEMU|KVM|VMware|VirtualBox|innotek|Xen|Microsoft Corporation Virtual|Amazon EC2|"
    r"Google Compute Engine|OpenStack|Alibaba Cloud|Tencent Cloud|HUAWEICLOUD|Bochs|Parallels"
)
# An EC2 .metal instance reports the same vendor as a VM, but is bare metal.
METAL = re.compile(r"\.metal\b")


def probe_host(root: Path = ROOT) -> Probe[Host]:
    """Probe the host name, architecture, kernel version and boot ID."""
    uname = os.uname()
    source = "uname(2), /proc/sys/kernel/random/boot_id"
    return attempt(
        source,
        lambda: Host(
            hostname=uname.nodename,
            architecture=uname.machine,
            kernel=uname.release,
            boot_id=text(root / "proc/sys/kernel/random/boot_id"),
        ),
    )


def probe_deployment(root: Path = ROOT) -> Probe[Deployment]:
    """Detect a container, a virtual machine or bare metal, in that order. Does not guess."""
    for marker in (".dockerenv", "run/.containerenv"):
        if (root / marker).exists():
            return Found(Deployment.CONTAINER, f"/{marker}")
    try:
        flags = re.search(r"^flags\s*:.*\bhypervisor\b", text(root / "proc/cpuinfo"), re.MULTILINE)
    except OSError as error:
        return NotFound(Absence.FAILED, str(error), "/proc/cpuinfo")
    if flags:
        return Found(Deployment.VM, "/proc/cpuinfo: flag hypervisor")
    directory = root / "sys/class/dmi/id"
    try:
        identity = f"{text(directory / 'sys_vendor')} {text(directory / 'product_name')}"
    except OSError:
        reason = "neither a container marker, nor the CPU flag hypervisor, nor DMI"
        return NotFound(Absence.UNSUPPORTED, reason, "/sys/class/dmi/id")
    virtual = HYPERVISORS.search(identity) and not METAL.search(identity)
    return Found(Deployment.VM if virtual else Deployment.BARE_METAL, "/sys/class/dmi/id")


def probe_cpu(root: Path = ROOT) -> Probe[Cpu]:
    """Probe the CPU affinity, cgroup quota, model and socket count."""
    allowed = tuple(sorted(os.sched_getaffinity(0)))
    source = "sched_getaffinity(2), cgroup CPU quota, /proc/cpuinfo, sysfs topology"
    return attempt(
        source,
        lambda: Cpu(
            allowed=allowed,
            quota_millicores=cpu_quota_millicores(root),
            model=_cpu_model(text(root / "proc/cpuinfo")),
            sockets=_sockets(root),
        ),
    )


def _cpu_model(cpuinfo: str) -> str:
    """Return the model name, or the numeric codes that ARM kernels report instead."""
    if name := re.search(r"^model name\s*:\s*(.+)$", cpuinfo, re.MULTILINE):
        return name[1].strip()
    codes = [
        f"{field} {found[1]}"
        for field in ("implementer", "part")
        if (found := re.search(rf"^CPU {field}\s*:\s*(\S+)$", cpuinfo, re.MULTILINE))
    ]
    return " ".join(codes) or "unknown"


def _sockets(root: Path) -> int:
    """Count the CPU packages. The result is 1 if the kernel does not report them."""
    pattern = "cpu[0-9]*/topology/physical_package_id"
    return len({text(path) for path in (root / "sys/devices/system/cpu").glob(pattern)}) or 1


def probe_memory(root: Path = ROOT) -> Probe[Memory]:
    """Probe the host's memory and the lowest cgroup limit on this process."""
    return attempt("/proc/meminfo, cgroup memory limit", lambda: _memory(root))


def _memory(root: Path) -> Memory:
    fields = kib_fields(text(root / "proc/meminfo"))
    total = fields["MemTotal"] // 1024 - _gpu_memory_mib(root)
    available = min(fields["MemAvailable"] // 1024, total)
    limit_bytes = memory_limit_bytes(root)
    limit = None if limit_bytes is None or limit_bytes // MIB >= total else limit_bytes // MIB
    return Memory(
        total_mib=total,
        available_mib=available if limit is None else min(available, limit),
        limit_mib=limit,
        swap_mib=fields.get("SwapTotal", 0) // 1024,
    )


def _gpu_memory_mib(root: Path) -> int:
    """Return the memory that GPUs have added to the host's as NUMA nodes, as on a GH200."""
    statuses = map(text, root.glob("proc/driver/nvidia/gpus/*/numa_status"))
    numbers = {number for each in statuses for number in re.findall(r"Node: (\d+)", each)}
    directory = root / "sys/devices/system/node"
    present = (int(number) for number in numbers if (directory / f"node{number}").is_dir())
    nodes = (_numa_node(directory, number) for number in present)
    return sum(node.memory_mib for node in nodes if not node.cpus)


def probe_disk(path: Path) -> Probe[Disk]:
    """Probe the size and free space of the file system that contains `path`."""

    def read() -> Disk:
        stat = os.statvfs(path)
        return Disk(
            path=str(path),
            total_mib=stat.f_blocks * stat.f_frsize // MIB,
            free_mib=stat.f_bavail * stat.f_frsize // MIB,
        )

    return attempt("statvfs(3)", read)


def probe_numa(root: Path = ROOT) -> Probe[tuple[NumaNode, ...]]:
    """Probe the NUMA nodes with their CPUs, memory and distances."""
    directory = root / "sys/devices/system/node"

    def read() -> tuple[NumaNode, ...]:
        return tuple(_numa_node(directory, node) for node in id_list(text(directory / "online")))

    return attempt("/sys/devices/system/node", read)


def _numa_node(directory: Path, node: int) -> NumaNode:
    own = directory / f"node{node}"
    return NumaNode(
        node=node,
        cpus=id_list(text(own / "cpulist")),
        memory_mib=kib_fields(text(own / "meminfo"))["MemTotal"] // 1024,
        distances=tuple(int(distance) for distance in text(own / "distance").split()),
    )
