"""The cgroup v1 backend: one hierarchy per controller (kernel documentation, cgroup-v1/).

A run has a cgroup of the same name in each usable hierarchy. A kill first sets `pids.max` to 0, so
that no process can fork while the PIDs are signalled. Without the pids controller it uses the
freezer.
"""

import contextlib
import os
import signal
from typing import Final

from edge_agent.supervisor.machine.cgroup import (
    PREFIX,
    TASK_GROUP,
    CgroupFs,
    CgroupMount,
    FreezerState,
    RunCgroup,
)
from edge_agent.supervisor.machine.cgroup_v2 import remove_tree
from edge_agent.supervisor.machine.weights import YIELDING_GROUP
from edge_agent.supervisor.report import Usage
from edge_agent.supervisor.spec import Limits

CONTROLLERS: Final = ("pids", "freezer", "memory", "cpu", "cpuacct")
_ANCHORS: Final = ("pids", "freezer", "memory")
"""Controllers whose hierarchy is used to list a run's processes, in order of preference."""
_PERIOD_US: Final = 100_000
_FREEZE_READS: Final = 50


class GroupV1:
    """The cgroups of one run, by controller."""

    def __init__(self, fs: CgroupFs, paths: dict[str, str]) -> None:
        self._fs = fs
        self._was_within_pids = False
        self._paths = paths
        self._freezer = paths.get("freezer")
        self._anchor = next(paths[name] for name in _ANCHORS if name in paths)

    def join_paths(self) -> tuple[str, ...]:
        """Return one file per hierarchy. Controllers may share a hierarchy."""
        return tuple(f"{path}/cgroup.procs" for path in dict.fromkeys(self._paths.values()))

    def pids(self) -> list[int]:
        """Return the PIDs in the cgroup and its descendants."""
        return self._fs.all_pids(self._anchor)

    def kill(self) -> list[int]:
        """Block forks, then kill all processes."""
        pids = self._fs.all_pids(self._anchor)
        if not pids:
            return pids
        self._block_forks()
        pids = self._fs.all_pids(self._anchor)
        for pid in pids:
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                continue
        self.thaw()  # A frozen process does not die, and a dead supervisor may have frozen it.
        if "cpu" in self._paths:
            with contextlib.suppress(OSError):  # See `GroupV2.kill`.
                self._fs.write(f"{self._paths['cpu']}/cpu.shares", "102400")
        return pids

    def _block_forks(self) -> None:
        path = self._paths.get("pids")
        try:
            if path is not None:
                self._was_within_pids |= not self._refused_forks()  # Later refusals are ours.
                self._fs.write(f"{path}/pids.max", "0")
                return
        except OSError:
            pass
        state = self.freeze()
        for _ in range(_FREEZE_READS):
            if state is None or state.is_frozen():
                return

    def split_freezer(self) -> tuple[str, ...]:
        """See `RunCgroup.split_freezer`."""
        if self._freezer is None:
            return ()
        self._freezer = f"{self._freezer}/{TASK_GROUP}"
        self._fs.mkdir(self._freezer)
        return (f"{self._freezer}/cgroup.procs",)

    def freeze(self) -> FreezerState | None:
        """Start to freeze all processes. Return None if there is no freezer."""
        path = self._freezer
        if path is None:
            return None
        try:
            self._fs.write(f"{path}/freezer.state", "FROZEN")
        except OSError:
            return None
        return FreezerState(f"{path}/freezer.state", "FROZEN")

    def thaw(self) -> None:
        """Undo `freeze`."""
        path = self._paths.get("freezer")
        if path is None:
            return
        for group in (path, f"{path}/{TASK_GROUP}"):  # An earlier supervisor may have split it.
            with contextlib.suppress(OSError):
                self._fs.write(f"{group}/freezer.state", "THAWED")

    def usage(self) -> Usage:
        """Return the counters. A counter is None if its controller is missing."""
        fs = self._fs
        memory, pids = self._paths.get("memory", ""), self._paths.get("pids", "")
        return Usage(
            cpu_ns=self._cpu_ns(),
            memory_bytes=fs.count(f"{memory}/memory.usage_in_bytes"),
            memory_peak_bytes=fs.count(f"{memory}/memory.max_usage_in_bytes"),
            pids=fs.count(f"{pids}/pids.current"),
            oom_kills=self._oom_kills(),
            refused_forks=None if self._was_within_pids else self._refused_forks(),
        )

    def anonymous_bytes(self) -> int:
        """Return the memory that the kernel cannot free without swap, or 0 if it is unknown."""
        return self._fs.anonymous_bytes(self._paths.get("memory", ""))

    def _refused_forks(self) -> int | None:
        return self._fs.table(f"{self._paths.get('pids', '')}/pids.events").get("max")

    def _oom_kills(self) -> int | None:
        path = self._paths.get("memory", "")
        return self._fs.table(f"{path}/memory.oom_control").get("oom_kill")

    def _cpu_ns(self) -> int | None:
        return self._fs.count(f"{self._paths.get('cpuacct', '')}/cpuacct.usage")

    def remove(self) -> bool:
        """Remove the cgroup from all hierarchies."""
        remaining = [path for path in set(self._paths.values()) if not remove_tree(self._fs, path)]
        return not remaining


