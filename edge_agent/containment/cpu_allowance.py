"""Limit the CPU time that the agent spends on the files and logs of a task.

Threads share the GIL with the event loop. Long jobs therefore pause, so that together they use at
most half of a core, and only their own runs wait for them.
"""

import math
import time
from typing import ClassVar, Self

from intertie.tree.reader import RefusedError

MAX_CPU_S = 30
_FREE_S = 0.25
"""Most jobs end within this time, and never pause."""
_SLICE_S = 0.01


class CpuAllowance:
    """A context for one job in one thread. The job calls `pace` between its small steps.

    An urgent job never pauses, because a frozen task waits for it.
    """

    _long_jobs: ClassVar[set[CpuAllowance]] = set()

    def __init__(self, *, is_urgent: bool = False) -> None:
        self.max_s: float = MAX_CPU_S
        self._started_s = time.thread_time()
        self._paid_s = math.inf if is_urgent else _FREE_S

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._long_jobs.discard(self)

    @property
    def used_s(self) -> float:
        """The CPU time of the job so far."""
        return time.thread_time() - self._started_s

    def pace(self) -> None:
        """Pause if the job has used its share. Raises RefusedError after `max_s`."""
        used_s = self.used_s
        if used_s > self.max_s:
            raise RefusedError(
                f"examining the files needs more than {self.max_s}s of CPU time; "
                "write fewer files, or pack them into an archive"
            )
        if used_s > self._paid_s + _SLICE_S:
            self._long_jobs.add(self)
            time.sleep((used_s - self._paid_s) * (2 * len(self._long_jobs) - 1))
            self._paid_s = used_s
