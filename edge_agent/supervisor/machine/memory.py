"""Measure the resident memory of a run on a node without a memory cgroup.

Only anonymous and shared memory counts. Reserved address space costs nothing (CUDA, V8 and the JVM
reserve far more than they use), and the kernel can evict the pages of mapped files. See proc(5).
"""

import re
from typing import Final

from edge_agent.supervisor.machine import procfs

_RSS: Final = re.compile(rb"^Rss(?:Anon|Shmem):\s+(\d+) kB", re.MULTILINE)
_PSS: Final = re.compile(rb"^Pss_(?:Anon|Shmem):\s+(\d+) kB", re.MULTILINE)
_PSS_WITH_FILES: Final = re.compile(rb"^Pss:\s+(\d+) kB", re.MULTILINE)


def sample(processes: list[procfs.Proc], limit_bytes: int, now_ns: int) -> dict[procfs.Proc, int]:
    """Return the bytes that each process uses; a sum within the limit may be an overestimate.

    Forked workers share most of their pages. Counting those once takes a walk of the page tables,
    so it is done only when the plain sum exceeds the limit.
    """
    # Until it calls exec, a child of vfork(2) reports all of its parent's memory as its own.
    recent = (now_ns - 500_000_000) * procfs.TICKS_PER_SECOND // 1_000_000_000
    counted = [proc for proc in processes if proc.executed or proc.ticks < recent]
    sizes = {proc: _rss_bytes(proc.pid) for proc in counted}
    if sum(sizes.values()) <= limit_bytes:
        return sizes
    return {proc: _pss_bytes(proc.pid) for proc in counted}


def _pss_bytes(pid: int) -> int:
    """Before Linux 5.3, the proportional size always includes mapped files."""
    text = procfs.read_private(pid, "smaps_rollup")
    pss = _sum_bytes(_PSS, text) or _sum_bytes(_PSS_WITH_FILES, text)
    rss = _rss_bytes(pid)
    return min(pss, rss) if pss else rss


def _rss_bytes(pid: int) -> int:
    return _sum_bytes(_RSS, procfs.read(f"/proc/{pid}/status"))


def _sum_bytes(fields: re.Pattern[bytes], text: bytes) -> int:
    return 1024 * sum(map(int, fields.findall(text)))
