"""Select the best cgroup backend that works on this host.

The order of preference is v2 with the memory and pids controllers, v1, v2 without them (it can
still kill a whole cgroup), and none. Each is tested by creating cgroups, because mount options,
delegation and containers make other checks unreliable.
"""

import select

from edge_agent.supervisor.machine.abandoned import lock_directories, remove_abandoned
from edge_agent.supervisor.machine.cgroup import MEMORY, PIDS, Backend, CgroupFs, Mount, read_mounts
from edge_agent.supervisor.machine.cgroup_v1 import BackendV1
from edge_agent.supervisor.machine.cgroup_v2 import BackendV2
from edge_agent.supervisor.machine.procfs import read

NO_GROUPS = "rlimit"


def machine_mounts() -> list[Mount]:
    """Return the cgroup hierarchies that this process can see."""
    texts = (read(f"/proc/self/{name}").decode("utf-8", "replace") for name in _FILES)
    return read_mounts(*texts)


_FILES = ("mountinfo", "cgroup")
_TRIES = 20
_PAUSE_S = 0.01


def set_up_cgroups(fs: CgroupFs, mounts: list[Mount], supervisor_id: str) -> Backend | None:
    """Select a backend, lock its directories, and remove those of dead supervisors."""
    for _ in range(_TRIES):
        backend = detect(fs, mounts, supervisor_id)
        if backend is None:
            return None
        if lock_directories(backend.bases):
            remove_abandoned(fs, backend.bases)
            return backend
        select.select((), (), (), _PAUSE_S)
    return backend  # Unlocked, but it can be removed only if it is empty and old.


def detect(fs: CgroupFs, mounts: list[Mount], supervisor_id: str) -> Backend | None:
    """Return the best backend that works here, or None."""
    unified = _probe_v2(fs, mounts, supervisor_id)
    if unified is not None and unified.controllers >= {MEMORY, PIDS}:
        return unified
    parents: dict[str, list[str]] = {}
    for mount in mounts:
        if mount.version == 1:
            for controller in mount.controllers:
                parents.setdefault(controller, []).extend(mount.bases())
    split = BackendV1.probe(fs, parents, supervisor_id)
    if split is None:
        return unified
    if unified is not None:
        unified.close()
    return split


def _probe_v2(fs: CgroupFs, mounts: list[Mount], supervisor_id: str) -> BackendV2 | None:
    best: BackendV2 | None = None
    for mount in mounts:
        for base in mount.bases() if mount.version == 2 else ():
            backend = BackendV2.probe(fs, base, supervisor_id)
            if backend is None:
                continue
            if best is None or len(backend.controllers) > len(best.controllers):
                if best is not None:
                    best.close()
                best = backend
            elif backend is not best:
                backend.close()
    return best
