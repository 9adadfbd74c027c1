"""Return queued guest runs to the federation when no node of this region can take them.

After a run was accepted, its nodes may disconnect, be quarantined, or be excluded for its task:

- If the suitable nodes are excluded, waiting does not help. The run ends REJECTED, and the task is
  not routed here again. Right after startup it first waits for more nodes to connect.
- If too few suitable nodes are connected, the run waits for one agent lease. Then it ends EVICTED,
  and the federation routes it again. The same applies to a run that a restored federation does not
  allow to start (ADR 10).

A run for which a provider can start pilots keeps waiting. So does, for an hour, a run whose last
save is on an unreachable node. The federation still moves it to a region that can start it.

A queued run has no processes, so no proof of death is needed. Native runs always keep waiting.
So do runs at home while the federation is unreachable, because a node may return before it does.
"""

from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.model.partners import federation_of
from intertie.model.pool import ResourceRequest
from intertie.model.states import Outcome, Party
from intertie.model.units import HOUR_MS
from regional.domain.effects import EffectBuffer
from regional.domain.federations import FederationSessions
from regional.domain.jobs.job import Job
from regional.domain.jobs.queue import JobClass, RunQueue
from regional.domain.pool.named import why_no_node
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.run import RegionRank, RunStopper, StopIntent
from regional.domain.scheduler.interface import Outlook
from regional.domain.settings import Timing

_AWAIT_NODE_NS = HOUR_MS * NS_PER_MS
_NO_NODE = "no node that could run it is connected"
_OLD_GENERATION = "the federation was restored and cannot confirm that this run is still current"


@dataclass(eq=False)
class UnschedulableRuns:
    """Tracks since when each scheduling class has been unschedulable."""

    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    queue: RunQueue
    sessions: FederationSessions
    stop_run: RunStopper
    outlook: Callable[[ResourceRequest, str, Job], Outlook]

    def __post_init__(self) -> None:
        self._timeout_ns = self.timing.agent_lease_over_ms * NS_PER_MS
        self._since_ns: dict[JobClass, int] = {}

    @property
    def deadline(self) -> int | None:
        """When the next class times out (boot_ns)."""
        return min(self._since_ns.values()) + self._timeout_ns if self._since_ns else None

    def tick(self) -> None:
        """Check every class of guest runs. Runs older than `min_generation` may not start."""
        classes = self.queue.classes
        self._since_ns = {group: at for group, at in self._since_ns.items() if group in classes}
        for group in [group for group in classes if not group.is_native]:
            session = self.sessions.get(federation_of(group.project))
            if session.awaits_resync or (group.is_autonomous and not session.id):
                self._since_ns.pop(group, None)
                continue
            request = self._evaluate(group, is_old=group.generation < session.min_generation)
            if request is not None:
                del self._since_ns[group]
                # If it fits, only its generation holds it back. The task's next run can start here.
                fits = self.pool.capacity().fits(group.resources, excluded=group.excluded)
                for _, key in list(classes[group]):
                    run = self.runs.by_key[key]
                    if fits or not self._awaits_node(run):
                        self.stop_run(run, request)
                if group in classes:
                    self._since_ns[group] = self.effects.now.boot_ns

    def _awaits_node(self, run: RegionRank) -> bool:
        node_id = run.attempts.awaited_node
        if not node_id or self.pool.connected(node_id) is not None:
            return False
        unreachable_ns = self.effects.now.boot_ns - self.pool.last_seen_ns(node_id)
        return unreachable_ns < _AWAIT_NODE_NS

    def _evaluate(self, group: JobClass, *, is_old: bool) -> StopIntent | None:
        now_ns, capacity = self.effects.now.boot_ns, self.pool.capacity()
        pilots = self.outlook(
            group.resources, group.project, self.queue.jobs[self.queue.classes[group][0][1]]
        )
        if not is_old and (pilots.slots or capacity.fits(group.resources, excluded=group.excluded)):
            self._since_ns.pop(group, None)
            return None
        timed_out = now_ns - self._since_ns.setdefault(group, now_ns) >= self._timeout_ns
        if is_old or not capacity.fits(group.resources):
            no_node = why_no_node(self.pool, group.resources) or pilots.detail or _NO_NODE
            reason = _OLD_GENERATION if is_old else no_node
            request = StopIntent(outcome=Outcome.EVICTED, reason=reason, cause=Party.REGION)
            return request if timed_out else None
        if not timed_out and now_ns - self.pool.started_ns < self._timeout_ns:
            return None
        suitable = {node.id for node in capacity.fitting_nodes(group.resources)}
        excluded = ", ".join(sorted(suitable.intersection(group.excluded)))
        reason = f"too few suitable nodes remain; excluded after failures: {excluded}"
        return StopIntent(outcome=Outcome.REJECTED, reason=reason, cause=Party.REGION)
