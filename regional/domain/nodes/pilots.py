"""Admit pilots, and remove those that have ended. `NodeDrains` preempts the runs of leaving ones.

A pilot is removed when it is leaving and has reported the end of all its runs, or when its lease
has expired. Nothing that its provider reports counts: a pod can outlive its object, and a node that
Slurm considers failed can still run. A removed pilot is never admitted again.
"""

from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.units import HOUR_MS
from regional.domain.effects import EffectBuffer, RejectNode
from regional.domain.events import NodeConnected
from regional.domain.pool.fencing import Fencing
from regional.domain.pool.leases import NodeLeases
from regional.domain.pool.nodes import NodePool
from regional.domain.rows import PILOT, SHARD
from regional.domain.settings import Site
from serverlib.model.agent_session import AgentHello
from serverlib.model.pilots import PilotRecord, PilotStatus
from serverlib.runtime.effects import Erase

RETENTION_MS = 2 * HOUR_MS
"""How long the row of an ended pilot is kept. Its last certificate expires before that."""


@dataclass(eq=False)
class Pilots:
    """The lifecycle of pilots. `NodePool.pilots` has the records of those that have not ended."""

    site: Site
    effects: EffectBuffer
    pool: NodePool
    leases: NodeLeases
    fencing: Fencing
    on_removed: Callable[[str], None]

    def __post_init__(self) -> None:
        self._ended_ms: dict[str, int] = {}

    def load(self, row: PilotRecord) -> None:
        """Load a stored row."""
        if row.ended_ms:
            self._ended_ms[row.node] = row.ended_ms
        else:
            self.pool.pilots[row.node] = row
            self.pool.unreachable.add(row.node)

    def admit(self, event: NodeConnected) -> bool:
        """Return whether a node may connect, and close its session if not.

        Only a pilot's first hello is recorded, because no task can have tampered with it yet.
        """
        hello, status = event.hello, event.hello.pilot
        if status is None:
            return True
        record = self.pool.pilots.get(hello.node)
        if hello.node in self._ended_ms or (record and record.incarnation != hello.incarnation):
            self.effects.emit(RejectNode(node=hello.node, session_id=event.session_id))
            return False
        if record is None:
            self.pool.save_pilot(self._new_record(hello, status))
        return True

    def _new_record(self, hello: AgentHello, status: PilotStatus) -> PilotRecord:
        # The token fixes the name, and so the provider. Whoever stole it could claim a sandbox.
        project = next((each.project for each in self.site.providers if each.owns(hello.node)), "")
        return PilotRecord(
            node=hello.node,
            incarnation=hello.incarnation,
            joined_ms=self.effects.now.utc_ms,
            end_ms=status.remaining_ms and self.effects.now.utc_ms + status.remaining_ms,
            is_sandboxed=hello.capability.isolation == "sandbox" and not project,
            project=project,
        )

    def tick(self) -> None:
        """Remove the pilots whose lease has expired. Call this after their runs were abandoned."""
        now, pool = self.effects.now, self.pool
        for node_id in sorted(pool.unreachable & pool.pilots.keys()):
            if now.boot_ns >= self.leases.expiry_ns(node_id) and not pool.runs_on(node_id):
                self.remove(node_id)
        for node_id in [n for n, ms in self._ended_ms.items() if ms + RETENTION_MS < now.utc_ms]:
            del self._ended_ms[node_id]
            self.effects.emit(Erase(SHARD, PILOT, node_id))

    def remove(self, node_id: str) -> None:
        """Remove a pilot whose runs are dead, with all that the region stores about it."""
        now_ms = self._ended_ms[node_id] = self.effects.now.utc_ms
        self.pool.save_pilot(changed(self.pool.pilots[node_id], ended_ms=now_ms))
        self.fencing.release_all(node_id)
        self.pool.purge(node_id)
        self.on_removed(node_id)
        self.pool.on_capacity_change()
