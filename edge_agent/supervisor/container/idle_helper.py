"""Give the helper of a preparation idle priority, and measure its CPU time.

The kernel divides CPU time between sibling cgroups by their weights, whatever the priority of their
processes. So the helper's cgroup gets the priority. Only without one do its processes get it.
"""

import contextlib
import os
import time
from typing import NamedTuple

from edge_agent.supervisor.machine import linux, members
from edge_agent.supervisor.machine.cgroup import CgroupFs, RunCgroup
from edge_agent.supervisor.machine.recovery import ANY_RUN

_WEIGHTS = (("cpu.idle", "1", "0"), ("cpu.weight", "1", "100"), ("cpu.shares", "2", "1024"))
"""Control files with their idle and normal values, best first. `cpu.idle` needs Linux 5.15."""


class HelperControl(NamedTuple):
    """A memory file that the agent shares with a helper's monitor. The helper does not get it."""

    fd: int

    def cpu_ms(self) -> int:
        """Return the CPU time that the monitor has reported."""
        return int.from_bytes(os.pread(self.fd, 8, 0), "little")

    def set_cpu_ms(self, cpu_ms: int) -> None:
        """Report the CPU time so far."""
        os.pwrite(self.fd, cpu_ms.to_bytes(8, "little"), 0)

    def is_idle(self) -> bool:
        """Return whether the agent asks for idle priority."""
        return os.pread(self.fd, 1, 8) == b"\1"

    def set_idle(self, is_idle: bool) -> None:
        """Ask for idle or normal priority."""
        os.pwrite(self.fd, bytes([is_idle]), 8)


class IdleHelper:
    """The monitor's side of a `HelperControl`. Create it before the launcher."""

    def __init__(self, control: HelperControl, group: RunCgroup | None, cpu_millis: int) -> None:
        self._control = control
        self._group = group
        self._cpu_millis = cpu_millis
        self._started_s = time.monotonic()
        self._is_idle = control.is_idle()
        self._has_weight = self.set_weight(self._is_idle)

    def enter(self) -> None:
        """Set the priorities that the command inherits. Call this in the launcher."""
        os.close(self._control.fd)
        if not self._is_idle:
            return
        linux.set_io_priority(0, is_idle=True)
        if not self._has_weight:
            os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
            with contextlib.suppress(OSError):  # A session may be a scheduling group; see sched(7).
                CgroupFs().write("/proc/self/autogroup", "19")

    def poll(self) -> bool:
        """Report, and set the requested priority. Return False if it cannot be raised."""
        self.report()
        is_idle = self._control.is_idle()
        if is_idle == self._is_idle:
            return True
        if not self.set_weight(is_idle):
            return is_idle  # Leaving SCHED_IDLE needs a privilege.
        self._is_idle = is_idle
        for process in members.members(ANY_RUN, []):
            with contextlib.suppress(OSError):
                for thread in os.listdir(f"/proc/{process.pid}/task"):
                    linux.set_io_priority(int(thread), is_idle=is_idle)
        return True

    def set_weight(self, is_idle: bool) -> bool:
        """Set the CPU priority of the cgroup. Return False if it has none."""
        for path in self._group.join_paths() if self._group else ():
            for name, idle, normal in _WEIGHTS:
                with contextlib.suppress(OSError):
                    CgroupFs().write(f"{os.path.dirname(path)}/{name}", idle if is_idle else normal)
                    return True
        return False

    def report(self) -> None:
        """Report the CPU time. Without a cgroup, the helper counts as using all of its cores.

        The counters of processes miss the children of a parent that ignores SIGCHLD.
        """
        cpu_ns = self._group.usage().cpu_ns if self._group else None
        if cpu_ns is None:
            self._control.set_cpu_ms(int((time.monotonic() - self._started_s) * self._cpu_millis))
        else:
            self._control.set_cpu_ms(cpu_ns // 1_000_000)
