"""Give a run its own mount namespace. Requires root.

/tmp and /var/tmp become a directory of the run, /dev/shm becomes an empty tmpfs, and other runs'
device files become /dev/null. If a mount fails, the start fails. The mounts are made in the child
between fork and exec, so they do not affect the supervisor.
"""

import os
from typing import Final, NamedTuple

from edge_agent.supervisor import protocol
from edge_agent.supervisor.machine import linux
from edge_agent.supervisor.spec import StartSpec

_SHM: Final = "/dev/shm"  # noqa: S108 - a mount point


def are_supported() -> bool:
    """Return whether this process can create mount namespaces, by trying it in a child."""
    pid = os.fork()
    if pid == 0:
        code = 1
        try:
            linux.unshare_mounts()
            linux.apply(linux.tmpfs(_SHM, 1 << 20))
            linux.apply(linux.bind(os.devnull, os.devnull))
            code = 0
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0


class Mounts(NamedTuple):
    """The precomputed mounts of a run."""

    directory: str | None
    """The source of /tmp. It is mounted as `.`, because an earlier mount may hide its path."""
    mounts: tuple[linux.Mount, ...]


def plan_mounts(spec: StartSpec) -> Mounts | None:
    """Return the requested mounts whose targets exist, or None if the spec requests none."""
    if not (spec.tmp_dir or spec.shm_bytes or spec.hidden or spec.etc_dir):
        return None
    each = [linux.bind(os.devnull, path) for path in spec.hidden if os.path.exists(path)]
    if spec.etc_dir is not None:
        each += [linux.bind(f"{spec.etc_dir}/{n}", f"/etc/{n}") for n in ("passwd", "group")]
    if spec.shm_bytes is not None:
        each.append(linux.tmpfs(_SHM, spec.shm_bytes))
    if spec.tmp_dir is not None:
        places = [p for p in protocol.SHARED_TMP if os.path.isdir(p) and not os.path.islink(p)]
        each += [linux.bind(".", place) for place in places]
    return Mounts(spec.tmp_dir, tuple(each))


def enter(mounts: Mounts) -> None:
    """Create a mount namespace for this process and apply the mounts. Raises OSError."""
    linux.unshare_mounts()
    if mounts.directory is not None:
        os.chdir(mounts.directory)
    for mount in mounts.mounts:
        linux.apply(mount)
