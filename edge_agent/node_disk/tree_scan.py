"""Measure and limit the size of directories that a tenant writes. All calls block."""

import math
import stat
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path

from edge_agent.node_disk.directories import has_entries
from edge_agent.node_disk.privileges import SET_ID
from edge_agent.supervisor.machine import project_quota
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES
from edge_agent.supervisor.machine.quota import MAX_FAILED_SCANS
from edge_agent.supervisor.machine.walk import WalkError, walk
from intertie.errors import Reason, error


@dataclass(frozen=True, slots=True)
class TreeScan:
    """The result of `scan_tree`. `size` is in bytes."""

    size: int
    fingerprint: int
    """It changes when a file is written, added, renamed, removed or made setuid."""
    linked_files: Mapping[int, int]
    """The bytes of each file with several links, by inode."""


@contextmanager
def kernel_limit(content: Path, built: Path, max_bytes: int) -> Iterator[None]:
    """Limit the growth of two entries by a project quota, if the node has them.

    `content` is the package cache, and `built` is empty. Hard links need them in one project.
    """
    is_new = not has_entries(str(content))  # Existing files would stay in their project.
    if is_new and not project_quota.why_unavailable(str(content.parents[1])):
        project_quota.assign((str(content.parent), str(content)))
    quota = project_quota.ProjectQuota.of(str(content.parent))
    if quota is not None:
        quota.add(str(built.parent))
        quota.add(str(built))
        quota.set_limit(quota.used_bytes() + max_bytes)
    try:
        yield
    finally:
        if quota is not None:
            quota.set_limit(None)


def scan_tree(
    root: Path, max_bytes: float = math.inf, skip: str = "", *, is_sealed: bool = False
) -> TreeScan:
    """Measure all files below a directory, counting hard links once.

    Every entry counts as at least one block, so that a size limit also bounds the number of inodes.
    The scan ends as soon as it has found more than `max_bytes`. It omits the directory `skip`.
    With `is_sealed`, the fingerprint also changes with a file's owner, mode or number of links.

    Raises:
        IntertieError: TOO_LARGE if the scan cannot finish.
    """
    for _ in range(MAX_FAILED_SCANS):
        try:
            return _scan_once(root, max_bytes, skip, is_sealed=is_sealed)
        except WalkError as exc:
            problem = str(exc)
    raise error(
        Reason.TOO_LARGE,
        f"The size of a build or download cannot be measured: {problem}.",
        remedy="Make it write fewer directories, and rename them less often.",
    )


def _scan_once(root: Path, max_bytes: float, skip: str, *, is_sealed: bool) -> TreeScan:
    time_of = attrgetter("st_ctime_ns" if is_sealed else "st_mtime_ns")
    total = fingerprint = 0
    linked: dict[int, int] = {}
    with suppress(OSError):
        fingerprint = time_of(root.lstat())
    for status in filter(None, walk(str(root), skip)):
        fingerprint += time_of(status) + status.st_size + (status.st_mode & SET_ID)
        size = max(status.st_size, status.st_blocks * 512, ENTRY_BYTES)
        if status.st_ino not in linked:
            total += size
        if status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode):
            linked[status.st_ino] = size
        if total > max_bytes:
            break
    return TreeScan(total, hash(fingerprint), linked)
