"""Find the owner's programs among the processes that a driver lists for a device.

Such a program stops the device's guests, which get a credit. So it must be proven: a process that
cannot be inspected, and memory that belongs to no listed process, are never the owner's.
"""

import os
import re
from collections.abc import Container
from contextlib import suppress
from pathlib import Path

from edge_agent.domain.settings import VOLUME_UIDS
from edge_agent.supervisor.machine import procfs
from edge_agent.supervisor.machine.cgroup import PREFIX
from intertie.model.devices import DeviceSample
from intertie.model.pool import Device
from intertie.model.units import MIB

_WORK_BYTES = 256 * MIB
"""A framework's context with a small model takes more. A monitor takes less."""
_DESKTOP_BYTES = 4_096 * MIB
_SERVICES = frozenset(
    name[:15]  # The kernel cuts the name of a process.
    for name in (
        "nvidia-cuda-mps-server",  # It works for its clients, which may be guests.
        *("nv-hostengine", "dcgm-exporter", "nvidia-smi", "nvtop", "rdcd", "npu-exporter"),
        *("gnome-remote-desktop-daemon", "sunshine", "rustdesk", "nxnode.bin", "dcvagent"),
    )
)
"""Programs that can have a compute context without doing the owner's work."""
_TASK_CGROUP = re.compile(rf"/{PREFIX}(helper-|[0-9a-f]+/)")
_MAX_STEPS = 1_000


def desktop_limit(device: Device) -> int:
    """Return the bytes up to which programs that draw are a desktop and not work."""
    return min(_DESKTOP_BYTES, device.memory // 3)


class OwnerProcesses:
    """Follows the processes of one device. The driver's PIDs must be those that the agent sees.

    Args:
        device: The device.
        task_uids: The user IDs that only tasks have.

    Attributes:
        names: The names of the listed processes outside Intertie, by PID.
        is_computing: Whether they have computed in the last two samples.
    """

    def __init__(self, device: Device, task_uids: Container[int]) -> None:
        self._device = device
        self._task_uids = task_uids
        self._ignored: set[int] = set()
        self.names: dict[int, str] = {}
        self.is_computing = False

    def update(self, sample: DeviceSample, supervisor: int) -> None:
        """Inspect the processes of a new sample. `supervisor` is a PID, or 0 while it restarts."""
        if sample.processes is None or not supervisor:
            return
        before = self.names
        self.names = {}
        # A driver can list a task's PID after its exit, when a process of the host has reused it.
        for pid in sample.processes.keys() - self._ignored:
            process = procfs.read_proc(pid)
            if process and not process.dead and (pid in before or self._is_owners(pid, supervisor)):
                self.names[pid] = process.name
        self._ignored = sample.processes.keys() - self.names.keys()
        lasting = [pid for pid in self.names if pid in before or self.is_computing]
        self.is_computing = any(self._is_work(pid, sample) for pid in lasting)

    def _is_work(self, pid: int, sample: DeviceSample) -> bool:
        assert sample.processes is not None, "the sample lists the process"
        if self.names[pid] in _SERVICES or pid in sample.graphics_pids:
            return False
        size = sample.processes[pid]
        if pid in sample.mixed_pids:  # Browsers and video players also have a compute context.
            return size > desktop_limit(self._device)
        # A size of 0 means that the driver knows the process but not its memory.
        unlisted = (sample.memory_used_bytes or 0) - sum(sample.processes.values())
        return (size or unlisted) >= _WORK_BYTES

    def _is_owners(self, pid: int, supervisor: int) -> bool:
        """A task's process can lose its ancestors, as with `task exec` or `at`, so check more."""
        uid = re.search(rb"^Uid:\s+(\d+)", procfs.read(f"/proc/{pid}/status"), re.MULTILINE)
        if uid is None or int(uid[1]) in self._task_uids or int(uid[1]) in VOLUME_UIDS:
            return False
        if _TASK_CGROUP.search(procfs.cgroups_of(pid)):
            return False
        if _may_descend_from(pid, (supervisor, os.getpid())):
            return False
        sandboxes = set(map(_pid_namespace, procfs.children(supervisor)))
        return _pid_namespace(pid) not in sandboxes - {None, _pid_namespace(os.getpid())}


def _may_descend_from(pid: int, ancestors: Container[int]) -> bool:
    current = pid
    for _ in range(_MAX_STEPS):
        if current in ancestors:
            return True
        if current == 0:
            return False
        process = procfs.read_proc(current)
        # If an ancestor has just exited, the process has new ones.
        current = process.ppid if process and not process.dead else pid
    return True


def _pid_namespace(pid: int) -> int | None:
    with suppress(OSError):
        return Path(f"/proc/{pid}/ns/pid").stat().st_ino
    return None
