"""Interfaces and helpers shared by the cgroup v1 and v2 backends.

A backend owns one directory `intertie-<supervisor id>` per hierarchy. Each run has a child cgroup
named after its mark. Without cgroups the supervisor falls back to rlimits and /proc
(`machine/members.py`).
"""

import os
from collections.abc import Mapping
from typing import Final, NamedTuple, Protocol

from edge_agent.supervisor.report import Usage
from edge_agent.supervisor.spec import Limits

MEMORY: Final = "memory"
PIDS: Final = "pids"
PREFIX: Final = "intertie-"
"""Name prefix of a supervisor's directory. The supervisor's ID follows."""
TASK_GROUP: Final = "task"
"""The child cgroup of `RunCgroup.split_freezer`."""
_READ_BYTES: Final = 1 << 16
_PARTIAL_BYTES: Final = 2048
"""The kernel returns a long file in pieces of almost a page, so only a shorter read is its end."""
_LINKS_OF_A_LEAF: Final = 2
"""Link count of a directory without subdirectories on kernfs, ext4 and tmpfs. With any other count
the directory is listed.
"""


class CgroupFs:
    """File operations on the cgroup file system."""

    def mkdir(self, path: str) -> None:
        """Create a cgroup if it does not exist."""
        try:
            os.mkdir(path, 0o755)
        except FileExistsError:
            return

    def rmdir(self, path: str) -> bool:
        """Remove a cgroup. Return False if it is still in use."""
        try:
            os.rmdir(path)
        except FileNotFoundError:
            return True
        except OSError:
            return False
        return True

    def read(self, path: str) -> str:
        """Read a control file. Raises OSError."""
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            parts = [os.read(fd, _READ_BYTES)]
            while len(parts[-1]) >= _PARTIAL_BYTES:
                parts.append(os.read(fd, _READ_BYTES))
        finally:
            os.close(fd)
        return b"".join(parts).decode("ascii", "replace")

    def write(self, path: str, text: str) -> None:
        """Write a control file, which must exist. Raises OSError."""
        fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            os.write(fd, text.encode("ascii"))
        finally:
            os.close(fd)

    def exists(self, path: str) -> bool:
        """Return whether a file or cgroup exists."""
        return os.path.exists(path)

    def groups(self, path: str) -> list[str]:
        """Return the names of the child cgroups."""
        try:
            if os.stat(path).st_nlink == _LINKS_OF_A_LEAF:
                return []
            with os.scandir(path) as entries:
                return sorted(entry.name for entry in entries if entry.is_dir())
        except OSError:
            return []

    def count(self, path: str) -> int | None:
        """Read a control file with one number. Return None if it is missing or holds `max`."""
        try:
            text = self.read(path).strip()
        except OSError:
            return None
        return int(text) if text.isdigit() else None

    def table(self, path: str) -> dict[str, int]:
        """Parse a control file of `name number` lines. The result is empty if it is missing."""
        try:
            lines = self.read(path).splitlines()
        except OSError:
            return {}
        pairs = (line.split() for line in lines)
        return {pair[0]: int(pair[1]) for pair in pairs if len(pair) == 2 and pair[1].isdigit()}

    def anonymous_bytes(self, path: str) -> int:
        """Return a cgroup's anonymous, shared and locked memory. v1 and v2 use the same names."""
        stat = self.table(f"{path}/memory.stat")
        return sum(stat.get(name, 0) for name in ("active_anon", "inactive_anon", "unevictable"))

    def pids(self, path: str) -> list[int]:
        """Return the PIDs in a `cgroup.procs` file, or an empty list if the cgroup is gone."""
        try:
            return [int(word) for word in self.read(path).split()]
        except OSError:
            return []

    def all_pids(self, path: str) -> list[int]:
        """Return the PIDs in a cgroup and its descendants."""
        pids = self.pids(f"{path}/cgroup.procs")
        for name in self.groups(path):
            pids += self.all_pids(f"{path}/{name}")
        return pids


