"""Find the cgroup in which the agent may create the cgroups of runs, and ask systemd about it.

On cgroup v2, each cgroup has one manager (systemd.io/CGROUP_DELEGATION). The agent uses only its
own cgroup, so that the owner's limits bind all tasks, and only if it was delegated.
"""

import contextlib
import os
import re
import subprocess
from pathlib import Path

from edge_agent.supervisor.machine.cgroup import MEMORY, CgroupFs, CgroupMount
from edge_agent.supervisor.machine.cgroup_v2 import LEAF, MOVED_LEAF
from edge_agent.supervisor.machine.containment import machine_mounts
from edge_agent.supervisor.machine.procfs import cgroups_of

_MOVE_ROUNDS = 20
"""A process can fork while the others are moved."""
_OTHER_NAMESPACE = 0
"""How a cgroup lists a process of another PID namespace."""
_SYSTEMCTL_TIMEOUT_S = 30


class NotDelegatedError(Exception):
    """The agent may not create cgroups. The message gives the reason and the remedy."""


def claim_cgroup() -> str:
    """Return the supervisor's `cgroup` argument. Blocks, and can be repeated.

    On version 2, this moves all processes of the delegated cgroup into a leaf, and returns its
    directory. On version 1, any writable cgroup can have children, and this returns `auto`.

    Raises:
        NotDelegatedError: Nothing was changed.
    """
    mounts = machine_mounts()
    unified = next((mount for mount in mounts if mount.version == 2), None)
    if unified is None or any(MEMORY in mount.controllers for mount in mounts):
        return "auto"
    own = Path(unified.own_directory)
    if own.name == MOVED_LEAF or (own.name == LEAF and own.parent.suffix == ".service"):
        return str(own.parent)
    if os.statvfs(unified.path).f_flag & os.ST_RDONLY:
        raise NotDelegatedError(f"{unified.path} is read-only, as in most containers")
    if not (os.access(own / "cgroup.subtree_control", os.W_OK) and _is_delegated(unified)):
        user = "" if os.geteuid() == 0 else " --user"
        raise NotDelegatedError(
            f"the cgroup {unified.own} is not delegated; use the unit that `intertie join "
            f"--systemd` installs, or start with `systemd-run{user} --scope -p Delegate=yes`"
        )
    if (own / "cgroup.type").exists():  # Only the root cgroup has no type, and needs no leaf.
        _move_to_leaf(own)
    return str(own)


def _is_delegated(mount: CgroupMount) -> bool:
    own = Path(mount.own_directory)
    # A container owns the cgroup of its init process. systemd has a cgroup of its own.
    if cgroups_of(1) == cgroups_of(os.getpid()) and own.name != "init.scope":
        return _OTHER_NAMESPACE not in CgroupFs().pids(f"{own}/cgroup.procs")
    if own.suffix in (".service", ".scope"):
        return _unit_delegates(own.name, is_user_unit="/user@" in mount.own)
    # Without systemd, an administrator delegates a cgroup by changing its owner.
    return own.stat().st_uid == os.geteuid() != own.parent.stat().st_uid


def _unit_delegates(unit: str, *, is_user_unit: bool) -> bool:
    """Ask systemd, because a user owns the files of all their units, delegated or not."""
    query = ("show", "--property=Delegate", "--value", "--", unit)
    return _systemctl(*query, is_user_unit=is_user_unit) == ["yes"]


def is_unit_restarting() -> bool:
    """Return whether systemd is restarting the service of this process. Blocks."""
    cgroups = cgroups_of(os.getpid())
    unit = re.search(r"(?:name=systemd|^0:):.*/([^/\n]+\.service)", cgroups, re.MULTILINE)
    if unit is None:
        return False
    query = ("list-jobs", "--no-legend", "--", unit[1])
    return "restart" in _systemctl(*query, is_user_unit="/user@" in unit[0])


def _systemctl(*arguments: str, is_user_unit: bool) -> list[str]:
    """Return the words that a query prints, or none if it fails."""
    command = ["systemctl", "--user" if is_user_unit else "--system", *arguments]
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, check=False, timeout=_SYSTEMCTL_TIMEOUT_S
        )
    except OSError, subprocess.TimeoutExpired:
        return []
    return done.stdout.split()


def _move_to_leaf(cgroup: Path) -> None:
    """Empty the cgroup. If that fails, the supervisor finds no controllers and reports that."""
    fs = CgroupFs()
    with contextlib.suppress(OSError):
        fs.mkdir(f"{cgroup}/{MOVED_LEAF}")
    for _ in range(_MOVE_ROUNDS):
        for pid in fs.pids(f"{cgroup}/cgroup.procs"):
            with contextlib.suppress(OSError):  # The process has exited.
                fs.write(f"{cgroup}/{MOVED_LEAF}/cgroup.procs", str(pid))
