"""What a run sees of the machine's shared places: a mount namespace of its own.

/tmp and /var/tmp are a directory of the run, /dev/shm is an empty memory file system, and device
files that are not the run's are /dev/null. Needs root; what cannot be done is a fault of the start,
never passed over. Runs in the child between fork and exec: must not touch the supervisor's own
namespace.
"""

import os
from typing import Final, NamedTuple

from edge_agent.supervisor import protocol
from edge_agent.supervisor.machine import linux
from edge_agent.supervisor.spec import StartSpec

_SHM: Final = "/dev/shm"  # noqa: S108 - the place


def are_possible() -> bool:
    """Whether this process may make such namespaces, found out by a child that tries."""
    pid = os.fork()
    if pid == 0:
        code = 1
        try:
            linux.unshare_mounts()
            linux.mount(linux.memory(_SHM, 1 << 20))
            linux.mount(linux.bind(os.devnull, os.devnull))
            code = 0
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0


class Mounts(NamedTuple):
    """What a run gets, in the form in which the kernel takes it."""

    directory: str | None
    """Stands for itself as `.`, for the first mount may hide its path."""
    each: tuple[linux.Mount, ...]


def planned(spec: StartSpec) -> Mounts | None:
    """What a spec asks for, as far as the machine has the places; None = nothing."""
    if not (spec.tmp_dir or spec.shm_bytes or spec.hidden or spec.etc_dir):
        return None
    each = [linux.bind(os.devnull, path) for path in spec.hidden if os.path.exists(path)]
    if spec.etc_dir is not None:
        each += [linux.bind(f"{spec.etc_dir}/{n}", f"/etc/{n}") for n in ("passwd", "group")]
    if spec.shm_bytes is not None:
        each.append(linux.memory(_SHM, spec.shm_bytes))
    if spec.tmp_dir is not None:
        places = [p for p in protocol.SHARED_TMP if os.path.isdir(p) and not os.path.islink(p)]
        each += [linux.bind(".", place) for place in places]
    return Mounts(spec.tmp_dir, tuple(each))


def enter(wanted: Mounts) -> None:
    """Give them to this process. Raises OSError."""
    linux.unshare_mounts()
    if wanted.directory is not None:
        os.chdir(wanted.directory)
    for mount in wanted.each:
        linux.mount(mount)
