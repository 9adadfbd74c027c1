"""Read the CPU quota and memory limit that cgroups (v1 or v2) impose on this process.

A cgroup is limited by all of its ancestors, so the lowest limit up to the mount point applies. See
cgroup-v1/ and cgroup-v2 in the kernel's admin guide.
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from edge_agent.fingerprint.sysfs import kib_fields, text

# Version 1 writes "no limit" as the largest multiple of the page size; no machine has 1 EiB.
V1_UNLIMITED_BYTES = 1 << 60


@dataclass(frozen=True, slots=True)
class OwnCgroup:
    """The cgroup of this process for one controller."""

    mount: Path
    directory: Path
    version: int

    def lineage(self) -> Iterator[Path]:
        """Yield the cgroup's directory, then its ancestors up to the mount point."""
        directory = self.directory
        while directory != self.mount:
            yield directory
            directory = directory.parent
        yield directory


def group_of(root: Path, controller: str) -> OwnCgroup | None:
    """Return this process's cgroup for a controller, or None if there is none."""
    memberships = {}
    for line in text(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        memberships.update(dict.fromkeys(controllers.split(","), path))
    for line in text(root / "proc/self/mountinfo").splitlines():
        fields, _, tail = line.partition(" - ")
        kind, _, options = tail.split(" ", 2)
        version = {"cgroup": 1, "cgroup2": 2}.get(kind)
        key = controller if version == 1 else ""
        if version is None or key not in memberships:
            continue
        if version == 1 and controller not in re.split("[ ,]", options):
            continue
        mounted, point = fields.split(" ")[3:5]
        mount = root / point.lstrip("/")
        if version == 2 and controller not in text(mount / "cgroup.controllers").split():
            continue
        return OwnCgroup(mount, mount / _below(memberships[key], mounted), version)
    return None


def _below(path: str, mounted: str) -> PurePosixPath:
    """Return the cgroup's path relative to its mount. A container may see only a subtree."""
    try:
        below = PurePosixPath(path).relative_to(mounted)
    except ValueError:
        return PurePosixPath()
    return PurePosixPath() if ".." in below.parts else below


def _lowest_limit(group: OwnCgroup, read: Callable[[Path], int | None]) -> int | None:
    limits = []
    for directory in group.lineage():
        try:
            limit = read(directory)
        except FileNotFoundError:  # The root cgroup has no limit files.
            continue
        if limit is not None:
            limits.append(limit)
    return min(limits, default=None)


def cpu_quota_millicores(root: Path) -> int | None:
    """Return the lowest CPU quota in thousandths of a core, or None if there is none."""
    group = group_of(root, "cpu")
    if group is None:
        return None
    return _lowest_limit(group, _quota_v1 if group.version == 1 else _quota_v2)


def _quota_v1(directory: Path) -> int | None:
    quota = int(text(directory / "cpu.cfs_quota_us"))
    return None if quota < 0 else 1000 * quota // int(text(directory / "cpu.cfs_period_us"))


def _quota_v2(directory: Path) -> int | None:
    quota, period = text(directory / "cpu.max").split()
    return None if quota == "max" else 1000 * int(quota) // int(period)


def memory_limit_bytes(root: Path) -> int | None:
    """Return the lowest memory limit, or None if there is none."""
    group = group_of(root, "memory")
    if group is None:
        return None
    return _lowest_limit(group, _memory_v1 if group.version == 1 else _memory_v2)


def available_memory_bytes(root: Path = Path("/")) -> int:
    """Return how much more memory fits into the host and this process's cgroups without swap."""
    available = kib_fields(text(root / "proc/meminfo"))["MemAvailable"] * 1024
    group = group_of(root, "memory")
    if group is None:
        return available

    def unused(directory: Path) -> int | None:
        limit = _memory_v1(directory) if group.version == 1 else _memory_v2(directory)
        if limit is None:
            return None
        stat = dict(line.split() for line in text(directory / "memory.stat").splitlines())
        prefix = "total_" if group.version == 1 else ""
        names = ("active_anon", "inactive_anon", "unevictable")
        return limit - sum(int(stat.get(prefix + name, 0)) for name in names)

    lowest = _lowest_limit(group, unused)
    return available if lowest is None else min(available, lowest)


def _memory_v1(directory: Path) -> int | None:
    limit = int(text(directory / "memory.limit_in_bytes"))
    return None if limit >= V1_UNLIMITED_BYTES else limit


def _memory_v2(directory: Path) -> int | None:
    limit = text(directory / "memory.max")
    return None if limit == "max" else int(limit)
