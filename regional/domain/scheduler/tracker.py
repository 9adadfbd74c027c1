"""Keep the scheduler's queue and running jobs in step with the region's runs."""

from collections.abc import Sequence
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import Value
from intertie.model.partners import tenant_of
from intertie.model.states import RunState
from regional.domain.effects import EffectBuffer
from regional.domain.jobs.job import MIN_CLOCK_STEP_MS, job_of, running_job_of
from regional.domain.jobs.queue import RunQueue
from regional.domain.jobs.run_times import MeanRunTime
from regional.domain.jobs.running import RunningJobs
from regional.domain.placement.fragmentation import TaskMix
from regional.domain.pool.run_store import RunStore
from regional.domain.rows import SHARD, USAGE
from regional.domain.runs.checkpoints import needs_import
from regional.domain.runs.run import RegionRank, key_of
from regional.domain.scheduler.loop import SchedulingLoop
from serverlib.runtime.effects import Write

_SAVE_USAGE_EVERY_MS = 60_000
_REMOVAL_DELAY_MS = 100
"""A pass waits this long after a cancellation, so that a mass cancellation causes few passes."""


class ProjectUsage(Value, frozen=True, kw_only=True):
    """A project's stored run times, and its usage in device-milliseconds as of `at_ms` (UTC)."""

    project: str
    usage_ms: int
    at_ms: int
    run_times: tuple[MeanRunTime, ...] = ()


@dataclass(eq=False)
class JobTracker:
    """Applies each change of a run, and requests a pass if the change can matter."""

    region: str
    effects: EffectBuffer
    runs: RunStore
    queue: RunQueue
    running: RunningJobs
    mix: TaskMix
    loop: SchedulingLoop
    notice_ms: int

    def __post_init__(self) -> None:
        self._started_ms = self.effects.now.utc_ms
        self._usage_saved_ms: dict[str, int] = {}
        self._clock_offset_ms = _clock_offset_ms(self.effects.now)

    def load(self, row: ProjectUsage) -> None:
        """Load a stored row, before or after the project's runs."""
        if row.project == tenant_of(row.project):
            shares = self.running.shares
            rate = shares.rate(row.project)
            shares.restore(row.project, row.usage_ms, row.at_ms)
            shares.allocate(row.project, rate, self.effects.now.utc_ms)
        self.queue.restore_run_times(row.project, row.run_times)

    def on_run_change(self, run: RegionRank) -> None:
        """Handle a rank that was loaded or changed."""
        key, ranks = key_of(run.task, run.token.epoch), self.runs.ranks(run)
        if ranks[0].key == key:  # At startup, rank 0 may be loaded last.
            self._update_running(key, ranks)
            self._update_queue(key, ranks)

    def detect_clock_step(self) -> None:
        """Correct start times after a step of the wall clock, so that preemption is on time."""
        offset_ms = _clock_offset_ms(self.effects.now)
        if abs(offset_ms - self._clock_offset_ms) < MIN_CLOCK_STEP_MS:
            return
        self._clock_offset_ms = offset_ms
        for key in list(self.running.by_key):
            if run := self.runs.get(key):
                self._update_running(key, self.runs.ranks(run))

    def _update_queue(self, key: str, ranks: Sequence[RegionRank]) -> None:
        # A run that is in doubt after a restore stays out: it would block the rest of its class.
        is_ready = len(ranks) == ranks[0].resources.nodes and all(
            rank.state is RunState.QUEUED and not rank.restore.in_doubt for rank in ranks
        )
        if needs_import(ranks, self.region):
            is_ready = is_ready and all(rank.is_import_ending for rank in ranks)
        if is_ready and key not in self.queue.jobs:
            job = job_of(ranks, self.notice_ms)
            self.mix.observe(job.resources)
            self.loop.on_queued(job, index=self.queue.add(job))
        elif not is_ready and key in self.queue.jobs:
            self.queue.remove(key)
            if not ranks[0].node:
                self.loop.request_pass(_REMOVAL_DELAY_MS)

    def _update_running(self, key: str, ranks: Sequence[RegionRank]) -> None:
        now_ms, before = self.effects.now.utc_ms, self.running.by_key.get(key)
        after = running_job_of(ranks, self.notice_ms, before, self.effects.now)
        if before is not None:
            if after is None:
                self.queue.record_end(before, now_ms)
            # A partner has one row with its usage, and one with the run times of each project.
            self._save_usage(before.job.tenant)
            self._save_usage(before.job.project)
        if after == before:
            return
        if after is None:
            self.running.remove(key, now_ms)
            return
        self.running.put(after, now_ms)
        self.queue.weights.setdefault(after.job.project, after.job.info.weight)
        if after.job.revision and after.stop_by_ms and self.queue.replicas:
            self.loop.request_pass()  # Its successor must get a reservation before it ends.
        was_staging = before is not None and before.is_staging
        if was_staging and (at_ms := self.running.first_served_ms(after)) is not None:
            self.loop.request_pass(max(1, at_ms - now_ms))

    def _save_usage(self, project: str) -> None:
        now_ms = self.effects.now.utc_ms
        saved_ms = self._usage_saved_ms.get(project, self._started_ms)
        if abs(now_ms - saved_ms) >= _SAVE_USAGE_EVERY_MS:
            self._usage_saved_ms[project] = now_ms
            usage_ms = round(self.running.shares.usage_ms(project, now_ms))
            means = self.queue.run_times.of_project(project)
            row = ProjectUsage(project=project, usage_ms=usage_ms, at_ms=now_ms, run_times=means)
            self.effects.emit(Write(SHARD, USAGE, project, row))


def _clock_offset_ms(now: Now) -> int:
    return now.utc_ms - now.boot_ns // NS_PER_MS
