"""Run the scheduler when the queue or the available resources have changed."""

from collections.abc import Callable
from dataclasses import dataclass

from regional.domain.admission.lending_rules import Quota
from regional.domain.effects import EffectBuffer
from regional.domain.nodes.pool import NodePool
from regional.domain.restore.status import RestoreStatus
from regional.domain.runs.run import RegionRun
from regional.domain.runs.store import RunStore
from regional.domain.scheduler.interface import ClusterState, GangReservation, Plan, Scheduler
from regional.domain.scheduler.queue import RunQueue
from regional.domain.session import FederationSession
from regional.domain.settings import Timing


@dataclass(eq=False)
class SchedulingLoop:
    """Builds the cluster state, calls the scheduler, and passes the plan to `apply`."""

    scheduler: Scheduler
    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    queue: RunQueue
    session: FederationSession
    restore: RestoreStatus
    quota: Callable[[], Quota | None]
    apply: Callable[[Plan], None]

    def __post_init__(self) -> None:
        self._needs_pass = True
        self._reservation: GangReservation | None = None

    @property
    def deadline(self) -> int | None:
        """When a pass is due even if nothing has changed (boot_ns)."""
        return self._reservation.next_change_ns if self._reservation is not None else None

    def request_pass(self) -> None:
        """Make the next call of `schedule` run the scheduler."""
        self._needs_pass = True

    def tick(self) -> None:
        """Request a pass if the gang reservation is due to be suspended or resumed."""
        if self.deadline is not None and self.deadline <= self.effects.now.boot_ns:
            self._needs_pass = True

    def schedule(self) -> None:
        """Run one scheduling pass if one was requested. The core calls this after every event."""
        if not self.queue:
            self._reservation = None
        elif self._needs_pass:
            self._needs_pass = False
            plan = self.scheduler.schedule(self.cluster_state())
            self._reservation = plan.reservation
            self.apply(plan)

    def cluster_state(self) -> ClusterState:
        """Return the current state. The cost does not depend on the length of the queue."""
        return ClusterState(
            now_ns=self.effects.now.boot_ns,
            nodes=self.pool.available(),
            capacity=self.pool.capacity(),
            queue=self.queue.classes,
            runs=self.runs.by_key,
            quota=self.quota(),
            may_start=self._may_start,
            may_start_move_runs=self.session.lease_left_ms() > self.timing.kill_ms,
            reservation=self._reservation,
        )

    def _may_start(self, run: RegionRun) -> bool:
        return not self.restore.is_held(run) and self.session.may_start(run)
