"""Look up the Unix account that the region names for a run (docs/operate/unix-accounts.md).

The node does not rely on the region here: it refuses system accounts, and leaves out system groups.
"""

import grp
import os
import pwd
import re
from contextlib import suppress
from pathlib import Path

from edge_agent.domain.settings import VOLUME_UIDS
from intertie.base.values import Value
from intertie.errors import Reason, error

_LOGIN_DEFS = Path("/etc/login.defs")
_FIRST_REGULAR_ID = 1_000
_SERVICE_IDS = range(61_184, 65_536)
"""The dynamic users of systemd, Debian's fixed IDs such as that of Slurm, and `nobody`."""
_NO_LOGIN_SHELLS = ("nologin", "false")
_PRIVILEGED_GROUPS = (
    *("root", "sudo", "wheel", "admin", "adm", "shadow", "disk"),
    *("docker", "podman", "lxd", "incus", "incus-admin", "libvirt", "microk8s"),
)
"""They count as system groups with any ID, because a directory service may give them a high one."""


class HostAccount(Value, frozen=True, kw_only=True):
    """An account as a run has it. `groups` has the names by ID, including that of `gid`."""

    name: str
    uid: int
    gid: int
    home: str
    groups: dict[int, str]


def private_group(uid: int) -> int:
    """Return a group ID that belongs to one account, and to no group of the host."""
    return VOLUME_UIDS[uid % len(VOLUME_UIDS)]


def find_account(name: str, node: str, task_uids: range) -> HostAccount:
    """Return an account without its system groups. Blocks, perhaps on a directory service.

    Raises:
        CallerError: The node has no such account, or does not run tasks as it.
    """
    remedy = "Ask the operator to correct [accounts] in the region's configuration."
    try:
        entry = pwd.getpwnam(name)
    except KeyError, ValueError:
        message = f"The Unix account {name[:128]!r} does not exist on the node {node}."
        remedy = "Ask the operator to create it there, or to correct [accounts] on the head."
        raise error(Reason.NOT_FOUND, message, remedy=remedy) from None
    problem = ""
    if not _is_regular(entry.pw_uid, _first_id("UID_MIN")):
        problem = f"is a system account (user ID {entry.pw_uid})"
    elif Path(entry.pw_shell).name in _NO_LOGIN_SHELLS:
        problem = f"is disabled or belongs to a service (shell {entry.pw_shell})"
    elif entry.pw_uid in task_uids:
        problem = f"has the user ID {entry.pw_uid}, which the agent gives to other tasks"
        remedy = "Ask the operator to set another uid_base on the node."
    if problem:
        message = f"The node {node} refuses the Unix account {name!r}, which {problem}."
        raise error(Reason.PERMISSION_DENIED, message, remedy=remedy)
    groups = _regular_groups(os.getgrouplist(entry.pw_name, entry.pw_gid), task_uids)
    gid = entry.pw_gid
    if gid not in groups:
        gid = private_group(entry.pw_uid)
        groups[gid] = entry.pw_name
    return HostAccount(
        name=entry.pw_name, uid=entry.pw_uid, gid=gid, home=entry.pw_dir, groups=groups
    )


def _regular_groups(gids: list[int], task_gids: range) -> dict[int, str]:
    privileged = set()
    for name in _PRIVILEGED_GROUPS:
        with suppress(KeyError):
            privileged.add(grp.getgrnam(name).gr_gid)
    first = _first_id("GID_MIN")
    groups = {}
    for gid in gids:
        name = str(gid)
        with suppress(KeyError):
            name = grp.getgrgid(gid).gr_name
        # A local group can hide one of the same name in a directory service, so check both.
        is_privileged = gid in privileged or name in _PRIVILEGED_GROUPS
        if _is_regular(gid, first) and not is_privileged and gid not in task_gids:
            groups[gid] = name
    return groups


def _is_regular(number: int, first: int) -> bool:
    return first <= number < VOLUME_UIDS.start and number not in _SERVICE_IDS


def _first_id(key: str) -> int:
    """Return UID_MIN or GID_MIN of login.defs(5)."""
    with suppress(OSError):
        text = _LOGIN_DEFS.read_text(errors="replace")
        if found := re.search(rf"^\s*{key}\s+([1-9]\d*)", text, re.MULTILINE):
            return int(found[1])
    return _FIRST_REGULAR_ID
