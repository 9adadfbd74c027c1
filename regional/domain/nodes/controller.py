"""The region's side of agent sessions: connect, disconnect and heartbeats."""

from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.features import PARTNER_RUNS
from intertie.model.states import RunState
from intertie.model.token import Token
from regional.domain.accounts import without_rival_volumes
from regional.domain.effects import EffectBuffer, RejectNode
from regional.domain.events import NodeConnected, NodeDisconnected, NodeMessage
from regional.domain.execution.controller import RunController
from regional.domain.health.controller import HealthController
from regional.domain.nodes.removal import NodeRemoval
from regional.domain.pool.extensions import abandoned_runs
from regional.domain.pool.fencing import Fencing
from regional.domain.pool.leases import NodeLeases
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.settings import Site, Timing
from serverlib.model.agent_session import AgentLease, AgentWelcome, Heartbeat, PartnerLease


@dataclass(eq=False)
class NodeController:
    """Adds connecting nodes to the pool and renews their leases."""

    site: Site
    timing: Timing
    effects: EffectBuffer
    pool: NodePool
    leases: NodeLeases
    fencing: Fencing
    health: HealthController
    removal: NodeRemoval
    run_controller: RunController

    def on_connect(self, event: NodeConnected) -> PoolNode | None:
        """Welcome a node and return it, or reject it if it cannot control one of its runs."""
        hello = event.hello
        if runs := self.fencing.uncontrollable_runs(hello):
            reject = RejectNode(node=hello.node, session_id=event.session_id, run=runs[0].task)
            self.effects.emit(reject)
            return None
        node = self._new_node(event)
        self.pool.put_node(node.id, node)
        if hello.telemetry is not None:
            self.pool.update_load(node, hello.telemetry)
        self.pool.register(node.id)
        if len(node.cards) >= len(node.allocation.cards):
            self.pool.expect_devices(node)
        self.pool.unreachable.discard(node.id)
        self.leases.store_duration()
        self.fencing.on_node_connect(hello)
        self.removal.on_node_connect(node)
        self.pool.mark_changed(node.id)
        welcome = AgentWelcome(
            region=self.site.region,
            incarnation=self.site.incarnation,
            software=self.site.software,
            protocol=event.protocol,
            heartbeat_ms=self.timing.heartbeat_every_ms,
            jurisdiction=self.site.jurisdiction,
            kill_ms=self.timing.kill_ms,
            delta_ms=self.timing.delta_ms,
            volumes=self.site.volumes,
        )
        self.pool.send(node.id, welcome)
        return node

    def _new_node(self, event: NodeConnected) -> PoolNode:
        now = self.effects.now
        capability = without_rival_volumes(event.hello.capability, self.site.volumes)
        hello = changed(event.hello, capability=capability)
        previous = self.pool.nodes.get(hello.node)
        node = PoolNode(
            hello,
            event.session_id,
            previous.lease_granted_ns if previous is not None else self.pool.started_ns,
            self.pool.allocation(hello.node),
            last_seen_ns=now.boot_ns,
            last_seen_ms=now.utc_ms,
        )
        self.health.on_connect(node, previous)
        return node

    def on_disconnect(self, event: NodeDisconnected) -> None:
        """Mark a node unreachable, unless it has a newer session."""
        node = self.pool.nodes.get(event.node)
        if node is not None and node.session_id == event.session_id:
            node.session_id = 0
            self.pool.mark_changed(node.id)
            self.pool.unreachable.add(node.id)
            self.run_controller.update_stop_conditions(node.id)

    def accept_message(self, event: NodeMessage) -> PoolNode | None:
        """Return the sender and update its last-seen time, or None if the session is stale."""
        node = self.pool.nodes.get(event.node)
        if node is None or node.session_id != event.session_id:
            return None
        node.last_seen_ns, node.last_seen_ms = self.effects.now.boot_ns, self.effects.now.utc_ms
        return node

    def on_heartbeat(
        self,
        node: PoolNode,
        heartbeat: Heartbeat,
        stop_orphan: Callable[[str, str, Token, RunState], None],
    ) -> None:
        """Renew the node's lease, unless that could revive or start an abandoned placement.

        Such placements are stopped again on each heartbeat until the node reports their end,
        because the first stop command may be lost or arrive after the lease.
        """
        if heartbeat.telemetry is not None:
            self.pool.update_load(node, heartbeat.telemetry)
        if heartbeat.has_cached:
            self.pool.locality.update(node.id, heartbeat.cached)
        abandoned = abandoned_runs(node)
        for run in abandoned:
            stop_orphan(node.id, run.task, run.token, run.state)
        if not abandoned:
            node.lease_granted_ns = self.effects.now.boot_ns
            own = self.run_controller.sessions.own
            pilot_ms = self.timing.agent_lease_ms if node.hello.pilot else 0
            lease = AgentLease(
                seq=heartbeat.seq,
                lease_ms=own.node_lease_ms(),
                pilot_lease_ms=pilot_ms,
                long_lease_ms=own.long_lease_ms(),
                home_lease_ms=self.timing.agent_lease_ms,
                long_home_lease_ms=self.timing.long_lease_ms,
                ends_extension=self.leases.extensions.on_renewal(node.id),
                partners=self._partner_leases(node),
            )
            self.pool.send(node.id, lease)

    def _partner_leases(self, node: PoolNode) -> tuple[PartnerLease, ...]:
        if PARTNER_RUNS not in node.hello.capability.features:
            return ()
        return tuple(
            PartnerLease(
                partner=session.federation,
                lease_ms=session.node_lease_ms(),
                long_lease_ms=session.long_lease_ms(),
            )
            for session in self.run_controller.sessions
            if session.federation
        )
