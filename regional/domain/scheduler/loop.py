"""Run the scheduler when the queue or the available resources have changed."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.rules.scheduling.settings import SchedulerSettings
from regional.domain.effects import EffectBuffer
from regional.domain.federations import FederationSessions
from regional.domain.jobs.job import Job
from regional.domain.jobs.queue import RunQueue
from regional.domain.jobs.running import RunningJobs
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.restore_status import RestoreStatus
from regional.domain.scheduler.backfill import BackfillScheduler
from regional.domain.scheduler.interface import ClusterState, Reservation, Scheduler, SchedulingPlan
from regional.domain.settings import Timing
from regional.domain.terms.lending_rules import Quota
from serverlib.runtime.timers import earliest

_UPDATE_DELAY_MS = 100
"""The updates of an array's members share one pass."""


@dataclass(eq=False)
class SchedulingLoop:
    """Builds the cluster state, calls the scheduler, and passes the plan to `apply`.

    Reservations are not stored. The stop requests of preempted runs are, so after a restart the
    first pass gives their resources to the same waiting run.
    """

    scheduler: Scheduler
    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    queue: RunQueue
    running: RunningJobs
    sessions: FederationSessions
    restore: RestoreStatus
    quota: Callable[[], Quota | None]
    apply: Callable[[SchedulingPlan], None]

    def __post_init__(self) -> None:
        self.deadline: int | None = None
        """When a pass is due even if nothing else changes (boot_ns)."""
        self._needs_pass = True
        self._previous = SchedulingPlan()
        self._warmup_end_ns = self.pool.started_ns + self.timing.agent_lease_over_ms * NS_PER_MS

    def request_pass(self, delay_ms: int = 0) -> None:
        """Run the scheduler after the current event, or within `delay_ms`."""
        if not delay_ms:
            self._needs_pass = True
        elif self.queue:
            self.deadline = earliest(self.deadline, self.effects.now.boot_ns + delay_ms * NS_PER_MS)

    def set_settings(self, settings: SchedulerSettings) -> None:
        """Apply other settings, and request a pass. Reservations and fair share are kept."""
        self.scheduler = BackfillScheduler(settings.queue)
        self.queue.set_order(settings.queue.order)
        self.running.set_policy(settings.queue, self.effects.now.utc_ms)
        self.pool.available().set_policy(settings.placement)
        self.pool.capacity().set_policy(settings.placement)
        self._previous = changed(self._previous, backoffs={})
        self.request_pass()

    def set_weights(self, weights: Mapping[str, int]) -> None:
        """Apply the federation's current fair-share weights, and request a pass if one is new."""
        for project, weight in weights.items():
            if weight >= 1 and self.queue.weights.get(project, weight) != weight:
                self.queue.weights[project] = weight
                self.request_pass()

    def on_queued(self, job: Job, *, index: int) -> None:
        """Request a pass unless the new job, at `index` of its class, is behind a blocked one."""
        reservations = self._previous.reservations
        may_backfill = job.timeout_ms > 0 and any(each.start_by_ms for each in reservations)
        # The jobs before it may be too long for a pilot, or for a node that is reserved soon.
        may_backfill |= bool(self.pool.pilots or self.pool.reservations)
        may_replace = job.revision and self.running.stopping()
        if index <= sum(each.is_preempting for each in reservations) or may_backfill or may_replace:
            self.request_pass()

    @property
    def reservations(self) -> Sequence[Reservation]:
        """The reservations of the last pass."""
        return self._previous.reservations

    def replace_job(self, job: Job) -> None:
        """Apply the new settings of a job. If it is queued, it keeps its age and reservation."""
        if job.key in self.queue.jobs:
            self.queue.remove(job.key)
            self.queue.add(job)
            kept = (changed(r, job=job) if r.job.key == job.key else r for r in self.reservations)
            self._previous = changed(self._previous, reservations=tuple(kept))
        self.request_pass(_UPDATE_DELAY_MS)

    def tick(self) -> None:
        """Request a pass if one is due."""
        if self.deadline is not None and self.deadline <= self.effects.now.boot_ns:
            self.request_pass()

    def schedule(self) -> None:
        """Run one scheduling pass if one was requested. The core calls this after every event."""
        if not self.queue:
            self._previous, self.deadline = _NO_PLAN, None
        elif self._needs_pass:
            self._needs_pass, self.deadline = False, None
            state = self.cluster_state()
            plan = self.scheduler.schedule(state)
            self._previous = changed(plan, decisions=())
            if plan.next_pass_ms is not None:
                self.request_pass(plan.next_pass_ms - state.now_ms)
            if not state.may_preempt:
                self.deadline = earliest(self.deadline, self._warmup_end_ns)
            self.apply(plan)

    @contextmanager
    def what_if(self, jobs: Sequence[Job]) -> Iterator[tuple[ClusterState, SchedulingPlan]]:
        """Add jobs to the queue for the block, and return the plan that a pass would make."""
        with self.queue.including(jobs):
            state = self.cluster_state()
            yield state, self.scheduler.schedule(state)

    def cluster_state(self) -> ClusterState:
        """Return the current state. The cost does not depend on the length of the queue."""
        pool, now = self.pool, self.effects.now
        # A node that has not reconnected yet may already be stopping runs for the same job.
        is_warm = now.boot_ns >= self._warmup_end_ns or pool.unreachable <= pool.nodes.keys()
        return ClusterState(
            now_ms=now.utc_ms,
            nodes=pool.available(),
            capacity=pool.capacity(),
            queue=self.queue,
            running=self.running,
            previous=self._previous,
            quota=self.quota(),
            may_start=self._may_start,
            preferences=lambda job: pool.locality.preferences(self.runs.get(job.key)),
            failing_nodes=pool.backoffs.nodes,
            may_preempt=is_warm,
            pilots=pool.pilots,
            node_reservations=pool.reservations,
        )

    def _may_start(self, job: Job) -> bool:
        run = self.runs.get(job.key)
        if run is None:  # It exists only in a what-if.
            return True
        session = self.sessions.of(run)
        needs_lease = run.is_move and not run.is_autonomous
        if needs_lease and session.lease_left_ms() <= self.timing.kill_ms + session.save_ms(run):
            return False
        return not self.restore.is_unconfirmed(run) and session.may_start(run)


_NO_PLAN = SchedulingPlan()
