"""The cgroup v2 backend: the unified hierarchy (kernel documentation, cgroup-v2.rst).

The backend works below a cgroup that was delegated to the agent, usually that of its systemd unit.
A cgroup cannot have both processes and controllers for its children, so the agent's own processes
are in a leaf (`edge_agent.drivers.delegation`):

    UNIT/                 the owner's limits, which bind everything below
      intertie/           the agent and the supervisor
      intertie-ID/MARK/   one run
      intertie-helper-*/  one staging helper

`cgroup.kill` (Linux 5.14) kills a cgroup atomically. Older kernels need freeze, kill and thaw.
"""

import contextlib
import errno
import os
import signal
from typing import Final

from edge_agent.supervisor.machine.cgroup import (
    PREFIX,
    TASK_GROUP,
    CgroupFs,
    FreezerState,
    RunCgroup,
)
from edge_agent.supervisor.report import Usage
from edge_agent.supervisor.spec import Limits

LEAF: Final = "intertie"
"""The leaf in which systemd starts the agent, because its unit has `DelegateSubgroup=intertie`."""
MOVED_LEAF: Final = "intertie_moved"
"""The leaf into which the agent has moved itself, because it was started in the cgroup above."""
_CONTROLLERS: Final = ("cpu", "memory", "pids")
_PERIOD_US: Final = 100_000
_AGENT_WEIGHT: Final = "1000"
"""Ten times that of all runs, so that the agent gets most of what a busy owner leaves."""


class GroupV2:
    """The cgroup of one run."""

    def __init__(self, fs: CgroupFs, path: str) -> None:
        self._fs = fs
        self._path = path
        self._freezer = path

    def join_paths(self) -> tuple[str, ...]:
        """Return the single `cgroup.procs` file."""
        return (f"{self._path}/cgroup.procs",)

    def pids(self) -> list[int]:
        """Return the PIDs in the cgroup and its descendants."""
        return self._fs.all_pids(self._path)

    def kill(self) -> list[int]:
        """Kill the processes in the cgroup and in any child cgroups that the task created."""
        pids = self._fs.all_pids(self._path)
        if not pids:
            return pids
        try:
            self._fs.write(f"{self._path}/cgroup.kill", "1")
        except OSError:
            self._kill_frozen()
        # A process needs CPU time to die, and a busy owner leaves little of it to all runs.
        with contextlib.suppress(OSError):
            self._fs.write(f"{self._path}/cpu.weight", "10000")
        return pids

    def _kill_frozen(self) -> None:
        self.freeze()
        for pid in self._fs.all_pids(self._path):
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                continue
        self.thaw()

    def split_freezer(self) -> tuple[str, ...]:
        """See `RunCgroup.split_freezer`. Without controllers, both may have processes."""
        self._freezer = f"{self._path}/{TASK_GROUP}"
        self._fs.mkdir(self._freezer)
        return (f"{self._freezer}/cgroup.procs",)

    def freeze(self) -> FreezerState | None:
        """Start to freeze all processes. Return None before Linux 5.2, which has no freezer."""
        try:
            self._fs.write(f"{self._freezer}/cgroup.freeze", "1")
        except OSError:
            return None
        return FreezerState(f"{self._freezer}/cgroup.events", "frozen 1")

    def thaw(self) -> None:
        """Undo `freeze`."""
        with contextlib.suppress(OSError):
            self._fs.write(f"{self._freezer}/cgroup.freeze", "0")

    def usage(self) -> Usage:
        """Return the counters. All except CPU time are None if their controller is missing."""
        fs, path = self._fs, self._path
        cpu_us = fs.table(f"{path}/cpu.stat").get("usage_usec")
        events = fs.table(f"{path}/memory.events")
        return Usage(
            cpu_ns=None if cpu_us is None else cpu_us * 1000,
            memory_bytes=fs.count(f"{path}/memory.current"),
            memory_peak_bytes=fs.count(f"{path}/memory.peak"),
            pids=fs.count(f"{path}/pids.current"),
            oom_kills=events.get("oom_kill"),
            own_ooms=events.get("oom"),
            refused_forks=fs.table(f"{path}/pids.events").get("max"),
        )

    def anonymous_bytes(self) -> int:
        """Return the memory that the kernel cannot free without swap, or 0 if it is unknown."""
        return self._fs.anonymous_bytes(self._path)

    def remove(self) -> bool:
        """Remove the cgroup and its descendants."""
        return remove_tree(self._fs, self._path)


