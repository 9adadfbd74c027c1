"""Hold guest runs after a restore until every node has reported its runs (ADR 10).

Neither the log nor the federation has the placements that the region made while it was
disconnected. Any guest run that exists after the resync may thus be alive on any node: it is "in
doubt". Such a run does not start, and its end is reported only if it is a success.

This lasts until each known node has connected without live orphans, or has been removed. For `move`
runs it ends earlier, when the leases of those nodes expire. Runs that are assigned later are not
affected.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.partners import federation_of_task
from intertie.model.states import RunState
from regional.domain.effects import EffectBuffer, ReconnectNodes
from regional.domain.federations import FederationSessions
from regional.domain.pool.fencing import kill_failed
from regional.domain.pool.leases import NodeLeases
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.pool.run_store import RunStore
from regional.domain.rows import AWAITED, SHARD
from regional.domain.runs.local_resumes import resumes_left
from regional.domain.runs.restore_status import AwaitedNode, RestoreStatus
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import AgentRun, AgentRunUpdate
from serverlib.model.evidence import Evidence
from serverlib.runtime.effects import Erase, Write


@dataclass(eq=False)
class InDoubtRuns:
    """Tracks the awaited nodes, and releases the runs that wait for them."""

    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    sessions: FederationSessions
    status: RestoreStatus
    leases: NodeLeases
    is_removed: Callable[[str], bool]

    def __post_init__(self) -> None:
        self._leases_expired = False
        self._long_expiry_ns: int | None = None

    def start(self, federation: str) -> None:
        """Mark the guest runs of a federation as in doubt, and the known nodes as awaited."""
        assert not self.status.is_restoring(federation), "the resync must be complete"
        self._leases_expired = False
        for node_id, allocation in self.pool.allocations.items():
            if (allocation.is_known or allocation.is_in_use) and not self.is_removed(node_id):
                self.status.awaited_nodes.add(node_id)
                self.effects.emit(Write(SHARD, AWAITED, node_id, AwaitedNode(node=node_id)))
                self.leases.extensions.record(node_id)  # The backup lacks later planned stops.
        for run in [run for run in self.runs.values() if run.federation == federation]:
            if self.status.awaited_nodes and not run.native and not run.restore.is_end_logged:
                sub = max(run.token.sub, run.restore.max_lost_sub) + run.attempts.retries_left + 1
                self._set_flags(run, in_doubt=True, max_lost_sub=sub + resumes_left(run))
        for node in self.pool.nodes.values():
            # Only for this federation was the hello kept up to date.
            reported = (r for r in node.hello.runs if federation_of_task(r.task) == federation)
            self._check_runs(node, reported)
        self.tick()

    def on_node_connect(self, node: PoolNode) -> None:
        """Check the runs in the hello of an awaited node."""
        self._check_runs(node, (r for r in node.hello.runs if not self._is_restoring(r.task)))

    def _is_restoring(self, task: str) -> bool:
        return self.status.is_restoring(federation_of_task(task))

    def _check_runs(self, node: PoolNode, runs: Iterable[AgentRun]) -> None:
        if node.id not in self.status.awaited_nodes:
            return
        for reported in runs:
            if reported.state is RunState.ENDED:
                continue
            run = self.runs.find_on_node(node.id, reported.task, reported.token)
            if run is None or not run.is_live:
                node.orphans.add((reported.task, reported.token))
                self.pool.mark_changed(node.id)
            elif run.restore.in_doubt and not run.is_move and run.resources.nodes == 1:
                self._set_flags(run, in_doubt=False)  # A live `stay` run cannot have a successor.
        if not node.orphans:
            self.clear_node(node.id)

    def on_run_update(self, node: PoolNode, update: AgentRunUpdate) -> None:
        """Track the end of orphans, and runs that were missing from the node's hello."""
        placement = (update.task, update.token)
        has_exited = update.state is RunState.ENDED or Evidence.EXITED in update.evidence
        if placement in node.unknown_runs and has_exited and not kill_failed(update):
            node.unknown_runs.remove(placement)
            self.pool.mark_changed(node.id)
            self.pool.on_capacity_change()
        if self._is_restoring(update.task):  # A start command may have waited for the node's disk.
            run = AgentRun(task=update.task, token=update.token, state=update.state)
            others = (r for r in node.hello.runs if (r.task, r.token) != (run.task, run.token))
            node.hello = changed(node.hello, runs=(*others, run))
        if node.orphans and update.state is RunState.ENDED and not kill_failed(update):
            node.orphans.discard(placement)
            self.pool.mark_changed(node.id)
            if not node.orphans:
                self.clear_node(node.id)

    def clear_node(self, node_id: str) -> None:
        """Stop waiting for a node, because it has no unknown live runs."""
        if node_id not in self.status.awaited_nodes:
            return
        self.status.awaited_nodes.remove(node_id)
        self.effects.emit(Erase(SHARD, AWAITED, node_id))
        self.pool.on_capacity_change()
        if not self.status.awaited_nodes:
            self._release([run for run in self.runs.values() if run.restore.in_doubt])

    @property
    def deadline(self) -> int | None:
        """When the leases of all awaited nodes have expired (boot_ns)."""
        if not self.status.awaited_nodes:
            return None
        if self._leases_expired:
            return self._long_expiry_ns
        return max(map(self.leases.expiry_ns, self.status.awaited_nodes))

    def tick(self) -> None:
        """Release the `move` runs once every awaited node must have stopped them."""
        due_ns = self.deadline
        now_ns = self.effects.now.boot_ns
        if due_ns is None or now_ns < due_ns:
            return
        self._leases_expired = True
        runs = (run for run in self.runs.values() if run.restore.in_doubt and run.is_move)
        expiries = [(run, self._expiry_ns(run)) for run in runs]
        self._long_expiry_ns = min((ns for _, ns in expiries if ns > now_ns), default=None)
        self._release([run for run, ns in expiries if ns <= now_ns])

    def _expiry_ns(self, run: RegionRank) -> int:
        anywhere = run.with_placement(node="")  # It may have left a pilot since the backup.
        return max(self.leases.run_expiry_ns(node, anywhere) for node in self.status.awaited_nodes)

    def _release(self, runs: list[RegionRank]) -> None:
        for run in runs:
            assert run.is_move or not self.status.awaited_nodes, "a `stay` run waits for all nodes"
            self._set_flags(run, in_doubt=False)
        for run in runs:
            self.sessions.report(run)
        if any(run.is_live and run.node for run in runs):  # Reconciliation skipped these so far.
            self.effects.emit(ReconnectNodes(reason="The region has located its restored runs."))
        self.pool.on_capacity_change()

    def _set_flags(self, run: RegionRank, **changes: object) -> None:
        assert not run.native, "a native run is never in doubt"
        self.runs.save(run, run.with_restore(**changes).revised())
