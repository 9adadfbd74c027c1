"""Watch unreachable nodes, and reschedule their runs when that is safe.

When a node's lease expires, the node stops its runs that have `on_disconnect: move`, and a pilot
stops all. Only then may they start elsewhere. All other runs wait until the node reconnects, until
a reboot or a supervisor restart proves them dead, or until an operator attests that they are dead.
See docs/internals/guarantees.md.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.model.states import WaitReason
from intertie.model.task import Wait
from regional.domain.effects import EffectBuffer
from regional.domain.execution.completion import RunCompletion
from regional.domain.execution.controller import RunController
from regional.domain.pool.leases import NodeLeases
from regional.domain.pool.nodes import SIMULATION_REFUSED, NodePool
from regional.domain.runs.lifecycle import transition
from regional.domain.runs.restore_status import RestoreStatus
from regional.domain.runs.run import RegionRank
from regional.domain.settings import Timing
from serverlib.rules.failure.recovery import costs_no_attempt
from serverlib.runtime.timers import earliest

_UNTIL_CONFIRMED = "until the node reconnects or an operator attests that it is dead"
_NODES_PER_PAUSE_MS = 10
"""The minimum time between ticks grows by a millisecond for this many unreachable nodes."""


@dataclass(eq=False)
class NodeMonitor:
    """Marks unreachable nodes as UNKNOWN, and reschedules their runs when their leases expire."""

    timing: Timing
    effects: EffectBuffer
    pool: NodePool
    leases: NodeLeases
    restore: RestoreStatus
    controller: RunController
    completion: RunCompletion
    may_move: Callable[[], bool]
    """Asks the circuit breaker for permission to reschedule one run."""

    def __post_init__(self) -> None:
        self.deadline: int | None = None
        """When the next timer fires (boot_ns)."""

    def start(self) -> None:
        """Treat nodes that have stored runs as unreachable until they connect."""
        self.pool.unreachable.update(self.pool.missing_nodes())
        self.update_timer()

    def recheck(self) -> None:
        """Check all unreachable nodes at the next tick, including any that a restore has added."""
        self.pool.unreachable.update(self.pool.missing_nodes())
        self.deadline = self.effects.now.boot_ns

    def on_run_change(self, run: RegionRank) -> None:
        """Recheck a run that may have waited beyond its lease, and now has to stop."""
        if run.stop is not None and run.is_move and run.node in self.pool.unreachable:
            self.deadline = self.effects.now.boot_ns

    def on_session_change(self, node_id: str) -> None:
        """Update `deadline` for one node. A timer that is no longer needed causes an idle tick."""
        if not self.pool.unreachable:
            self.deadline = None
        elif node_id in self.pool.unreachable:
            self.deadline = earliest(self.deadline, self._next_timer_ns([node_id]))

    def update_timer(self) -> None:
        """Recompute `deadline` from all unreachable nodes."""
        self.deadline = self._next_timer_ns(self.pool.unreachable)
        if self.deadline is not None:
            # A tick visits all of these nodes, so one tick for each would take quadratic time.
            pause_ms = len(self.pool.unreachable) // _NODES_PER_PAUSE_MS
            self.deadline = max(self.deadline, self.effects.now.boot_ns + pause_ms * NS_PER_MS)

    def _next_timer_ns(self, node_ids: Iterable[str]) -> int | None:
        now_ns = self.effects.now.boot_ns
        timers = (
            due_ns
            for node_id in node_ids
            for due_ns in (
                self.leases.expiry_ns(node_id),
                self._unknown_at_ns(node_id),
                *(self.leases.run_expiry_ns(node_id, run) for run in self.pool.runs_on(node_id)),
            )
        )
        return min((due_ns for due_ns in timers if due_ns > now_ns), default=None)

    def tick(self) -> None:
        """Act on the timers that have fired."""
        now_ns = self.effects.now.boot_ns
        if self.deadline is None or now_ns < self.deadline:
            return
        self.deadline = None
        for node_id in sorted(self.pool.unreachable):
            if now_ns >= self.leases.expiry_ns(node_id):
                for run in [run for run in self.pool.runs_on(node_id) if moves_at_expiry(run)]:
                    is_restoring = self.restore.is_restoring(run.federation)
                    if is_restoring or now_ns < self.leases.run_expiry_ns(node_id, run):
                        continue
                    if not self.may_move():
                        break
                    self.completion.on_lease_expired(run)
            if now_ns >= self._unknown_at_ns(node_id):
                self._mark_unknown(node_id)
        if self.deadline is None:  # Otherwise other ranks of a gang were stopped in this tick.
            self.update_timer()

    def next_action(self, node_id: str) -> tuple[str, int]:
        """Describe what happens next to a node, and when (UTC ms, or 0 if not scheduled)."""
        node, runs = self.pool.nodes.get(node_id), self.pool.runs_on(node_id)
        is_leaving = node is not None and node.is_leaving
        if (connected := self.pool.connected(node_id)) is not None:
            if connected.is_simulation_refused:
                return SIMULATION_REFUSED, 0
            if connected.load.is_paused and not is_leaving:
                return "lending is paused: run `intertie server agent resume` on the node", 0
            return "is shutting down: its runs are preempted" if is_leaving else "", 0
        if is_leaving and not runs:
            return "was shut down: gets work again when its agent starts", 0
        move_times = [self._lease_expiry_ms(run) for run in runs if moves_at_expiry(run)]
        moving = len(move_times)
        staying = len(runs) - moving
        waiting = f"{_count_runs(staying, 'waits', 'wait')} {_UNTIL_CONFIRMED}" if staying else ""
        if not moving:
            return waiting or "gets no work until it reconnects", 0
        text = f"when its lease expires, {_count_runs(moving, 'is', 'are')} rescheduled"
        return f"{text}; {waiting}" if waiting else text, max(move_times)

    def _mark_unknown(self, node_id: str) -> None:
        for run in self.pool.runs_on(node_id):
            if run.wait is None:
                # The open interval of a backup may already be in the log.
                is_restoring = self.restore.is_restoring(run.federation)
                after = run if is_restoring else run.with_usage_closed()
                self.controller.update(run, transition(after, run.state, wait=self._wait(run)))
        if (node := self.pool.nodes.get(node_id)) is not None:
            node.unknown = True

    def _wait(self, run: RegionRank) -> Wait:
        next_step, next_ms = f"waits {_UNTIL_CONFIRMED}", 0
        if moves_at_expiry(run):
            action = "it counts as ended" if run.stop is not None else "it starts elsewhere"
            next_step = f"unless the node reconnects, {action} when its lease expires"
            next_ms = self._lease_expiry_ms(run)
        elif run.has_lease:
            next_step = f"has no attempt left, so it {next_step}"
        return Wait(
            reason=WaitReason.STALE,
            detail=f"{run.node} is unreachable; nothing was restarted",
            since_ms=self.effects.now.utc_ms,
            next=next_step,
            next_ms=next_ms,
        )

    def _unknown_at_ns(self, node_id: str) -> int:
        return self.pool.last_seen_ns(node_id) + self.timing.unknown_after_ms * NS_PER_MS

    def _lease_expiry_ms(self, run: RegionRank) -> int:
        now = self.effects.now
        expiry_ns = self.leases.run_expiry_ns(run.node, run)
        return now.utc_ms + max(0, (expiry_ns - now.boot_ns) // NS_PER_MS)


def moves_at_expiry(run: RegionRank) -> bool:
    """Return whether a run is abandoned when its lease expires.

    A resumable task on its last attempt is not, because nothing could replace it.
    """
    attempts = run.attempts
    has_attempt = attempts.retries_left > 0 or any(map(costs_no_attempt, attempts.failures))
    return run.has_lease and (has_attempt or not run.awaits_last_save)


def _count_runs(count: int, singular: str, plural: str) -> str:
    return f"1 run {singular}" if count == 1 else f"{count} runs {plural}"
