"""Extend the home leases of nodes before a planned stop of the scheduler (ADR 53).

An extension is committed before it is sent. It counts until the node reports that its supervisor
enforces the ordinary lease again, until it has expired, or until the node is declared dead.
"""

from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value
from regional.domain.effects import EffectBuffer
from regional.domain.events import SchedulerStopping
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.rows import EXTENDED, SHARD
from regional.domain.runs.run import RegionRank
from regional.domain.settings import Timing
from serverlib.model.agent_session import ExtendHomeLease, HomeLeaseStatus
from serverlib.runtime.effects import Erase, Reply, Write


class LeaseExtension(Value, frozen=True, kw_only=True):
    """The row of a node that may hold an extended home lease."""

    node: str
    lease_ms: int


@dataclass(eq=False)
class LeaseExtensions:
    """Grants extensions, and tracks which nodes may still hold one."""

    timing: Timing
    effects: EffectBuffer
    pool: NodePool

    def __post_init__(self) -> None:
        self._lease_ms: dict[str, int] = {}
        self._is_stopping = False
        self._confirmed: set[str] = set()

    def load(self, row: LeaseExtension) -> None:
        """Load an extension that an earlier scheduler has granted."""
        self._lease_ms[row.node] = row.lease_ms

    def expiry_ns(self, node_id: str) -> int:
        """Return when a node's extension has expired (boot_ns), or 0 if it holds none.

        No clock tells a new scheduler safely how long it was stopped, so it counts from its start.
        """
        if node_id not in self._lease_ms:
            return 0
        granted_ns = self.pool.started_ns
        if self._is_stopping and node_id in self.pool.nodes:
            granted_ns = self.pool.nodes[node_id].lease_granted_ns
        return granted_ns + self.timing.lease_over_ms(self._lease_ms[node_id]) * NS_PER_MS

    def record(self, node_id: str) -> None:
        """Store that a node may hold an extension."""
        row = LeaseExtension(node=node_id, lease_ms=self.timing.planned_stop_lease_ms)
        if self._lease_ms.get(node_id, 0) < row.lease_ms:
            self.load(row)
            self.effects.emit(Write(SHARD, EXTENDED, node_id, row))

    def clear(self, node_id: str) -> None:
        """Store that no run on a node can use an extension any more."""
        if self._lease_ms.pop(node_id, None) is not None:
            self.effects.emit(Erase(SHARD, EXTENDED, node_id))

    def on_stopping(self, event: SchedulerStopping) -> None:
        """Extend the lease of each node with runs at home. Reply with those yet to confirm it.

        The event is repeated until the reply is empty, which also covers runs and nodes that
        have arrived meanwhile.
        """
        self._is_stopping = True
        unconfirmed = sorted(
            node_id
            for node_id in self.pool.allocations.keys() - self._confirmed
            if any(run.has_home_lease for run in self.pool.runs_on(node_id))
        )
        for node_id in unconfirmed:
            node = self.pool.connected(node_id)
            if node is not None and not abandoned_runs(node):
                self.record(node_id)
                self.pool.send(node_id, ExtendHomeLease(lease_ms=self.timing.planned_stop_lease_ms))
        self.effects.emit(Reply(event.correlation_id, unconfirmed))

    def on_renewal(self, node_id: str) -> bool:
        """Drop an expired extension. Return whether the node must be asked to end one."""
        if self._is_stopping:
            return False
        if self.expiry_ns(node_id) <= self.effects.now.boot_ns:
            self.clear(node_id)
        return node_id in self._lease_ms

    def on_status(self, node_id: str, status: HomeLeaseStatus) -> None:
        """Apply a node's acknowledgement."""
        if status.is_extended:
            self._confirmed.add(node_id)
        elif not self._is_stopping:  # Otherwise it is about the extension of the previous stop.
            self.clear(node_id)


def abandoned_runs(node: PoolNode) -> list[RegionRank]:
    """Return the abandoned placements that any new lease of a node could revive or start."""
    return [
        run
        for run in node.allocation.unfenced.values()
        if (run.has_lease or not run.has_started) and not run.placement.unkillable
    ]
