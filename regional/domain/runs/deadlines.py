"""Runs whose task has a deadline: they do not wait beyond it, and run no longer than is left.

The federation tells with each assignment how much is left; from then on our own clock counts. What
runs is stopped by its node, through the time limit of its order (`nodes.orders`). That limit starts
with the process, so a run that was delayed by staging is stopped from here.
"""

import heapq
from typing import TYPE_CHECKING

from intertie.model.states import Outcome, RunState
from regional.domain.runs.run import RegionRun, StopRequest

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

MS = 1_000_000
_LATER_NS = 1_000 * MS
"""How soon to look again at a run of which it is not known whether it has ended."""
_SLOW_STAGING_MS = 2_000


class Deadlines:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        self._due: list[tuple[int, str]] = []

    @property
    def deadline(self) -> int | None:
        """When the next one passes, as boot_ns."""
        return self._due[0][0] if self._due else None

    def waits(self, run: RegionRun) -> None:
        """Set the timer of a run that is queued or was loaded from the store."""
        if run.until_ms:
            left_ms = max(0, run.until_ms - self._core.now.utc_ms)
            heapq.heappush(self._due, (self._core.now.boot_ns + left_ms * MS, run.key))

    def tick(self) -> None:
        """End what waits too long."""
        core = self._core
        while self._due and self._due[0][0] <= core.now.boot_ns:
            run = core.runs.get(heapq.heappop(self._due)[1])
            if run is None or not _needs_stop(run):
                continue
            assert run.until_ms > 0, "only runs with a deadline are looked at"
            if core.restore.holds(run):
                heapq.heappush(self._due, (core.now.boot_ns + _LATER_NS, run.key))
                continue
            if core.now.utc_ms < run.until_ms:  # the wall clock was set back
                self.waits(run)
                continue
            order = StopRequest(
                outcome=Outcome.TIMED_OUT,
                reason="the task's deadline passed"
                + (" while it waited for a node" if run.state is RunState.QUEUED else ""),
                cause="submitter",
            )
            core.downward.stop(run, order)


def _needs_stop(run: RegionRun) -> bool:
    """Whether the node's own time limit would end the run too late."""
    if run.state is RunState.RUNNING:
        return run.staging_ms > _SLOW_STAGING_MS
    return run.state in (RunState.QUEUED, RunState.STAGING)
