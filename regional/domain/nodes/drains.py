"""Drain the nodes that announce their own end: hosts that shut down, and pilots that leave.

Such a node gets no new runs, and its runs are preempted. When it has reported the end of all of
them, the region closes its session, which tells the agent to exit.

The drain of an ordinary node is not stored. Its agent repeats the announcement in each session, so
the next agent process takes work again. A quarantine is separate, and stays.
"""

from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.inputs import WRITE, items_of
from intertie.model.spec import Kind
from intertie.model.states import FailureClass, Outcome, Party, RunState
from regional.domain.effects import EffectBuffer, RejectNode
from regional.domain.execution.controller import RunController
from regional.domain.execution.delayed_stops import DelayedStops, save_time_ms
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.commands import grace_ms, save_grace_ms
from regional.domain.runs.run import RegionRank, StopIntent
from regional.domain.serving import takes_requests
from regional.domain.settings import Timing
from serverlib.model.agent_session import AgentRunUpdate
from serverlib.model.evidence import Evidence
from serverlib.model.pilots import PilotStatus

_SHUTDOWN = "its node is shutting down"
_WALL_TIME = "its wall time is almost over"
_UNMEASURED_BYTES_PER_S = 100 << 20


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
                within_ms = status.notice_ms if status.is_planned else None
                self.preempt(run, why, status.notice_ms, within_ms)
            else:
                # The host waits for its tasks, so each gets only the time that it normally gets.
                write_ms = save_grace_ms(run, self.timing.notice_ms)
                needed_ms = run.request.notice_ms if takes_requests(run) else write_ms
                notice_ms = min(grace_ms(needed_ms, self.timing.notice_ms), status.notice_ms)
                self.preempt(run, _SHUTDOWN, notice_ms)
        self.close_if_drained(node)

    def on_heartbeat(self, node: PoolNode) -> None:
        """Preempt a run ahead of its pilot's wall time, if the pilot's own notice is too short."""
        pilot = self.pool.pilots.get(node.id)
        if pilot is None or node.hello.pilot is None or not pilot.end_ms:
            return
        now_ms = self.effects.now.utc_ms
        left_ms = pilot.end_ms - now_ms
        notice_ms = node.hello.pilot.notice_ms
        for run in self.pool.runs_on(node.id):
            is_computing = run.state is RunState.RUNNING and run.placement.delayed_stop is None
            # However slow its saves are, a run computes for half of its time.
            if not (is_computing and 0 < left_ms <= now_ms - run.placement.started_ms):
                continue
            write_ms, upload_ms = self._save_times_ms(run, notice_ms)
            # After the notice, the pilot stays for half as long again.
            fits_notice = write_ms <= notice_ms and upload_ms <= notice_ms // 2
            # The factor is a margin, in which `DelayedStops` may prepare the destination.
            if fits_notice or left_ms > 2 * (write_ms + upload_ms):
                continue
            self._close_pilots(run, ending_before_ms=pilot.end_ms + left_ms)
            write_ms = min(write_ms, left_ms * write_ms // (write_ms + upload_ms))
            why = f"its pilot is ending ({_WALL_TIME})"
            self.preempt(run, why, max(write_ms, notice_ms), left_ms)

    def _save_times_ms(self, run: RegionRank, notice_ms: int) -> tuple[int, int]:
        """Return how long a run needs to write its last save, and to upload it."""
        ranks = self.runs.ranks(run)
        rate = self.stops.rates.current().upload
        write_ms = save_time_ms(ranks, notice_ms, rate, with_upload=False)
        total_ms = save_time_ms(ranks, notice_ms, rate, with_upload=True)
        if write_ms and total_ms:
            return write_ms, total_ms - write_ms
        # A task that saves only on SIGTERM has measured nothing in this run.
        size = max((each.size for each in (run.checkpoint, run.spec.checkpoint) if each), default=0)
        transfer_ms = 1000 * size // len(ranks) // (rate or _UNMEASURED_BYTES_PER_S)
        return write_ms or transfer_ms, transfer_ms

    def _close_pilots(self, run: RegionRank, ending_before_ms: int) -> None:
        """Give no more runs to the pilots of a run that end soon, or it would return to them."""
        for rank in self.runs.ranks(run):
            pilot = self.pool.pilots.get(rank.node)
            if pilot is not None and not pilot.leaving and 0 < pilot.end_ms < ending_before_ms:
                self.pool.save_pilot(changed(pilot, leaving=_WALL_TIME))

    def _has_wasted_its_pilot(self, run: RegionRank) -> bool:
        """Return whether a run has had most of its pilot's wall time, and has saved nothing yet."""
        spec = run.spec
        # Saves on a volume are invisible to the region.
        has_volume = any(item.mode == WRITE for _, item in items_of(spec))
        saves_to_volume = has_volume and spec.checkpoint and run.placement.started_ms
        has_saved = run.checkpoint is not None and run.checkpoint.token == run.token
        if has_saved or saves_to_volume or spec.kind in (Kind.SERVICE, Kind.WORKSPACE):
            return False
        midpoint_ms = self.pool.pilots[run.node].midpoint_ms
        return run.placement.created_ms < midpoint_ms < self.effects.now.utc_ms

    def before_run_update(self, node: PoolNode, update: AgentRunUpdate) -> None:
        """Record a preemption that the node carried out before it could announce its end.

        Without a stop request, a native run would end for good instead of returning to the queue.
        """
        if update.state is not RunState.ENDED or Evidence.PREEMPTED not in update.evidence:
            return
        run = self.runs.find_on_node(node.id, update.task, update.token)
        if run is not None and run.is_live and run.native and run.stop is None:
            self.preempt(run, _SHUTDOWN, notice_ms=-1)

    def close_if_drained(self, node: PoolNode) -> None:
        """Close the session of a leaving node that has no runs. A pilot is also removed."""
        if node.is_leaving and not node.allocation.is_in_use:
            self.effects.emit(RejectNode(node=node.id, session_id=node.session_id))
            if node.id in self.pool.pilots:
                self.remove_pilot(node.id)

    def preempt(
        self, run: RegionRank, why: str, notice_ms: int, within_ms: int | None = None
    ) -> None:
        """Stop a run. The federation reschedules a guest; a native run returns to the queue.

        `within_ms` is the time left until a pilot's planned end, if that is the cause.
        """
        request = StopIntent(
            outcome=Outcome.PREEMPTED,
            reason=f"preempted, because {why}; this uses no attempt",
            cause=Party.OWNER,
            notice_ms=notice_ms,
        )
        may_requeue = run.native
        if within_ms is not None and self._has_wasted_its_pilot(run):
            # The federation holds a guest if this repeats. A native run cannot be held, so it ends.
            request = changed(request, failure_class=FailureClass.TIME_LIMIT)
            if run.native and run.attempts.count > 1 and run.checkpoint is None:
                may_requeue = False
                reason = "it needs more than a pilot's wall time, and has written no checkpoint"
                request = changed(request, outcome=Outcome.TIMED_OUT, reason=reason)
        ranks = self.runs.ranks(run)
        if run.stop is not None:
            self.controller.stop_rank(run, changed(run.stop, notice_ms=notice_ms))
        elif may_requeue and all(rank.is_live and rank.stop is None for rank in ranks):
            for rank in ranks:
                refunded = rank.with_attempts(retries_left=rank.attempts.retries_left + 1).revised()
                self.runs.save(rank, refunded)
                self.controller.stop_rank(refunded, changed(request, requeue=True))
        elif within_ms is not None:
            self.stops.stop_within(run, request, within_ms, node_ends=True)
        else:
            self.stops.give_notice(run, request)
