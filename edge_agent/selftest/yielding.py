"""Find out in which ways tasks cannot yield to the owner, for the doctor and the agent's log."""

import os
import re
from pathlib import Path

from edge_agent.devices.plugin import is_in_host_pid_namespace
from edge_agent.sandbox.host import read_text
from edge_agent.supervisor.machine import procfs
from edge_agent.supervisor.machine.cgroup import CgroupFs
from edge_agent.supervisor.machine.containment import YIELDING, machine_mounts
from edge_agent.supervisor.machine.weights import with_low_weight
from serverlib.model.shutdown import AGENT_SLICE

_CPU_DEFAULTS = {"cpu.weight": 100, "cpu.shares": 1_024}
_IO_DEFAULTS = {"io.weight": 100, "io.bfq.weight": 100, "blkio.bfq.weight": 100}
_NO_WEIGHT = (
    "tasks are not in a top-level cgroup with a low weight; as root, use the unit that "
    "`intertie join --systemd` installs, or lower the weight of the agent's container"
)


def yield_problems(cgroup: str, disk: Path, node: str = "") -> dict[str, str]:
    """Return why tasks do not yield CPU, I/O and devices. An empty text means that they do.

    Args:
        cgroup: The supervisor's `cgroup` argument.
        disk: A directory on the disk of the tasks.
        node: If this node's system unit is running, describe it instead of this process.
    """
    groups = _top_level_cgroups(cgroup, node)
    problems = dict.fromkeys(("yield_cpu", "yield_io", "yield_devices"), "")
    if not _has_low_weight(groups, _CPU_DEFAULTS):
        problems["yield_cpu"] = _NO_WEIGHT
    if not _obeys_weights(disk):
        problems["yield_io"] = "the disk of the tasks ignores weights; use its I/O scheduler `bfq`"
    elif not _has_low_weight(groups, _IO_DEFAULTS):
        problems["yield_io"] = _NO_WEIGHT
    if not is_in_host_pid_namespace() or procfs.read_proc(1) is None:
        problems["yield_devices"] = (
            "the agent cannot see the owner's processes; run it as root in the host's PID namespace"
        )
    return problems


def _top_level_cgroups(cgroup: str, node: str) -> list[Path]:
    """Return the cgroups through which tasks compete with the owner, in all hierarchies."""
    groups = []
    for mount in machine_mounts():
        top = mount.own.split("/")[1] if mount.own else ""
        if Path(mount.path, AGENT_SLICE, f"intertie-agent-{node}.service").exists():
            top = AGENT_SLICE
        elif not top and cgroup == YIELDING and is_in_host_pid_namespace():
            top = with_low_weight(CgroupFs(), mount).own.strip("/")
        groups += [Path(mount.path), Path(mount.path, top)]  # The root of a container has a weight.
    return groups


def _has_low_weight(groups: list[Path], defaults: dict[str, int]) -> bool:
    for group in groups:
        for name, default in defaults.items():
            weight = re.search(r"\d+", read_text(group / name))
            if weight and int(weight[0]) <= default // 10:
                return True
    return False


def _obeys_weights(directory: Path) -> bool:
    """Only BFQ and the cost model of cgroup v2 divide the time of a disk by weights."""
    number = directory.stat().st_dev
    disk = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    while below := next(disk.glob("slaves/*"), None):  # LVM, LUKS or RAID
        disk = below.resolve()
    if (disk / "partition").exists():
        disk = disk.parent
    enabled = f"{read_text(disk / 'dev').strip()} enable=1"
    models = read_text("/sys/fs/cgroup/io.cost.qos").splitlines()
    has_model = any(line.startswith(enabled) for line in models)
    return has_model or "[bfq]" in read_text(disk / "queue/scheduler")
