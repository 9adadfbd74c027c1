"""Disk limits that the kernel enforces: the project quotas of ext4 and XFS (quotactl(2)).

The agent gives the directories of a run a project ID, which all new files inherit. The supervisor
reads that ID, sets the limit, and reads the usage. The file system holds all of this state, so it
survives restarts and reboots. A project without files is free for another run.

It needs root and Linux 5.14. It binds only tasks in a sandbox, because outside a user namespace
the owner of a file can change its project (ioctl_xfs_fssetxattr(2)).
"""

import contextlib
import fcntl
import os
import struct
from collections.abc import Iterable, Iterator
from typing import Final

from edge_agent.supervisor.machine import linux

PROJECTS: Final = range(1 << 30, (1 << 30) + (1 << 16))
"""The IDs that runs get, far above those that administrators choose."""
ENTRY_BYTES: Final = 4096
"""A limit allows one file or directory for each of these."""
SLACK_BYTES: Final = 4 << 20
"""The quota is this much above a run's limit. A run that fills it thus exceeds its limit."""

_FS_IOC_FSGETXATTR: Final = 0x801C581F
_FS_IOC_FSSETXATTR: Final = 0x401C5820
_FS_XFLAG_PROJINHERIT: Final = 0x200
_FSXATTR: Final = struct.Struct("=I8sI12s")
"""`struct fsxattr` of linux/fs.h: the flags, other fields, the project, other fields."""
_Q_GETQUOTA: Final = 0x800007
_Q_SETQUOTA: Final = 0x800008
_Q_XGETQSTATV: Final = 0x5808
_PRJQUOTA: Final = 2
_QIF_LIMITS: Final = 5
_DQBLK: Final = struct.Struct("=8QI4x")
"""`struct if_dqblk` of linux/quota.h."""
_STATV: Final = struct.Struct("=bxH156x")
"""The version and flags of `struct fs_quota_statv` of linux/dqblk_xfs.h."""
_FS_QUOTA_PDQ_ENFD: Final = 0x20


def why_unavailable(directory: str) -> str:
    """Return why runs below a directory cannot have project quotas, or "" if they can."""
    if os.geteuid() != 0:
        return "the agent is not root"
    try:
        _, flags = _STATV.unpack(_quotactl(directory, _Q_XGETQSTATV, 0, _STATV.pack(1, 0)))
        if flags & _FS_QUOTA_PDQ_ENFD:
            # Files in other projects would escape the limit that the administrator has set.
            return "the directory already belongs to a project" if _project(directory) else ""
    except OSError:
        pass
    return "the file system enforces no project quotas"


def assign(directories: Iterable[str]) -> None:
    """Put empty directories of one file system into a new project. Raises OSError."""
    first, *others = directories
    while True:
        # A random choice needs no lock between the agents that share a file system.
        project = PROJECTS[int.from_bytes(os.urandom(2), "big")]
        if _used_bytes(first, project) == 0:
            break
    _set_limit(first, project, 0)
    for directory in (first, *others):
        _set_project(directory, project)


def release_file(path: str) -> None:
    """Take a regular file or an empty directory out of a run's project, if it is in one."""
    with contextlib.suppress(OSError), _opened(path, flags=0) as fd:
        flags, before, project, after = _attributes(fd)
        if project in PROJECTS:
            fcntl.ioctl(fd, _FS_IOC_FSSETXATTR, _FSXATTR.pack(flags, before, 0, after))


class ProjectQuota:
    """The quota of the project of a directory. All methods raise OSError."""

    def __init__(self, directory: str, project: int) -> None:
        self._parent = os.path.dirname(directory)  # The task cannot delete it.
        self._project = project

    @classmethod
    def of(cls, directory: str) -> ProjectQuota | None:
        """Return the quota of a directory, or None if `assign` has not given it one."""
        with contextlib.suppress(OSError):
            if (project := _project(directory)) in PROJECTS:
                return cls(directory, project)
        return None

    def add(self, directory: str) -> None:
        """Let another empty directory count against the quota."""
        _set_project(directory, self._project)

    def add_file(self, path: str) -> None:
        """Let a regular file count against the quota."""
        with _opened(path, flags=0) as fd:
            flags, before, _, after = _attributes(fd)
            fcntl.ioctl(fd, _FS_IOC_FSSETXATTR, _FSXATTR.pack(flags, before, self._project, after))

    def set_limit(self, max_bytes: int | None) -> None:
        """Limit the bytes and the number of files, or remove the limit."""
        _set_limit(self._parent, self._project, max_bytes + SLACK_BYTES if max_bytes else 0)

    def used_bytes(self) -> int:
        """Return the allocated bytes, or `ENTRY_BYTES` for each file if that is more."""
        return _used_bytes(self._parent, self._project)


def _used_bytes(directory: str, project: int) -> int:
    try:
        answer = _quotactl(directory, _Q_GETQUOTA, project, bytes(_DQBLK.size))
    except FileNotFoundError:  # XFS has no record of a project that was never used.
        return 0
    fields: tuple[int, ...] = _DQBLK.unpack(answer)
    space, inodes = fields[2], fields[5]
    return max(space, inodes * ENTRY_BYTES)


def _set_limit(directory: str, project: int, max_bytes: int) -> None:
    kibibytes, inodes = max_bytes // 1024, max_bytes // ENTRY_BYTES
    limits = _DQBLK.pack(kibibytes, 0, 0, inodes, 0, 0, 0, 0, _QIF_LIMITS)
    _quotactl(directory, _Q_SETQUOTA, project, limits)


def _quotactl(directory: str, command: int, project: int, data: bytes) -> bytes:
    with _opened(directory) as fd:
        return linux.quotactl(fd, command << 8 | _PRJQUOTA, project, data)


def _project(directory: str) -> int:
    with _opened(directory) as fd:
        return _attributes(fd)[2]


def _set_project(directory: str, project: int) -> None:
    with _opened(directory) as fd:
        flags, before, _, after = _attributes(fd)
        changed = _FSXATTR.pack(flags | _FS_XFLAG_PROJINHERIT, before, project, after)
        fcntl.ioctl(fd, _FS_IOC_FSSETXATTR, changed)


def _attributes(fd: int) -> tuple[int, bytes, int, bytes]:
    return _FSXATTR.unpack(fcntl.ioctl(fd, _FS_IOC_FSGETXATTR, bytes(_FSXATTR.size)))


@contextlib.contextmanager
def _opened(path: str, flags: int = os.O_DIRECTORY) -> Iterator[int]:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | flags)
    try:
        yield fd
    finally:
        os.close(fd)
