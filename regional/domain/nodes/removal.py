"""Remove nodes that an operator declares dead, and handle such a node coming back.

The operator's attestation counts as proof of death, so the node's runs are rescheduled. If the node
reconnects anyway, it gets no new work until it has reported the end of all its old placements.
Their resources stay allocated until then. A node that has restarted cannot have old placements, so
it is schedulable at once.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from intertie.base.values import Value
from intertie.errors import Reason, error
from intertie.model.states import RunState
from regional.domain.effects import EffectBuffer
from regional.domain.events import RemoveNode
from regional.domain.execution.completion import RunCompletion
from regional.domain.pool.fencing import incarnation_of, kill_failed
from regional.domain.pool.nodes import NodeAllocation, NodePool, PoolNode, node_not_found_error
from regional.domain.rows import REMOVED, SHARD
from regional.domain.runs.run import placement_id
from serverlib.model.agent_session import AgentRunUpdate
from serverlib.runtime.effects import Erase, Record, Write


class Removed(Value, frozen=True, kw_only=True):
    """The stored row of a node that was declared dead and has not come back clean."""

    node: str
    incarnation: str = ""
    """The last known boot ID and supervisor incarnation, or empty if unknown."""
    removed_ms: int = 0
    reason: str = ""


@dataclass(eq=False)
class NodeRemoval:
    """Handles `RemoveNode` requests. Every removal and return is audited.

    See docs/internals/guarantees.md, I14.
    """

    region: str
    effects: EffectBuffer
    pool: NodePool
    completion: RunCompletion
    on_removed: Callable[[str], None]

    def __post_init__(self) -> None:
        self._rows: dict[str, Removed] = {}

    def load(self, row: Removed) -> None:
        """Load a stored row."""
        self._rows[row.node] = row

    def is_removed(self, node_id: str) -> bool:
        """Return whether a node was declared dead and has not connected since."""
        return node_id in self._rows and node_id not in self.pool.nodes

    def has_row(self, node_id: str) -> bool:
        """Return whether a node was declared dead and has not been readmitted."""
        return node_id in self._rows

    def was_removed_after(self, node_id: str, utc_ms: int) -> bool:
        """Return whether `is_removed`, by a declaration that is not older than a time."""
        return self.is_removed(node_id) and self._rows[node_id].removed_ms >= utc_ms

    def absent_nodes(self) -> list[str]:
        """Return the region's nodes that have not connected since the scheduler started."""
        known = (id_ for id_, each in self.pool.allocations.items() if each.is_known)
        absent = {id_ for id_ in known if id_ not in self.pool.nodes and id_ not in self._rows}
        # An idle pilot that is gone needs no attention.
        return sorted(absent.difference(self.pool.pilots).union(self.pool.missing_nodes()))

    def remove(self, request: RemoveNode) -> None:
        """Remove a disconnected node and abandon its runs. The reply is their count."""
        node_id = request.node
        if self.pool.connected(node_id) is not None:
            message = f"{node_id} is connected, so it can stop its runs itself."
            remedy = "Evict its runs, switch it off, and then remove it."
            self.effects.fail(request, error(Reason.WRONG_STATE, message, remedy=remedy))
            return
        allocation = self.pool.allocation(node_id)
        if not allocation.is_known and not allocation.is_in_use and node_id not in self._rows:
            self.effects.fail(request, node_not_found_error(node_id))
            return
        runs = self.pool.runs_on(node_id)
        self._save(request, allocation)
        self.abandon_runs(node_id)
        assert not allocation.runs, "a removed node has no runs"
        self.pool.put_node(node_id, None)
        self.pool.locality.update(node_id, {})
        self.pool.unreachable.discard(node_id)
        self.on_removed(node_id)
        self.effects.reply(request, len(runs), result=str(len(runs)))
        self.pool.on_capacity_change()

    def abandon_runs(self, node_id: str) -> None:
        """Abandon the runs on a node that was declared dead."""
        message = f"an operator declared {node_id} dead"
        for run in self.pool.runs_on(node_id):
            reason = "" if run.federation else f": {self._rows[node_id].reason}"
            self.completion.abandon(run, message + reason)

    def on_node_connect(self, node: PoolNode) -> None:
        """Require a removed node to report the end of everything that may be alive on it.

        Call this after `Fencing` has released the placements that the hello proves dead.
        """
        if node.id not in self._rows:
            return
        assert not node.allocation.runs, "a removed node has no runs"
        alive = (run for run in node.hello.runs if run.state is not RunState.ENDED)
        node.pending_ends = {placement_id(run.task, run.token) for run in alive}
        node.pending_ends |= node.allocation.unfenced.keys()
        self._readmit_if_clean(node)

    def accept_update(self, node: PoolNode, update: AgentRunUpdate) -> bool:
        """Count an end that a returning node reports. Return whether to process the update further.

        An end with leftover processes is not acknowledged, so the node has to report it again.
        """
        placement = placement_id(update.task, update.token)
        if update.state is not RunState.ENDED or placement not in node.pending_ends:
            return True
        if kill_failed(update):
            return False
        node.pending_ends.discard(placement)
        self.pool.mark_changed(node.id)
        self._readmit_if_clean(node)
        return True

    def clear_after_restore(self, node_id: str) -> None:
        """Drop a restored removal of a node that got work after the backup, so was readmitted."""
        if self._rows.pop(node_id, None) is None:
            return
        self.effects.emit(Erase(SHARD, REMOVED, node_id))
        self._audit(node_id, {"back": "before the restore"})
        if node_id in self.pool.nodes:
            self.pool.nodes[node_id].pending_ends.clear()
            self.pool.mark_changed(node_id)

    def _save(self, request: RemoveNode, allocation: NodeAllocation) -> None:
        runs = [*allocation.unfenced.values(), *allocation.runs.values()]
        incarnation = runs[-1].placement.incarnation if runs else ""
        if (node := self.pool.nodes.get(request.node)) is not None:
            incarnation = incarnation_of(node.hello)
        row = self._rows[request.node] = Removed(
            node=request.node,
            incarnation=incarnation,
            removed_ms=self.effects.now.utc_ms,
            reason=request.reason,
        )
        self.effects.emit(Write(SHARD, REMOVED, row.node, row))
        count = len(allocation.runs)
        self._audit(row.node, {"removed": row.reason, "incarnation": incarnation, "runs": count})

    def _readmit_if_clean(self, node: PoolNode) -> None:
        if node.pending_ends:
            return
        row = self._rows.pop(node.id)
        assert not node.allocation.is_in_use, "a clean node has no allocations"
        self.effects.emit(Erase(SHARD, REMOVED, node.id))
        self._audit(node.id, {"back": incarnation_of(node.hello), "incarnation": row.incarnation})
        self.pool.on_capacity_change()

    def _audit(self, node_id: str, fact: Mapping[str, str | int]) -> None:
        self.effects.emit(Record(SHARD, node_id, self.region, {"node": node_id, **fact}))
