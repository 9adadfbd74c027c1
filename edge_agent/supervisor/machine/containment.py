"""Set up the cgroup backend that the agent has chosen."""

import contextlib
import os
import select
import signal

from edge_agent.supervisor.machine.abandoned import lock_directories, remove_abandoned
from edge_agent.supervisor.machine.cgroup import Backend, CgroupFs, CgroupMount, read_mounts
from edge_agent.supervisor.machine.cgroup_v1 import BackendV1
from edge_agent.supervisor.machine.cgroup_v2 import BackendV2, remove_tree
from edge_agent.supervisor.machine.procfs import read
from edge_agent.supervisor.machine.weights import with_low_weight

NO_GROUPS = "rlimit"
YIELDING = "yielding"
"""Like the `cgroup` argument `auto`, but the cgroups yield CPU and I/O to the rest of the host."""


def machine_mounts() -> list[CgroupMount]:
    """Return the cgroup hierarchies that this process can see."""
    texts = (read(f"/proc/self/{name}").decode("utf-8", "replace") for name in _FILES)
    return read_mounts(*texts)


_FILES = ("mountinfo", "cgroup")
_TRIES = 20
_PAUSE_S = 0.01


def set_up_cgroups(fs: CgroupFs, cgroup: str, supervisor_id: str) -> Backend | None:
    """Create a backend, lock its directories, and remove those of dead supervisors.

    Args:
        fs: The cgroup file system.
        cgroup: The directory of a delegated version 2 cgroup, `auto` or `yielding` for version 1,
            or `none`.
        supervisor_id: Names the supervisor's directories.

    Returns:
        None if this user cannot create cgroups there.
    """
    for _ in range(_TRIES):
        backend = _probe(fs, cgroup, supervisor_id)
        if backend is None:
            return None
        if lock_directories(backend.bases):
            remove_abandoned(fs, backend.bases)
            return backend
        select.select((), (), (), _PAUSE_S)
    return backend  # Unlocked, but it can be removed only if it is empty and old.


def helper_backend(fs: CgroupFs, cgroup: str) -> Backend | None:
    """Return a backend for the cgroups of staging helpers, or None if there can be none.

    They are leaves beside the supervisor's directory, so that neither side's restart affects the
    other. `cgroup` is as for `set_up_cgroups`.
    """
    if cgroup == "none":
        return None
    if cgroup in ("auto", YIELDING):
        return BackendV1.beside(fs, _v1_mounts(fs, cgroup))
    backend = BackendV2.beside(fs, cgroup)
    return backend if os.access(cgroup, os.W_OK) else None


def remove_helper_groups(fs: CgroupFs, cgroup: str, prefix: str) -> None:
    """Remove the helpers' cgroups whose names start with `prefix`, and kill their processes."""
    backend = helper_backend(fs, cgroup)
    bases = backend.bases if backend else ()
    paths = [f"{at}/{name}" for at in bases for name in fs.groups(at) if name.startswith(prefix)]
    kill_groups(fs, paths)


def kill_groups(fs: CgroupFs, paths: list[str]) -> list[str]:
    """Kill the processes of some cgroups and remove the cgroups. Return those that remain."""
    for _ in range(_TRIES):
        paths = [path for path in paths if not remove_tree(fs, path)]
        if not paths:
            break
        for pid in {pid for path in paths for pid in fs.all_pids(path) if pid}:
            with contextlib.suppress(OSError):
                os.kill(pid, signal.SIGKILL)
        select.select((), (), (), _PAUSE_S)
    return paths


def _probe(fs: CgroupFs, cgroup: str, supervisor_id: str) -> Backend | None:
    if cgroup == "none":
        return None
    if cgroup in ("auto", YIELDING):
        return BackendV1.probe(fs, _v1_mounts(fs, cgroup), supervisor_id)
    return BackendV2.probe(fs, cgroup, supervisor_id)


def _v1_mounts(fs: CgroupFs, cgroup: str) -> list[CgroupMount]:
    mounts = machine_mounts()
    return [with_low_weight(fs, mount) for mount in mounts] if cgroup == YIELDING else mounts
