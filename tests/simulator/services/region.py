"""Simulated region server: the production core, its federation session and its agent sessions.

Replaces the production server and adapters, and contains no decision logic. It connects, renews the
lease, numbers sessions and decodes assignments. Pending usage records are never appended to a
metering log: they stay in the store, where the checkers read them.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol, assert_never

from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.billing.metering.grant import SignedGrant
from intertie.model.agent_session import AgentHello, FromRegionToAgent
from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.model.copies import CopyRequest, ReleaseCopy
from intertie.model.features import declared_features
from intertie.model.federation_session import (
    FederationHello,
    FromRegion,
    LeaseGrant,
    LeaseRenew,
    RegionHello,
    ResyncPage,
    ResyncRequest,
    ResyncRun,
)
from intertie.model.gateway import Gateway
from intertie.model.grid import GridData
from intertie.model.health import CheckDevices
from intertie.model.pool import Summary
from intertie.rules.scheduling.order import OrderPolicy
from intertie.rules.scheduling.settings import PlacementPolicy, QueuePolicy
from regional.adapters.rows import DECODERS, UNCACHED_KINDS
from regional.domain.bulkhead import internal_refusal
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
    Assigned,
    FederationConnected,
    FederationDisconnected,
    FederationMessage,
    GridChanged,
    ImportEnded,
    ImportProgressed,
    LogReplayed,
    NodeConnected,
    NodeDisconnected,
    NodeMessage,
    RenewalSent,
    SchedulerStopping,
)
from regional.domain.restore.replay import LogReplay
from regional.domain.rows import (
    DONE,
    GRANT,
    PENDING,
    RUN,
    SHARD,
)
from regional.domain.runs.gangs import build_update
from regional.domain.runs.run import RegionRank, key_of
from regional.domain.settings import Site, Timing
from serverlib.runtime.runtime import Core, LoadedRow
from tests.simulator.engine.history import BreakerEvent, MessageSent
from tests.simulator.engine.host import Host
from tests.simulator.engine.loop import MS
from tests.simulator.engine.network import Endpoint, Network, Stream
from tests.simulator.engine.recorder import Recorder
from tests.simulator.services.copies import SimulatedHolder
from tests.simulator.services.federation import FederationService
from tests.simulator.services.files import SimulatedFiles
from tests.simulator.services.messages import VerifiedAssignment

MIN_BACKOFF_MS, MAX_BACKOFF_MS = 200, 1_000
RENEWALS = 6
GATEWAY = Gateway(address="gateway.example:443", trust_pem="")
STOP_TIMEOUT_MS = 2_000
MAX_MISSED_HEARTBEATS = 3
RESYNC_PAGE_SIZE = 3
"""Runs per resync page. It is small so that many events happen between pages."""

QUEUE = QueuePolicy(order=OrderPolicy(level_limits_ms=(500, 5_000)), quantum_ms=5_000)
"""Simulated tasks run for seconds, so the levels and the quantum are that short too."""


class Replica(Protocol):
    """A federation server that a region can connect to."""

    host: Host

    def accept(self, stream: Stream, hello: RegionHello) -> None:
        """Handle a new session."""
        ...

    def on_message(self, stream: Stream, message: object) -> None:
        """Handle a message from the region."""
        ...

    def on_close(self, stream: Stream) -> None:
        """Handle the end of the session."""
        ...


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
        replicas: Sequence[FederationService],
        recorder: Recorder,
    ) -> None:
        self.host = host
        self.region = host.name
        """Region ID."""
        self.jurisdiction = jurisdiction
        self.timing = timing
        self._network = network
        self._replicas: Sequence[Replica] = replicas
        self._replica_index = 0
        self._recorder = recorder
        self._stream: Stream | None = None
        self._session_id = 0
        self._last_session_id = 0
        self._seq = 0
        self._renew_ms = 1_000.0
        self._renewing = 0
        self._backoff_ms = MIN_BACKOFF_MS
        self._nodes: dict[str, _AgentSession] = {}
        self._last_agent_session_id = 0
        self._replayed_core: RegionCore | None = None
        self.peers: Mapping[str, RegionService] = {}
        """All regions, by ID."""
        self.has_copies = False
        self.refusal = ""
        """If set, the reason with which it refuses every assignment."""
        self._grid: GridData | None = None
        self.files = SimulatedFiles(self.region, recorder)
        self.copies = SimulatedHolder(host, self.files, self._files_of, self.send_to_federation)
        self.mirrored = 0
        """Number of metering records in the mirror: those written before the last lease grant."""
        self.fetched: Sequence[bytes] = ()
        """Metering records that are in the mirror but not in the restored backup."""

    @property
    def incarnation(self) -> str:
        """ID of the current process incarnation."""
        return f"{self.region}-{self.host.start_count}"

    @property
    def is_connected(self) -> bool:
        """Whether it has a session with the federation."""
        return bool(self._session_id)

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
        """Start connecting to the federation."""
        self._last_session_id = self._last_agent_session_id = self._seq = self._renewing = 0
        self._backoff_ms = MIN_BACKOFF_MS
        self.host.call_later(50 * self.host.rng.random(), self._connect)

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
        if self._stream is not None:
            self._stream.close(0)
        self._close_nodes()

    def _close_nodes(self) -> None:
        for session in list(self._nodes.values()):
            session.stream.close(1)

    # --- Session with the federation -------------------------------------------------------------

    def switch_replicas(self, replicas: Sequence[Replica]) -> Sequence[Replica]:
        """Reconnect to a different list of replicas. Return the previous list."""
        before, self._replicas = self._replicas, replicas
        if self._stream is not None:
            self._stream.close(0)
        return before

    @property
    def _federation(self) -> Replica:
        """The current replica. The region moves to the next one after each connection failure."""
        return self._replicas[self._replica_index % len(self._replicas)]

    def _connect(self) -> None:
        host, federation = self.host, self._federation
        if self._stream is not None:
            return
        is_reachable = self._network.is_reachable(host.name, federation.host.name)
        is_running = federation.host.is_up and not federation.host.is_frozen
        core = host.runtime.core
        if not isinstance(core, RegionCore) or not is_reachable or not is_running:
            self._reconnect_later()
            return
        stream = Stream(
            self._network,
            Endpoint(host, self._on_message, self._on_close, 10_000),
            Endpoint(
                federation.host,
                lambda m: federation.on_message(stream, m),
                lambda: federation.on_close(stream),
                6_000,
            ),
        )
        self._stream, self._session_id = stream, 0
        hello = RegionHello(
            region=self.region,
            incarnation=self.incarnation,
            jurisdiction=self.jurisdiction,
            software="1",
            protocol_min=1,
            protocol_max=1,
            high_water=core.sessions.own.high_water,
            copy_bytes=1 << 30 if self.has_copies else None,
            gateway=GATEWAY if self.has_copies else None,
            features=declared_features(),
        )
        self._network.loop.after(
            self._network.delay_ms, federation.host.call, federation.accept, stream, hello
        )

    def _reconnect_later(self) -> None:
        self._replica_index += 1
        self.host.call_later(self._backoff_ms * (0.5 + self.host.rng.random() / 2), self._connect)
        self._backoff_ms = min(self._backoff_ms * 2, MAX_BACKOFF_MS)

    def _on_close(self) -> None:
        session_id, self._stream, self._session_id = self._session_id, None, 0
        self.copies.stop()
        if not self.host.is_up:
            return
        if session_id:
            self._backoff_ms = MIN_BACKOFF_MS
            self.host.push(FederationDisconnected(session_id=session_id))
        self._reconnect_later()

    def _on_message(self, message: object) -> None:
        host = self.host
        match message:
            case FederationHello():
                self._last_session_id += 1
                self._session_id = self._last_session_id
                host.push(
                    FederationConnected(
                        session_id=self._session_id,
                        replica=message.replica,
                        generation=message.generation,
                        shard_epoch=message.shard_epoch,
                    )
                )
            case _ if not self._session_id:
                return
            case VerifiedAssignment() if self.refusal:
                refused = internal_refusal(self._session_id, message.assignment)
                host.push(changed(refused, reason=self.refusal))
            case VerifiedAssignment():
                host.push(
                    Assigned(
                        session_id=self._session_id,
                        assignment=message.assignment,
                        spec=message.spec,
                        budget_ms=message.budget_ms,
                        grant_sha256=message.grant_sha256,
                        signed=SignedGrant(message.grant, 0, (), b""),
                    )
                )
            case CopyRequest() | ReleaseCopy():
                self.copies.serve(message)
            case ResyncRequest():
                self.send_to_federation(self._resync_page(message.page))
            case _:
                if isinstance(message, LeaseGrant) and message.lease_ms > 0:
                    self._renew_ms = max(100.0, message.lease_ms / RENEWALS)
                    self._sync_mirror()
                host.push(
                    FederationMessage(session_id=self._session_id, message=message)  # type: ignore[arg-type] # the federation sends only those
                )

    def _sync_mirror(self) -> None:
        """Push the metering log to the mirror. After a restore, replay the mirror's records."""
        self.mirrored = len(self.host.disk.rows.get(PENDING, ()))
        core = self.host.runtime.core
        if (
            not isinstance(core, RegionCore)
            or not core.restore.is_restoring("")
            or core.restore.is_replayed("")
        ):
            return
        if self._replayed_core is core:
            return
        self._replayed_core, replay = core, LogReplay(core.runs.values())
        for body in self.fetched:
            replay.add(json.loads(body))
        self.host.push(
            LogReplayed(
                correlation_id=0,
                known_runs=replay.known_runs(),
                unknown_runs=replay.unknown_runs(),
                metered_until_ms=replay.metered_until_ms,
            )
        )

    def _resync_page(self, page: str) -> ResyncPage:
        """Return a page of open and closed guest runs. `page` is the previous page's last key."""
        disk = self.host.disk
        stored = {r.key: r.value for r in disk.load((DONE, RUN)) if isinstance(r.value, RegionRank)}
        grants = [row for row in disk.load((GRANT,)) if row.key > page][:RESYNC_PAGE_SIZE]
        runs = []
        for row in grants:
            assert isinstance(row.value, SignedGrant), "unexpected row type"
            head = stored[row.key]
            ranks = [
                stored[key_of(head.task, head.token.epoch, n)] for n in range(head.resources.nodes)
            ]
            runs.append(
                ResyncRun(
                    update=build_update(ranks),
                    variant=head.request.variant,
                    at_home=head.request.at_home,
                    reclaimable=head.request.reclaimable,
                    default_on_disconnect=head.request.default_on_disconnect,
                    grant=row.value.grant,
                )
            )
        return ResyncPage(page=page, runs=tuple(runs), next=grants[-1].key if grants else "")

    def _renew(self, session_id: int) -> None:
        if session_id != self._session_id or self._stream is None:
            return
        self._seq += 1
        self.host.push(RenewalSent(seq=self._seq, sent_ns=self.host.clock.boot_ns))
        self.send_to_federation(LeaseRenew(seq=self._seq))
        self.host.call_later(self._renew_ms, self._renew, session_id)

    def send_to_federation(self, message: FromRegion) -> None:
        """Send a message on the current session, if there is one."""
        if self._stream is not None:
            recorder = self._recorder
            recorder.add(
                MessageSent(recorder.now_ms, self.region, self._federation.host.name, message)
            )
            self._stream.send(0, message)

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
                if session_id == self._session_id:
                    self.send_to_federation(message)
                    if isinstance(message, Summary) and session_id != self._renewing:
                        self._renewing = session_id  # All runs are reported before the summary.
                        self._renew(session_id)
            case ToNode(message=CheckDevices()):
                pass  # Simulated devices have no errors.
            case ToNode(node=node, session_id=session_id, message=to_node):
                self._send_to_node(node, session_id, to_node)
            case CloseFederationSession(session_id=session_id):
                if session_id == self._session_id and self._stream is not None:
                    self._stream.close(0)
            case ReconnectNodes():
                self._close_nodes()
            case ImportCheckpoint(run=run):
                self.host.call_later(20 + 400 * self.host.rng.random(), self._import, run)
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

    def _files_of(self, region: str) -> SimulatedFiles | None:
        """Return the files of a region, if it is up and reachable."""
        source = self.peers[region]
        can_read = source.host.is_up and self._network.is_reachable(self.region, region)
        return source.files if can_read else None

    def _import(self, run: RegionRank) -> None:
        """Fetch a checkpoint if its region is up and reachable. The core repeats its request."""
        origin = run.request.checkpoint_origin
        assert origin is not None, "the checkpoint has an origin"
        assert run.checkpoint is not None, "the run has a checkpoint"
        source = self.peers[origin.region].host
        if source.is_up and self._network.is_reachable(self.region, source.name):
            self.host.push(ImportEnded(key=run.key, snapshot=run.checkpoint.snapshots[0]))
        else:
            self.host.push(ImportProgressed(key=run.key, problem=f"{source.name} is unreachable"))

    def _send_to_node(self, node: str, session_id: int, message: FromRegionToAgent) -> None:
        session = self._nodes.get(node)
        if session is not None and session.session_id == session_id:
            self._recorder.add(MessageSent(self._recorder.now_ms, self.region, node, message))
            session.stream.send(1, message)
