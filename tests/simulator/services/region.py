"""Simulated region server: the production core, its memberships and its agent sessions.

Replaces the production server and adapters, and contains no decision logic.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import assert_never

from intertie.base.interfaces import Now
from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.model.grid import GridData
from intertie.model.health import CheckDevices
from intertie.rules.scheduling.order import OrderPolicy
from intertie.rules.scheduling.settings import PlacementPolicy, QueuePolicy
from regional.adapters.rows import DECODERS, UNCACHED_KINDS
from regional.domain.core import RegionCore
from regional.domain.effects import (
    Alarm,
    CloseFederationSession,
    ExternalEffect,
    HealthChanged,
    ImportCheckpoint,
    ReconnectNodes,
    RejectNode,
    ToFederation,
    ToNode,
    UsagePending,
    WakeProvider,
)
from regional.domain.events import (
    GridChanged,
    NodeConnected,
    NodeDisconnected,
    NodeMessage,
    SchedulerStopping,
)
from regional.domain.rows import (
    SHARD,
)
from regional.domain.settings import Site, Timing
from serverlib.model.agent_session import AgentHello, FromRegionToAgent
from serverlib.runtime.runtime import Core, LoadedRow
from tests.simulator.engine.history import BreakerEvent, MessageSent
from tests.simulator.engine.host import Host
from tests.simulator.engine.loop import MS
from tests.simulator.engine.network import Network, Stream
from tests.simulator.engine.recorder import Recorder
from tests.simulator.services.membership import SimulatedMembership

STOP_TIMEOUT_MS = 2_000
MAX_MISSED_HEARTBEATS = 3

QUEUE = QueuePolicy(order=OrderPolicy(level_limits_ms=(500, 5_000)), quantum_ms=5_000)
"""Simulated tasks run for seconds, so the levels and the quantum are that short too."""


@dataclass(slots=True)
class _AgentSession:
    session_id: int
    hello: AgentHello
    stream: Stream


class RegionService:
    """The server of one region."""

    kinds: Sequence[str] = tuple(DECODERS)
    shards: Sequence[int] = (SHARD,)
    hidden_kinds = UNCACHED_KINDS

    def __init__(
        self,
        host: Host,
        jurisdiction: str,
        timing: Timing,
        network: Network,
        recorder: Recorder,
    ) -> None:
        self.host = host
        self.region = host.name
        """Region ID."""
        self.jurisdiction = jurisdiction
        self.timing = timing
        self._network = network
        self._recorder = recorder
        self._nodes: dict[str, _AgentSession] = {}
        self._last_agent_session_id = 0
        self._last_session_id = 0
        self._grid: GridData | None = None
        self.memberships: dict[str, SimulatedMembership] = {}
        """By the name of their federation."""

    @property
    def incarnation(self) -> str:
        """ID of the current process incarnation."""
        return f"{self.region}-{self.host.start_count}"

    # --- Process lifecycle -----------------------------------------------------------------------

    def make_core(self, loaded: Iterable[LoadedRow], now: Now) -> Core:
        """Create the core, and close all sessions so that they are opened again."""
        self._close_sessions()
        self._recorder.add(BreakerEvent(self._recorder.now_ms, self.region, is_open=False))
        site = Site(
            region=self.region,
            jurisdiction=self.jurisdiction,
            incarnation=self.incarnation,
            queue=QUEUE,
            # Scenarios fail the same node repeatedly, so placement must not learn to avoid it.
            placement=PlacementPolicy(reliability_weight=0),
        )
        core = RegionCore(loaded, now, site=site, timing=self.timing)
        core.grid = self._grid
        return core

    def set_grid(self, grid: GridData) -> None:
        """Change the values of the region's grid feed."""
        self._grid = grid
        self.host.push(GridChanged(grid))

    def on_start(self) -> None:
        """Start connecting to the federations."""
        self._last_session_id = self._last_agent_session_id = 0
        for membership in self.memberships.values():
            membership.start()

    def next_session_id(self) -> int:
        """Return the ID of a new session with any federation."""
        self._last_session_id += 1
        return self._last_session_id

    def on_stop(self) -> None:
        """Close all sessions."""
        self._close_sessions()

    def stop_gracefully(self) -> None:
        """Extend the home leases and exit, as `regional.adapters.planned_stop` does."""
        self.host.call_later(STOP_TIMEOUT_MS, self.host.crash)
        self._extend_home_leases()

    def _extend_home_leases(self) -> None:
        def on_response(unconfirmed: object) -> None:
            self.host.call_later(200, self._extend_home_leases if unconfirmed else self.host.crash)

        if self.host.runtime.core is not None:
            self.host.request(lambda id_: SchedulerStopping(correlation_id=id_), on_response)

    def _close_sessions(self) -> None:
        for membership in self.memberships.values():
            membership.close()
        self._close_nodes()

    def _close_nodes(self) -> None:
        for session in list(self._nodes.values()):
            session.stream.close(1)

    # --- Sessions with agents --------------------------------------------------------------------

    def accept(self, stream: Stream, hello: AgentHello) -> None:
        """Accept an agent's session, unless another incarnation is still sending heartbeats."""
        arrived = self._network.intercept(hello.node, hello)
        if not isinstance(arrived, AgentHello):
            stream.close(1)
            return
        hello = arrived
        before = self._nodes.get(hello.node)
        now_ns = self._network.loop.now_ns
        if before is not None:
            is_alive = now_ns - before.stream.endpoints[1].last_received_ns < (
                MAX_MISSED_HEARTBEATS * self.timing.heartbeat_ms * MS
            )
            if before.hello.incarnation != hello.incarnation and is_alive:
                stream.close(1)
                return
            before.stream.close(1)
        self._last_agent_session_id += 1
        self._nodes[hello.node] = _AgentSession(self._last_agent_session_id, hello, stream)
        self.host.push(NodeConnected(session_id=self._last_agent_session_id, hello=hello))

    def on_agent_close(self, stream: Stream) -> None:
        """Notify the core that an agent's session has closed."""
        for node, session in list(self._nodes.items()):
            if session.stream is stream:
                del self._nodes[node]
                self.host.push(NodeDisconnected(session_id=session.session_id, node=node))

    def on_agent_message(self, stream: Stream, message: object) -> None:
        """Pass an agent's message to the core."""
        for node, session in self._nodes.items():
            if session.stream is stream:
                self.host.push(
                    NodeMessage(session_id=session.session_id, node=node, message=message)  # type: ignore[arg-type] # agents send only those
                )
                return

    # --- Effects ---------------------------------------------------------------------------------

    def dispatch(self, effect: object) -> None:  # noqa: C901 - one case per effect
        """Execute an effect of the core."""
        assert isinstance(effect, ExternalEffect), f"unknown effect {type(effect).__name__}"
        match effect:
            case ToFederation(session_id=session_id, message=message):
                for membership in self._with_session(session_id):
                    membership.send_from_core(message)
            case ToNode(message=CheckDevices()):
                pass  # Simulated devices have no errors.
            case ToNode(node=node, session_id=session_id, message=to_node):
                self._send_to_node(node, session_id, to_node)
            case CloseFederationSession(session_id=session_id):
                for membership in self._with_session(session_id):
                    membership.close()
            case ReconnectNodes():
                self._close_nodes()
            case ImportCheckpoint(run=run):
                fetch = self.memberships[run.federation].import_checkpoint
                self.host.call_later(20 + 400 * self.host.rng.random(), fetch, run)
            case UsagePending() | Alarm() | HealthChanged() | WakeProvider():
                pass
            case CircuitBreakerChanged(is_open=frozen):
                entry = BreakerEvent(self._recorder.now_ms, self.region, is_open=frozen)
                self._recorder.add(entry)
            case RejectNode():
                assert not effect.run, "simulated nodes keep their machine and their journal"
                if (session := self._nodes.get(effect.node)) is not None:
                    session.stream.close(1)
            case _:
                assert_never(effect)

    def _with_session(self, session_id: int) -> list[SimulatedMembership]:
        return [each for each in self.memberships.values() if each.session_id == session_id]

    def _send_to_node(self, node: str, session_id: int, message: FromRegionToAgent) -> None:
        session = self._nodes.get(node)
        if session is not None and session.session_id == session_id:
            self._recorder.add(MessageSent(self._recorder.now_ms, self.region, node, message))
            session.stream.send(1, message)
