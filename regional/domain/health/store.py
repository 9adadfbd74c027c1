"""The stored health of all nodes, and what the scheduler and operators see of it.

Everywhere in this package, `device` is a UUID, or "" for the node itself.
"""

from dataclasses import dataclass, replace

from intertie.base.values import changed
from intertie.model.health import Health, HealthReason, HealthState, Quarantine
from intertie.model.units import HOUR_MS
from regional.domain.derived_tags import derive_tags
from regional.domain.effects import EffectBuffer
from regional.domain.health.score import (
    HealthRecord,
    Incident,
    assess,
    history_of,
    prune_incidents,
    score_of,
)
from regional.domain.placement.resources import NodeReliability
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.rows import HEALTH, QUARANTINED, SHARD
from regional.domain.settings import Site
from serverlib.runtime.effects import Erase, Write


class Quarantined(Quarantine, frozen=True, kw_only=True):
    """The stored row of a quarantine."""

    node: str
    device: str = ""


@dataclass(eq=False)
class HealthStore:
    """Writes each change, and applies it to the node in the pool."""

    site: Site
    effects: EffectBuffer
    pool: NodePool

    def __post_init__(self) -> None:
        self.records: dict[str, HealthRecord] = {}
        """Only nodes with a history have a record."""
        self.quarantines: dict[tuple[str, str], Quarantined] = {}
        """By node ID and device."""
        self._proven_scores: dict[str, float] = {}

    def load(self, row: HealthRecord | Quarantined) -> None:
        """Load a stored row."""
        if isinstance(row, HealthRecord):
            self.records[row.node] = row
        else:
            self.quarantines[row.node, row.device] = row

    def record(self, node_id: str) -> HealthRecord:
        """Return the record of a node, which may be empty."""
        now_ms = self.effects.now.utc_ms
        return self.records.get(node_id) or HealthRecord(node=node_id, since_ms=now_ms)

    def update(self, node_id: str, **changes: object) -> None:
        """Change fields of a record, drop what has expired, and refresh the node."""
        before, now_ms = self.record(node_id), self.effects.now.utc_ms
        record = changed(before, **changes)
        record = changed(
            record,
            incidents=prune_incidents(record.incidents, now_ms),
            probation={device: at for device, at in record.probation.items() if at > now_ms},
        )
        if record.incidents or record.probation or record.held or record.seen_errors:
            if record != before:
                self.records[node_id] = record
                self.effects.emit(Write(SHARD, HEALTH, node_id, record))
        elif self.records.pop(node_id, None) is not None:
            self.effects.emit(Erase(SHARD, HEALTH, node_id))
        if (node := self.pool.nodes.get(node_id)) is not None and self.apply(node):
            self.pool.refresh_node(node)
            self.pool.on_capacity_change()

    def add(self, node_id: str, incident: Incident) -> None:
        """Add an incident, unless its source has already been counted."""
        incidents = self.record(node_id).incidents
        if not incident.source or all(each.source != incident.source for each in incidents):
            self.update(node_id, incidents=(*incidents, incident))

    def set_quarantine(self, node_id: str, device: str, row: Quarantined | None) -> None:
        """Store a quarantine, or erase it if `row` is None."""
        key = f"{node_id}/{device}" if device else node_id
        if row is None:
            del self.quarantines[node_id, device]
            self.effects.emit(Erase(SHARD, QUARANTINED, key))
        else:
            self.quarantines[node_id, device] = row
            self.effects.emit(Write(SHARD, QUARANTINED, key, row))
        self.update(node_id)

    def purge(self, node_id: str) -> None:
        """Drop the history and the quarantines of a node that never returns."""
        for device in [device for node, device in self.quarantines if node == node_id]:
            self.set_quarantine(node_id, device, None)
        self.update(node_id, incidents=(), probation={}, held={}, seen_errors=())
        self._proven_scores.pop(node_id, None)

    def apply(self, node: PoolNode) -> bool:
        """Update a node's quarantine, tags and reliability. Return whether any has changed."""
        record, now_ms = self.record(node.id), self.effects.now.utc_ms
        # Tenants must not be able to change tags or routing, so those use only proven incidents.
        proven = history_of((i for i in record.incidents if i.proven), record.since_ms, now_ms)
        self._proven_scores[node.id] = score_of(proven)
        before = node.quarantined, node.tags, node.reliability
        node.quarantined = (node.id, "") in self.quarantines
        history = replace(proven, connected_hours=node.allocation.connected_ms / HOUR_MS)
        node.tags = derive_tags(node.hello.capability, history, self.site.declared)
        indices = {device.uuid: device.index for device in node.hello.capability.devices}
        affected = sorted({incident.device for incident in record.incidents} & indices.keys())
        node.reliability = NodeReliability(
            risk=assess(record, "", now_ms).risk,
            quarantined=frozenset(indices[d] for d in indices if (node.id, d) in self.quarantines),
            doubtful=frozenset(indices[d] for d in affected if assess(record, d, now_ms).risk),
        )
        assert not (node.quarantined and node.is_schedulable), "quarantine blocks work (I12)"
        return before != (node.quarantined, node.tags, node.reliability)

    def region_score(self) -> float:
        """Return the mean score of the pool's nodes, for the federation's routing."""
        nodes = self.pool.nodes
        deficit = sum(1 - self._proven_scores[each] for each in self.records if each in nodes)
        return round(1 - deficit / max(1, len(nodes)), 2)

    def affected(self) -> list[PoolNode]:
        """Return the pool's nodes that have a history or a quarantine."""
        ids = {*self.records, *(node_id for node_id, _ in self.quarantines)}
        return [node for node in self.pool.nodes.values() if node.id in ids]

    def status(self, node: PoolNode) -> list[Health]:
        """Return the health of a node, followed by that of each of its devices."""
        devices = ((device.uuid, device.index) for device in node.hello.capability.devices)
        return [self._status(node.id, "", None), *(self._status(node.id, *d) for d in devices)]

    def node_state(self, node_id: str) -> HealthState:
        """Return the state of a node itself, without its devices."""
        return self._status(node_id, "", None).state

    def _status(self, node_id: str, device: str, index: int | None) -> Health:
        record, now_ms = self.record(node_id), self.effects.now.utc_ms
        result, row = assess(record, device, now_ms), self.quarantines.get((node_id, device))
        return Health(
            state=HealthState.QUARANTINED if row else result.state,
            score=result.score,
            device=index,
            reasons=tuple(
                HealthReason(at_ms=i.at_ms, message=i.reason, weight=round(i.weight_at(now_ms), 3))
                for i in reversed(record.incidents_of(device))
                if i.weight
            ),
            quarantine=row,
            until_ms=record.probation.get(device, 0),
            held=record.held[device].reason if device in record.held else "",
        )
