"""Remove the empty cgroup directories of supervisors that died and were not restarted.

A live supervisor holds an flock on each of its directories. The kernel releases it on exit, in any
PID namespace. Directories that are locked, recent or not empty are kept, because their supervisor
may restart, kill the remaining processes and read the counters.
"""

import fcntl
import os
from collections.abc import Iterable
from typing import Final

from edge_agent.supervisor.machine.cgroup import PREFIX, CgroupFs
from edge_agent.supervisor.machine.cgroup_v2 import remove_tree

ABANDONED_AFTER_S: Final = 600
"""A directory counts as abandoned if it is this much older than the current supervisor's."""


def lock_directories(bases: Iterable[str]) -> bool:
    """Lock the directories until this process exits.

    Returns False if another supervisor has just removed one or is inspecting it. The caller must
    then recreate the directories and retry.
    """
    locked: list[int] = []
    for base in bases:
        fd = _lock(base)
        if fd is None:
            for each in locked:
                os.close(each)
            return False
        locked.append(fd)
    return True


def remove_abandoned(fs: CgroupFs, bases: Iterable[str]) -> list[str]:
    """Remove abandoned siblings of the given directories, and return their paths."""
    removed = []
    for base in bases:
        parent, own = os.path.split(base)
        for name in fs.groups(parent):
            path = f"{parent}/{name}"
            if name.startswith(PREFIX) and name != own and _remove(fs, path, base):
                removed.append(path)
    return removed


def _remove(fs: CgroupFs, path: str, own: str) -> bool:
    try:
        # Compare two file times, so that the result does not depend on the process's clock.
        if os.stat(own).st_mtime - os.stat(path).st_mtime < ABANDONED_AFTER_S:
            return False
    except OSError:
        return False
    fd = _lock(path)
    if fd is None:
        return False
    try:
        return remove_tree(fs, path)  # The kernel refuses if a process is inside.
    finally:
        os.close(fd)


def _lock(path: str) -> int | None:
    try:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if os.path.samestat(os.fstat(fd), os.stat(path)):
            return fd
    except OSError:
        pass
    os.close(fd)
    return None
