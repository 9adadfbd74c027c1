"""Drain the nodes that announce their own end: hosts that shut down, and pilots that leave.

Such a node gets no new runs, and its runs are preempted. When it has reported the end of all of
them, the region closes its session, which tells the agent to exit.

The drain of an ordinary node is not stored. Its agent repeats the announcement in each session, so
the next agent process takes work again. A quarantine is separate, and stays.
"""

from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.agent_session import AgentRunUpdate
from intertie.model.evidence import Evidence
from intertie.model.pilots import PilotStatus
from intertie.model.states import Outcome, Party, RunState
from regional.domain.effects import EffectBuffer, RejectNode
from regional.domain.moves.delayed_stops import DelayedStops
from regional.domain.nodes.pool import NodePool, PoolNode
from regional.domain.runs.commands import grace_ms
from regional.domain.runs.controller import RunController
from regional.domain.runs.run import RegionRun, StopIntent
from regional.domain.runs.store import RunStore
from regional.domain.serving import takes_requests
from regional.domain.settings import Timing

_SHUTDOWN = "its node is shutting down"


@dataclass(eq=False)
class NodeDrains:
    """Preempts the runs of leaving nodes. This uses no attempt, and is billed as a reclaim."""

    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    controller: RunController
    stops: DelayedStops
    remove_pilot: Callable[[str], None]

    def on_status(self, node: PoolNode, status: PilotStatus | None) -> None:
        """Start the drain of a node if it reports that it is leaving."""
        if status is None or not status.leaving:
            return
        node.is_leaving = True
        self.pool.mark_changed(node.id)
        self.pool.on_capacity_change()
        pilot = self.pool.pilots.get(node.id)
        if pilot is not None and not pilot.leaving:
            self.pool.save_pilot(changed(pilot, leaving=status.leaving))
        for run in self.pool.runs_on(node.id):
            if pilot is not None:
                why = f"its pilot is ending ({status.leaving})"
                self._preempt(run, why, status.notice_ms, may_wait=status.is_planned)
            else:
                # The host waits for its tasks, so each gets only the time that it normally gets.
                write_ms = run.spec.checkpoint.write_time if run.spec.checkpoint else 0
                needed_ms = run.request.notice_ms if takes_requests(run) else write_ms
                notice_ms = min(grace_ms(needed_ms, self.timing.notice_ms), status.notice_ms)
                self._preempt(run, _SHUTDOWN, notice_ms)
        self.close_if_drained(node)

    def before_run_update(self, node: PoolNode, update: AgentRunUpdate) -> None:
        """Record a preemption that the node carried out before it could announce its end.

        Without a stop request, a native run would end for good instead of returning to the queue.
        """
        if update.state is not RunState.ENDED or Evidence.PREEMPTED not in update.evidence:
            return
        run = self.runs.find_on_node(node.id, update.task, update.token)
        if run is not None and run.is_live and run.native and run.stop is None:
            self._preempt(run, _SHUTDOWN, notice_ms=-1)

    def close_if_drained(self, node: PoolNode) -> None:
        """Close the session of a leaving node that has no runs. A pilot is also removed."""
        if node.is_leaving and not node.allocation.is_in_use:
            self.effects.emit(RejectNode(node=node.id, session_id=node.session_id))
            if node.id in self.pool.pilots:
                self.remove_pilot(node.id)

    def _preempt(self, run: RegionRun, why: str, notice_ms: int, *, may_wait: bool = False) -> None:
        """Stop a run. The federation reschedules a guest; a native run returns to the queue."""
        request = StopIntent(
            outcome=Outcome.PREEMPTED,
            reason=f"preempted, because {why}; this uses no attempt",
            cause=Party.OWNER,
            notice_ms=notice_ms,
        )
        ranks = self.runs.ranks(run)
        if run.stop is not None:
            self.controller.stop_rank(run, changed(run.stop, notice_ms=notice_ms))
        elif run.native and all(rank.is_live and rank.stop is None for rank in ranks):
            for rank in ranks:
                refunded = rank.with_attempts(retries_left=rank.attempts.retries_left + 1).revised()
                self.runs.save(rank, refunded)
                self.controller.stop_rank(refunded, changed(request, requeue=True))
        elif may_wait:
            self.stops.stop_within(run, request, notice_ms, node_ends=True)
        else:
            self.stops.give_notice(run, request)
