"""Notice that a rank locks a shared file. sshfs has no locks, so other nodes do not see them.

The kernel keeps such a lock to itself, and sends no event. But a program uses the directory while
it holds the lock, so the list of locks is read before a request is passed on to rank 0.
"""

import re
import threading
from contextlib import suppress
from typing import BinaryIO

from edge_agent.supervisor.machine.linux import boot_ns

_MAX_BURST_NS = 10**9
_TIME_SHARE = 0.02
"""Reading the list after a pause takes milliseconds, so a busy rank is only sampled."""


class LockDetector:
    """Searches `locks`, the task's /proc/locks (proc(5)), for the result of `shared_devices`."""

    def __init__(self, locks: BinaryIO, devices: bytes) -> None:
        self.has_seen_lock = False
        self._locks = locks
        self._pattern = re.compile(rb" (%b):\d+ " % devices)
        self._reading = threading.Lock()
        self._budget_ns: float = _MAX_BURST_NS
        self._refilled_ns = boot_ns()

    def check(self) -> None:
        """Look for a lock, unless that has taken too much of the recent time."""
        with self._reading, suppress(OSError):
            now_ns = boot_ns()
            earned_ns = (now_ns - self._refilled_ns) * _TIME_SHARE
            self._budget_ns = min(self._budget_ns + earned_ns, _MAX_BURST_NS)
            self._refilled_ns = now_ns
            if self.has_seen_lock or self._budget_ns <= 0:
                return
            self._locks.seek(0)
            self.has_seen_lock = self._pattern.search(self._locks.read()) is not None
            self._budget_ns -= boot_ns() - now_ns