class BackendV1:
    """Manages cgroups below the supervisor's directory in each usable hierarchy."""

    def __init__(self, fs: CgroupFs, bases: dict[str, str]) -> None:
        self._fs = fs
        self._bases = bases
        self.controllers = frozenset(bases)
        self.name = f"cgroup1:{','.join(sorted(bases))}"

    @classmethod
    def probe(cls, fs: CgroupFs, mounts: list[CgroupMount], supervisor_id: str) -> BackendV1 | None:
        """Create the supervisor's directory below its own cgroup in each writable hierarchy."""
        bases = {}
        for controller in (*CONTROLLERS, *_weighted(mounts)):
            for mount in mounts:
                base = f"{mount.own_directory}/{PREFIX}{supervisor_id}"
                if controller in mount.controllers and _usable(fs, base):
                    bases[controller] = base
                    break
        if any(name in bases for name in _ANCHORS):
            return cls(fs, bases)
        for base in bases.values():
            fs.rmdir(base)
        return None

    @classmethod
    def beside(cls, fs: CgroupFs, mounts: list[CgroupMount]) -> BackendV1 | None:
        """Return a backend for cgroups directly below this process's own. Use only its `create`."""
        bases = {
            controller: mount.own_directory
            for mount in mounts
            for controller in mount.controllers
            if controller in ("pids", "memory", "cpu", "cpuacct", *_weighted(mounts))
            and os.access(mount.own_directory, os.W_OK)
        }
        return cls(fs, bases) if any(name in bases for name in _ANCHORS) else None

    @property
    def bases(self) -> tuple[str, ...]:
        """The supervisor's directory in each hierarchy."""
        return tuple(dict.fromkeys(self._bases.values()))

    def create(self, mark: str, limits: Limits) -> GroupV1:
        """Create the cgroups of a run, and set their limits. Raises OSError."""
        paths = {controller: f"{base}/{mark}" for controller, base in self._bases.items()}
        for path in paths.values():
            self._fs.mkdir(path)
        for controller, file, text in _settings(limits):
            if controller in paths:
                self._fs.write(f"{paths[controller]}/{file}", text)
        self._limit_swap(paths, limits)
        return GroupV1(self._fs, paths)

    def release(self, group: RunCgroup) -> bool:
        """Remove the cgroups. Return False if one is still in use."""
        return group.remove()

    def suspend(self) -> None:
        """Do nothing, because a process can always enter a cgroup of version 1."""

    def resume(self) -> None:
        """Create the directories again. systemd removes a unit's empty cgroups when it stops."""
        for base in self._bases.values():
            _usable(self._fs, base)

    def _limit_swap(self, paths: dict[str, str], limits: Limits) -> None:
        file = f"{paths.get('memory', '')}/memory.memsw.limit_in_bytes"
        if limits.memory_bytes is not None and self._fs.exists(file):
            self._fs.write(file, str(limits.memory_bytes))

    def existing(self) -> dict[str, GroupV1]:
        """Return the cgroups of runs, including those that remain in only some hierarchies."""
        cgroups: dict[str, dict[str, str]] = {}
        for controller, base in self._bases.items():
            for name in self._fs.groups(base):
                cgroups.setdefault(name, {})[controller] = f"{base}/{name}"
        anchored = {
            name: paths for name, paths in cgroups.items() if any(a in paths for a in _ANCHORS)
        }
        for name in cgroups.keys() - anchored.keys():
            for path in cgroups[name].values():
                self._fs.rmdir(path)
        return {name: GroupV1(self._fs, paths) for name, paths in anchored.items()}

    def close(self) -> None:
        """Remove the supervisor's directories if they are empty."""
        for base in self._bases.values():
            self._fs.rmdir(base)


def _weighted(mounts: list[CgroupMount]) -> list[str]:
    """Return the controllers that have a low weight. blkio is not worth joining without one."""
    return [
        name for each in mounts if each.own.endswith(YIELDING_GROUP) for name in each.controllers
    ]


def _settings(limits: Limits) -> list[tuple[str, str, str]]:
    settings = []
    if limits.memory_bytes is not None:
        settings.append(("memory", "memory.limit_in_bytes", str(limits.memory_bytes)))
    if limits.pids is not None:
        settings.append(("pids", "pids.max", str(limits.pids)))
    if limits.cpu_millis is not None:
        quota_us = max(limits.cpu_millis * _PERIOD_US // 1000, 1000)
        settings.append(("cpu", "cpu.cfs_period_us", str(_PERIOD_US)))
        settings.append(("cpu", "cpu.cfs_quota_us", str(quota_us)))
    return settings


def _usable(fs: CgroupFs, base: str) -> bool:
    try:
        fs.mkdir(base)
    except OSError:
        return False
    if fs.exists(f"{base}/cgroup.procs"):
        return True
    fs.rmdir(base)
    return False
