"""Enforce task deadlines.

Each assignment carries the time left until the deadline; after that, the region's clock counts. The
node enforces the deadline of a running process through the time limit in its start command. That
limit counts from the process start, so the region itself stops runs that are queued, are still
staging, or were delayed by staging.
"""

import heapq
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS, NS_PER_S
from intertie.model.states import Outcome, Party, RunState
from regional.domain.effects import EffectBuffer
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.restore_status import RestoreStatus
from regional.domain.runs.run import RegionRank, RunStopper, StopIntent

_RECHECK_NS = NS_PER_S
_SLOW_STAGING_MS = 2_000


@dataclass(eq=False)
class DeadlineTimers:
    """One timer for each rank whose task has a deadline."""

    effects: EffectBuffer
    runs: RunStore
    restore: RestoreStatus
    stop_run: RunStopper

    def __post_init__(self) -> None:
        self._heap: list[tuple[int, str]] = []

    @property
    def deadline(self) -> int | None:
        """When the next timer fires (boot_ns)."""
        return self._heap[0][0] if self._heap else None

    def watch(self, run: RegionRank) -> None:
        """Set the timer of a run that was queued, updated or loaded from the store."""
        if run.request.deadline_ms:
            now = self.effects.now
            left_ms = max(0, run.request.deadline_ms - now.utc_ms)
            heapq.heappush(self._heap, (now.boot_ns + left_ms * NS_PER_MS, run.key))

    def tick(self) -> None:
        """Stop the runs whose deadline has passed."""
        now = self.effects.now
        while self._heap and self._heap[0][0] <= now.boot_ns:
            run = self.runs.get(heapq.heappop(self._heap)[1])
            if run is None or not run.request.deadline_ms or not _needs_stop(run):
                continue
            if self.restore.is_unconfirmed(run):  # It may have ended since the backup.
                heapq.heappush(self._heap, (now.boot_ns + _RECHECK_NS, run.key))
            elif now.utc_ms < run.request.deadline_ms:  # An update, or the clock was set back.
                self.watch(run)
            else:
                reason = "the task's deadline passed"
                if run.state is RunState.QUEUED:
                    reason += " while it waited for a node"
                stop = StopIntent(outcome=Outcome.TIMED_OUT, reason=reason, cause=Party.SUBMITTER)
                self.stop_run(run, stop)


def _needs_stop(run: RegionRank) -> bool:
    """Return whether the node's own time limit would end the run too late."""
    if run.state is RunState.RUNNING:
        return run.placement.staging_ms + run.placement.overhead_ms > _SLOW_STAGING_MS
    return run.state in (RunState.QUEUED, RunState.STAGING)