class FreezerState(NamedTuple):
    """A control file, and the line that it has while all processes of its cgroup are frozen."""

    path: str
    line: str

    def is_frozen(self) -> bool:
        """Read the file. Return False if the cgroup is gone."""
        try:
            return self.line in CgroupFs().read(self.path).splitlines()
        except OSError:
            return False


class RunCgroup(Protocol):
    """The cgroup of one run."""

    def join_paths(self) -> tuple[str, ...]:
        """Return the files to which a process writes `0` to join the cgroup."""
        ...

    def pids(self) -> list[int]:
        """Return the PIDs in the cgroup and its descendants."""
        ...

    def kill(self) -> list[int]:
        """Kill all processes once and return their PIDs. Repeat until the result is empty."""
        ...

    def split_freezer(self) -> tuple[str, ...]:
        """Make `freeze` apply only to a new child cgroup, and return the files that join it.

        A process that waits for a FUSE server freezes only after its answer, so that server must
        keep running. The limits still apply to both. Raises OSError.
        """
        ...

    def freeze(self) -> FreezerState | None:
        """Start to freeze all processes, without waiting. Return None if there is no freezer."""
        ...

    def thaw(self) -> None:
        """Undo `freeze`."""
        ...

    def usage(self) -> Usage:
        """Return the current counters."""
        ...

    def anonymous_bytes(self) -> int:
        """Return the memory that the kernel cannot free without swap, or 0 if it is unknown."""
        ...

    def remove(self) -> bool:
        """Remove the empty cgroup. Return False if it is still in use."""
        ...


class Backend(Protocol):
    """Creates and removes the cgroups of runs."""

    @property
    def name(self) -> str:
        """A description such as `cgroup2:cpu,memory,pids`."""
        ...

    @property
    def controllers(self) -> frozenset[str]:
        """The available controllers."""
        ...

    @property
    def bases(self) -> tuple[str, ...]:
        """The supervisor's directory in each hierarchy."""
        ...

    def create(self, mark: str, limits: Limits) -> RunCgroup:
        """Create a cgroup with limits. Raises OSError."""
        ...

    def release(self, group: RunCgroup) -> bool:
        """Remove the cgroup of an ended run. Return False if the caller must retry later."""
        ...

    def suspend(self) -> None:
        """Prepare for a restart of the agent, which has disconnected. May clear `controllers`."""
        ...

    def resume(self) -> None:
        """Undo `suspend`, and repair what the service manager changed during the restart."""
        ...

    def existing(self) -> Mapping[str, RunCgroup]:
        """Return the existing cgroups by mark. After a crash they belong to the dead supervisor."""
        ...

    def close(self) -> None:
        """Remove the supervisor's directories if they are empty."""
        ...


class CgroupMount(NamedTuple):
    """A mounted hierarchy. `own` is the path of this process's cgroup within it."""

    path: str
    version: int
    controllers: tuple[str, ...]
    own: str

    @property
    def own_directory(self) -> str:
        """The directory of this process's cgroup. Cgroups below it obey the owner's limits."""
        return os.path.normpath(f"{self.path}/{self.own}")


def read_mounts(mountinfo: str, own_groups: str) -> list[CgroupMount]:
    """Parse the hierarchies from the contents of /proc/self/mountinfo and /proc/self/cgroup."""
    own: dict[str, str] = {}
    for line in own_groups.splitlines():
        _, names, path = line.split(":", 2)
        for name in names.split(","):
            own[name] = path
    mounts = []
    for line in mountinfo.splitlines():
        left, _, right = line.partition(" - ")
        root, path = left.split()[3:5]
        kind, _, options = right.split()[:3]
        if kind == "cgroup2":
            mounts.append(CgroupMount(path, 2, (), _inside(own.get("", "/"), root)))
        elif kind == "cgroup":
            controllers = tuple(name for name in options.split(",") if name in own)
            if controllers:
                mounts.append(CgroupMount(path, 1, controllers, _inside(own[controllers[0]], root)))
    return mounts


def _inside(own: str, root: str) -> str:
    """Make a path relative to the mount, which in a container is not the hierarchy's root."""
    return own.removeprefix(root) if root != "/" and own.startswith(root) else own
