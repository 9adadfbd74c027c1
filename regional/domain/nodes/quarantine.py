"""Quarantine nodes that make tasks fail (docs/safety.md, I12).

A node is blamed when several different tasks fail on it in a way that they do not fail elsewhere
(`intertie.failure.blame`). It gets no new work until an operator releases it; its current runs
continue. The quarantine is stored, but the failure history is lost in a restart.

At most a quarter of the pool is quarantined automatically, because a failure that occurs everywhere
is not caused by a node. Beyond that limit, the region only raises an alarm.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from intertie.failure.blame import NODE_FAILURE_CLASSES, NodeFailure, failures_blamed_on_node
from intertie.model.failure import Failure
from intertie.model.states import Outcome
from intertie.runtime.effects import Erase, Record, Write
from intertie.values import Value
from regional.domain.effects import Alarm, EffectBuffer
from regional.domain.events import QuarantineNode, ReleaseNode
from regional.domain.nodes.pool import NodePool, node_not_found_error
from regional.domain.rows import QUARANTINED, SHARD
from regional.domain.runs.run import RegionRun

NODES_PER_QUARANTINE = 4
"""At most one in this many connected nodes is quarantined automatically, but always one."""
MAX_FAILURES_PER_NODE = 64


class Quarantined(Value, frozen=True, kw_only=True):
    """The stored row of a quarantined node: since when (UTC ms), by whom, and why."""

    node: str
    since_ms: int
    by: str
    reason: str


@dataclass(eq=False)
class Quarantine:
    """Counts consecutive failures per node, and handles quarantine requests."""

    region: str
    effects: EffectBuffer
    pool: NodePool
    on_quarantine: Callable[[], None]

    def __post_init__(self) -> None:
        self._rows: dict[str, Quarantined] = {}
        self._failures: dict[str, deque[NodeFailure]] = {}

    def load(self, row: Quarantined) -> None:
        """Load a stored row."""
        self._rows[row.node] = row

    def get(self, node_id: str) -> Quarantined | None:
        """Return the quarantine of a node, if it has one."""
        return self._rows.get(node_id)

    def on_placement_end(self, run: RegionRun, outcome: Outcome, failure: Failure | None) -> None:
        """Clear the node's history after a success. After a failure, check whether to blame it."""
        if outcome is Outcome.SUCCEEDED:
            self._failures.pop(run.node, None)
        if (
            failure is None
            or not failure.signature
            or failure.failure_class not in NODE_FAILURE_CLASSES
        ):
            return
        now_ms = self.effects.now.utc_ms
        kind = f"{run.project}/{run.spec.name}/{run.spec.run.command!r}"
        history = self._failures.setdefault(run.node, deque(maxlen=MAX_FAILURES_PER_NODE))
        history.append(NodeFailure(kind=kind, signature=failure.signature, at_ms=now_ms))
        evidence = failures_blamed_on_node(run.node, self._failures, now_ms)
        if evidence and run.node not in self._rows:
            self._blame(run.node, evidence)

    def on_request(self, request: QuarantineNode | ReleaseNode) -> None:
        """Quarantine or release a node. Repeating either has no effect."""
        node_id = request.node
        is_known = node_id in self.pool.nodes or node_id in self._rows
        if not is_known and not self.pool.allocation(node_id).is_in_use:
            self.effects.fail(request, node_not_found_error(node_id))
            return
        if isinstance(request, ReleaseNode):
            self._release(request)
        elif node_id not in self._rows:
            self._quarantine(node_id, request.actor, request.reason)
        self.effects.reply(request, node_id, result=node_id)

    def _blame(self, node_id: str, evidence: tuple[NodeFailure, ...]) -> None:
        reason = f"{len(evidence)} different tasks failed on it in a row: "
        reason += ", ".join(sorted({failure.signature for failure in evidence}))
        if len(self._rows) >= max(1, self.pool.count_connected() // NODES_PER_QUARANTINE):
            message = f"{node_id} is suspected ({reason}), but too many nodes are in quarantine"
            self.effects.emit(Alarm(kind="node_suspected", message=message, node=node_id))
            return
        self._quarantine(node_id, self.region, reason)
        self.effects.emit(Alarm(kind="node_quarantined", message=reason, node=node_id))

    def _quarantine(self, node_id: str, actor: str, reason: str) -> None:
        row = Quarantined(node=node_id, since_ms=self.effects.now.utc_ms, by=actor, reason=reason)
        self._rows[node_id] = row
        self.effects.emit(Write(SHARD, QUARANTINED, node_id, row))
        fact = {"node": node_id, "quarantined": reason, "by": actor}
        self.effects.emit(Record(SHARD, node_id, self.region, fact))
        self._update_node(node_id)
        self.on_quarantine()

    def _release(self, request: ReleaseNode) -> None:
        self._failures.pop(request.node, None)
        if self._rows.pop(request.node, None) is None:
            return
        self.effects.emit(Erase(SHARD, QUARANTINED, request.node))
        fact = {"node": request.node, "released": request.reason, "by": request.actor}
        self.effects.emit(Record(SHARD, request.node, self.region, fact))
        self._update_node(request.node)
        self.pool.on_capacity_change()

    def _update_node(self, node_id: str) -> None:
        node = self.pool.nodes.get(node_id)
        if node is not None:
            node.quarantined = node_id in self._rows
            self.pool.mark_changed(node_id)
            assert not (node.quarantined and node.is_schedulable), "quarantine blocks work (I12)"
