"""Choose how many checks run at once."""

import os
from pathlib import Path

from edge_agent.fingerprint.limits import available_memory_bytes, cpu_quota_millicores

WORKERS_PER_CORE = 1.5
"""The number of checks for each core. It exceeds 1 because many tests wait for timers."""
MAX_WORKERS = 12
"""All tests of a machine share 160 ranges of user IDs and, by default, 128 inotify instances."""


def default_workers(bytes_per_worker: int, root: Path = Path("/")) -> int:
    """Return the number of workers for the cores and the memory that this process may use.

    Args:
        bytes_per_worker: The memory for one check, with all services that it starts.
        root: The directory that contains `proc` and `sys`.
    """
    cores: float = len(os.sched_getaffinity(0))
    if (quota := cpu_quota_millicores(root)) is not None:
        cores = min(cores, quota / 1_000)
    by_cores = int(cores * WORKERS_PER_CORE)
    by_memory = available_memory_bytes(root) // bytes_per_worker
    return max(1, min(by_cores, by_memory, MAX_WORKERS))