class BackendV2:
    """Manages the cgroups of runs below a delegated cgroup. Create it with `probe`."""

    def __init__(self, fs: CgroupFs, parent: str, supervisor_id: str) -> None:
        self._fs = fs
        self._parent = parent
        self._base = f"{parent}/{PREFIX}{supervisor_id}"
        self._limits: dict[RunCgroup, tuple[str, Limits]] = {}
        self.controllers: frozenset[str] = frozenset()

    @classmethod
    def probe(cls, fs: CgroupFs, parent: str, supervisor_id: str) -> BackendV2 | None:
        """Create the supervisor's directory below `parent`, with all available controllers."""
        backend = cls(fs, parent, supervisor_id)
        backend.resume()
        if fs.exists(f"{backend._base}/cgroup.procs"):
            return backend
        backend.close()
        return None

    @classmethod
    def beside(cls, fs: CgroupFs, parent: str) -> BackendV2:
        """Return a backend for cgroups directly below `parent`. Use only its `create`.

        It enables no controllers, because that would keep the supervisor from suspending them.
        """
        backend = cls(fs, parent, "")
        backend._base = parent
        with contextlib.suppress(OSError):
            enabled = fs.read(f"{parent}/cgroup.subtree_control").split()
            backend.controllers = frozenset(_CONTROLLERS).intersection(enabled)
        return backend

    @property
    def name(self) -> str:
        """A description such as `cgroup2:cpu,memory,pids`."""
        return f"cgroup2:{','.join(sorted(self.controllers))}"

    @property
    def bases(self) -> tuple[str, ...]:
        """The supervisor's single directory."""
        return (self._base,)

    def create(self, mark: str, limits: Limits) -> GroupV2:
        """Create a cgroup with limits."""
        path = f"{self._base}/{mark}"
        self._fs.mkdir(path)
        self._set_limits(path, limits)
        group = GroupV2(self._fs, path)
        self._limits[group] = path, limits
        return group

    def release(self, group: RunCgroup) -> bool:
        """Remove the cgroup. Return False if it is still in use."""
        self._limits.pop(group, None)
        return group.remove()

    def suspend(self) -> None:
        """Disable the controllers if they would keep systemd from starting the agent again.

        Without `DelegateSubgroup=` (systemd 254), the agent starts in the unit's own cgroup, and
        the kernel allows that only while the cgroup has no controllers for its children.
        """
        own_pid = os.getpid()
        was_moved = own_pid in self._fs.pids(f"{self._parent}/{MOVED_LEAF}/cgroup.procs")
        if not (was_moved and self._parent.endswith(".service")):
            return
        self.controllers = frozenset()
        # Each step can fail alone. systemd may already have removed the base because it is empty,
        # and another supervisor of the unit may still need the parent's controllers.
        for path in (self._base, self._parent):
            with contextlib.suppress(OSError):
                file = f"{path}/cgroup.subtree_control"
                enabled = self._fs.read(file).split()
                self._fs.write(file, " ".join(f"-{name}" for name in enabled))

    def resume(self) -> None:
        """Create the directory, enable the controllers, and set the limits of live runs again.

        systemd removes the empty cgroups of a unit when it stops. After an error, `controllers`
        is empty, so the supervisor enforces the limits without them.
        """
        before, self.controllers = self.controllers, frozenset()
        with contextlib.suppress(OSError):
            self._fs.mkdir(self._base)
            _enable_controllers(self._fs, self._parent)
            self.controllers = _enable_controllers(self._fs, self._base)
        for leaf in (LEAF, MOVED_LEAF):
            with contextlib.suppress(OSError):  # At most one of them exists.
                self._fs.write(f"{self._parent}/{leaf}/cpu.weight", _AGENT_WEIGHT)
        if self.controllers != before:
            for path, limits in self._limits.values():
                with contextlib.suppress(OSError):  # The run has just ended.
                    self._set_limits(path, limits)

    def _set_limits(self, path: str, limits: Limits) -> None:
        for file, text in self._settings(path, limits):
            self._fs.write(f"{path}/{file}", text)

    def _settings(self, path: str, limits: Limits) -> list[tuple[str, str]]:
        settings = []
        if limits.memory_bytes is not None and "memory" in self.controllers:
            settings.append(("memory.max", str(limits.memory_bytes)))
            if self._fs.exists(f"{path}/memory.swap.max"):
                settings.append(("memory.swap.max", "0"))
            if self._fs.exists(f"{path}/memory.oom.group"):  # Linux 4.19
                settings.append(("memory.oom.group", "0" if limits.survives_oom else "1"))
        if limits.pids is not None and "pids" in self.controllers:
            settings.append(("pids.max", str(limits.pids)))
        if limits.cpu_millis is not None and "cpu" in self.controllers:
            quota_us = max(limits.cpu_millis * _PERIOD_US // 1000, 1000)
            settings.append(("cpu.max", f"{quota_us} {_PERIOD_US}"))
        return settings

    def existing(self) -> dict[str, GroupV2]:
        """Return the existing cgroups by mark."""
        names = self._fs.groups(self._base)
        return {name: GroupV2(self._fs, f"{self._base}/{name}") for name in names}

    def close(self) -> None:
        """Remove the supervisor's directory if it is empty."""
        self._fs.rmdir(self._base)


def remove_tree(fs: CgroupFs, path: str) -> bool:
    """Remove a cgroup and its descendants, deepest first."""
    if fs.rmdir(path):
        return True
    for name in fs.groups(path):
        remove_tree(fs, f"{path}/{name}")
    return fs.rmdir(path)


def _enable_controllers(fs: CgroupFs, path: str) -> frozenset[str]:
    """Enable the available controllers for the children of a cgroup, and return them.

    Raises:
        OSError: The cgroup has processes, or this user may not change it.
    """
    available = fs.read(f"{path}/cgroup.controllers").split()
    wanted = frozenset(name for name in _CONTROLLERS if name in available)
    missing = wanted.difference(fs.read(f"{path}/cgroup.subtree_control").split())
    if not missing:
        return wanted
    # The kernel would accept `cpu` and `pids`, and turn the cgroup into a thread root, whose
    # children no process can enter. Only the root cgroup, which has no type, is exempt.
    if fs.exists(f"{path}/cgroup.type") and fs.pids(f"{path}/cgroup.procs"):
        raise OSError(errno.EBUSY, "the cgroup has processes", path)
    fs.write(f"{path}/cgroup.subtree_control", " ".join(f"+{name}" for name in sorted(missing)))
    return wanted
