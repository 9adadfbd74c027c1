"""Wire the domain, the store, the metering log and the sessions into a regional scheduler.

The store and the core start first, then the log, the server and the federation session. Shutdown
runs in reverse order.
"""

import asyncio
import random
from collections.abc import Iterable, Sequence

from intertie.audit.trail import Trail
from intertie.audit.wiring import Auditing
from intertie.blobs.service import BlobServicer, SharedBlobs
from intertie.blobs.store import BlobStore
from intertie.enrollment.bans import BanList
from intertie.enrollment.ledger import StoreLedger
from intertie.enrollment.registry import Registry
from intertie.enrollment.renewal import Renewal, self_renewal
from intertie.errors import Reason, error
from intertie.metering.sequence import LogState
from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.model.federation_session import RegionHello
from intertie.pki.bans import Bans
from intertie.pki.check import PeerCheck
from intertie.pki.load import IdentityDirectory
from intertie.pki.spiffe import federation_dns_name
from intertie.ports import Clock, IdSource, Now, Store
from intertie.runtime.application import BaseApplication
from intertie.runtime.commit_loop import CommitLoop
from intertie.runtime.runtime import LoadedRow, LogEntry, Runtime
from intertie.store.codec import encode_body
from intertie.store.open import open_store
from intertie.store.sweeper import Sweeper
from intertie.telemetry.circuit_breaker import report_circuit_breaker
from intertie.telemetry.http import TelemetryServer
from intertie.telemetry.logs import logger
from intertie.telemetry.metrics import BUILD, LOG_SIZE, REGION_NODES, REGION_RUNS
from intertie.transport.channels import Channels
from intertie.transport.server import Server
from intertie.transport.versions import software
from intertie.wire.tokens import Tokens
from regional.adapters.assignments import Assignments
from regional.adapters.audit import exchange, noted
from regional.adapters.bans import FederationBans
from regional.adapters.beacon.monitor import Ranging
from regional.adapters.blob_source import BlobSource, CheckpointRelay
from regional.adapters.checkpoints import CheckpointIndex
from regional.adapters.coalesce import newest_only
from regional.adapters.egress import Egress
from regional.adapters.enrollment import SHARD as ENROLLMENT_SHARD
from regional.adapters.enrollment import open_authority
from regional.adapters.federation_client import FederationLink, Peers
from regional.adapters.hello import region_hello
from regional.adapters.keys import Keys, load_keys
from regional.adapters.retention import sweepers
from regional.adapters.rows import DECODERS, UNSEEN
from regional.adapters.run_reader import RunReader
from regional.adapters.stubs import FederationStubs
from regional.config import Config
from regional.domain import events
from regional.domain.core import RUN, SHARD, RegionCore
from regional.metering.publisher import Publisher
from regional.metering.replay import Relearner
from regional.metering.sequencer import Sequencer
from regional.metering.signing import DurableSigner
from regional.metering.store import LOG_SHARD, LogStore
from regional.metering.witness import WitnessClient
from regional.server.agent.session_service import AgentSessionServicer
from regional.server.agent.sessions import NodeLinks
from regional.server.enrollment import Desk, Site, add_enrollment
from regional.server.pool.service import PoolServicer
from regional.server.services import REGION_METHODS, add_services
from regional.server.status import Upward, add_status

STOP_GRACE_S = 2.0
SHARDS = (SHARD, LOG_SHARD)
SILENT_HEARTBEATS = 3
"""Number of heartbeats that a node must miss before another process can use its ID."""

_log = logger(__name__)


class Application(BaseApplication):
    """A regional scheduler."""

    def __init__(
        self,
        config: Config,
        *,
        clock: Clock | None = None,
        ids: IdSource | None = None,
        bans: Bans | None = None,
    ) -> None:
        super().__init__(config.listen, clock, ids, bans)
        self.config = config
        self.join_port = 0
        self._rng = random.Random(self._ids.token_hex(16))
        self.incarnation = self._ids.uuid7()
        self._store: Store | None = None
        self._pump: CommitLoop | None = None
        self._server: Server | None = None
        self._telemetry: TelemetryServer | None = None
        self._channels: Channels | None = None
        self._source: BlobSource | None = None
        self._sweepers: tuple[Sweeper | Auditing, ...] = ()
        self._renewal: Renewal | None = None
        self._federation_bans = FederationBans(config.state_dir, self.bans)
        self._ranging = Ranging(config.beacon, self._clock, self._ids, self._rng)
        self._sequencer: Sequencer | None = None
        self.publisher: Publisher | None = None
        self._federation: list[FederationLink] = []
        self.nodes = NodeLinks(
            self._clock,
            silence_ms=SILENT_HEARTBEATS * config.timing.heartbeat,
            most=config.max_nodes,
            alarm=self._alarm,
        )

    @property
    def join_address(self) -> str:
        """The address of the enrollment listener as host:port, or empty if it is disabled."""
        host = self.config.enrollment.listen.rpartition(":")[0]
        return f"{host}:{self.join_port}" if self.join_port else ""

    async def ended(self) -> None:
        """Wait until the commit loop stops, and raise the cause."""
        assert self._pump is not None, "not started"
        await self._pump.wait_stopped()

    async def stop(self) -> None:
        """Stop serving, finish the current commit and close the store. Idempotent."""
        self.nodes.close_all(error(Reason.SHUTTING_DOWN, "The scheduler is stopping."))
        if self._server is not None:
            await self._server.stop(STOP_GRACE_S)
        for link in self._federation:
            await link.stop()
        for part in (
            self._ranging,
            self.publisher,
            self._sequencer,
            self._renewal,
            *self._sweepers,
            self._telemetry,
        ):
            if part is not None:
                await part.stop()
        if self._pump is not None:
            await self._pump.stop()
        for closing in (self._source, self._channels, self._store):
            if closing is not None:
                await closing.close()
        self._federation = []
        self._server = self._pump = self._store = self._channels = self._source = None
        self.publisher = self._sequencer = self._telemetry = None
        self._sweepers = ()

    # --- startup ---------------------------------------------------------------------------------

    async def _start(self) -> None:
        config = self.config
        store = self._store = await asyncio.to_thread(open_store, config.store_url)
        self._federation_bans.load()
        identity = IdentityDirectory(config.identity_path, config.trust_domain)
        channels = self._channels = Channels(identity, self._clock, self.metrics)
        channels.start()
        pump = self._pump = self._make_pump(store)
        log = LogStore(store, lambda: pump.heads, config.origin, config.region)
        has_log = await log.has_head()
        keys = load_keys(config.state_dir / "keys", config.origin, self._ids, has_log=has_log)
        stubs = FederationStubs(channels, config.federation.targets, self._federation_name)
        auditing = Auditing(
            store, self._clock, lambda: SHARDS, config.audit, exchange(stubs, self._clock)
        )
        relearner = self._make_log(pump, log, keys, stubs)
        await pump.start()
        # This must follow the commit loop's start, which acquires the epoch of the log's shard.
        await relearner.begin(is_alone=self.publisher is None)
        blobs = BlobStore(config.blobs_url)
        relay = CheckpointRelay(blobs, stubs.tasks, lambda: pump.runtime.view.values(RUN))
        self._source = BlobSource(
            blobs, stubs.blobs, self._clock, config.peer_blobs, self._ranging.arrived, relay
        )
        self._serve(pump, store, log, keys, blobs, identity, auditing)
        assert self._server is not None, "server is not created"
        self.port = self._server.listen(config.listen)
        await self._open_to_nodes(store, keys, identity)
        await self._server.start()
        await self._ranging.start(lambda: self._federation)
        self._make_links(pump, store, blobs, keys, channels, auditing.trail)
        if not relearner.waits:  # A restored region connects after it has replayed its log.
            self._dial()
        if self.publisher is not None:
            self.publisher.start()
        self._sweepers = (*sweepers(config, pump, blobs, self._clock), auditing)
        for sweeper in self._sweepers:
            sweeper.start(self._server.clock_holds)
        self._telemetry = TelemetryServer(self.metrics.registry, self._is_healthy)
        self.metrics_port = await self._telemetry.start(config.metrics_port, config.metrics_host)
        self.metrics.gauge(BUILD, software(), "regional").set(1)
        _log.info("serving", address=self.address, metrics_port=self.metrics_port)

    def _make_pump(self, store: Store) -> CommitLoop:
        return CommitLoop(
            Runtime(self._make_core, encode_body, hidden_kinds=UNSEEN),
            store,
            self._clock,
            shards=SHARDS,
            decoders=DECODERS,
            release=self._release,
            before_load=self._begin_anew,
        )

    def _begin_anew(self) -> None:
        """Make all peers reconnect, because a reloaded core has no sessions."""
        again = error(Reason.STORE_UNAVAILABLE, "The scheduler reloaded its state.")
        self.nodes.close_all(again)
        for link in self._federation:
            link.hang_up(again)

    def _make_core(self, loaded: Iterable[LoadedRow], now: Now) -> RegionCore:
        config = self.config
        site = config.as_site(self.incarnation, software())
        return RegionCore(loaded, now, site=site, timing=config.as_timing())

    def _make_log(
        self, pump: CommitLoop, log: LogStore, keys: Keys, stubs: FederationStubs
    ) -> Relearner:
        config = self.config
        self._sequencer = sequencer = Sequencer(
            log,
            self._clock,
            self._ids,
            group_ms=config.log.group,
            records=config.log.records,
            heartbeat_ms=config.log.heartbeat,
            appended=self._appended,
            alarm=self._alarm,
        )
        relearner = Relearner(pump, log, config.state_dir, (sequencer.begin, self._dial))
        if not config.federation.endpoints:
            return relearner  # A standalone region has no witness, so it signs no checkpoints.
        client = WitnessClient(
            stubs.metering,
            self._clock,
            config.origin,
            keys.log.key,
            config.witness_keys,
        )
        self.publisher = Publisher(
            log,
            client,
            DurableSigner(log, keys.log),
            self._clock,
            self._rng,
            behind=relearner.behind,
            ready=relearner.ready,
            cosigned=self._cosigned,
            forked=self._forked,
        )
        return relearner

    def _serve(
        self,
        pump: CommitLoop,
        store: Store,
        log: LogStore,
        keys: Keys,
        blobs: BlobStore,
        identity: IdentityDirectory,
        auditing: Auditing,
    ) -> None:
        config = self.config
        assert self._source is not None, "blob source is not created"
        self._server = Server(
            identity,
            PeerCheck(config.trust_domain, self.bans),
            clock=self._clock,
            ids=self._ids,
            metrics=self.metrics,
            methods=REGION_METHODS,
            home_region=config.region,
            trail=auditing.trail,
        )
        agents = AgentSessionServicer(
            pump,
            self.nodes,
            jurisdiction=config.jurisdiction,
            hello_s=config.timing.hello / 1000,
            silence_s=config.timing.unknown_after / 1000,
        )
        pool = PoolServicer(
            pump,
            store,
            blobs,
            log,
            Tokens(keys.tokens),
            self._ids,
            config.region,
            config.timing.kill,
        )
        served = BlobServicer(blobs, SharedBlobs(blobs, self._clock), self._source.fetch)
        add_services(self._server, agents, served, pool)
        auditing.add_to(self._server, Tokens(keys.tokens), "regional", config.region)
        add_status(self._server, config, pump, self._clock, self.metrics, self._upward)

    async def _open_to_nodes(self, store: Store, keys: Keys, identity: IdentityDirectory) -> None:
        """Add EnrollmentService and its listener, and start renewing the server's certificate."""
        config, given = self.config, self.config.enrollment
        assert self._server is not None, "server is not created"
        authority = None
        if given.ca_dir is not None:
            authority = await asyncio.to_thread(
                open_authority, given.ca_dir, identity, config.region
            )
            self._renewal = self_renewal(
                identity, authority, self._clock, self._rng, self._server.clock_holds
            )
            self._renewal.start()
        if given.listen:
            self.join_port = self._server.listen(given.listen, anonymous=True)
        ledger = StoreLedger(store, ENROLLMENT_SHARD)
        banned = BanList(ledger, self.bans)
        await banned.load()
        office = Desk(
            registry=Registry(ledger, self._clock, self.bans),
            bans=banned,
            site=Site.of(config, self.address, self.join_address),
            clock=self._clock,
            ids=self._ids,
            signing=authority,
        )
        add_enrollment(self._server, office, Tokens(keys.tokens))

    def _make_links(
        self,
        pump: CommitLoop,
        store: Store,
        blobs: BlobStore,
        keys: Keys,
        channels: Channels,
        trail: Trail,
    ) -> None:
        config = self.config

        def hello() -> RegionHello:
            return region_hello(config, self.incarnation, keys, self._ranging.address, pump)

        peers = Peers(
            core=pump,
            store=store,
            reader=RunReader(
                store,
                blobs,
                self.nodes.read,
                Egress(pump, config.jurisdiction, self._clock),
                CheckpointIndex(blobs, self._clock),
            ),
            assignments=Assignments(config.region, config.statement_keys),
            hello=hello,
            channels=channels,
            clock=self._clock,
            rng=self._rng,
            beacons=self._ranging.heard,
            banned=noted(self._federation_bans, trail, self._clock),
        )
        hello_s = config.timing.hello / 1000
        self._federation = [
            FederationLink(target, self._federation_name, peers, hello_s=hello_s)
            for target in config.federation.targets
        ]

    def _dial(self) -> None:
        for link in self._federation:
            link.start()

    # --- callbacks -------------------------------------------------------------------------------

    @property
    def _federation_name(self) -> str:
        return federation_dns_name(self.config.trust_domain)

    def _release(self, effects: Sequence[object], logged: Sequence[LogEntry]) -> None:
        """Dispatch the core's external effects, in order, after their commit."""
        del logged
        for effect in newest_only(effects):
            match effect:
                case events.ToNode():
                    self.nodes.send(effect.node, effect.session_id, effect.message)
                case events.RejectNode():
                    self.nodes.turn_away(effect.node, effect.session_id, effect.run)
                case events.ToFederation():
                    for link in self._federation:
                        link.send(effect.session_id, effect.message)
                case events.CloseFederationSession():
                    for link in self._federation:
                        link.hang_up(error(Reason.NOT_LEADER, effect.reason), effect.session_id)
                case events.ReconnectNodes():
                    self.nodes.close_all(error(Reason.STORE_UNAVAILABLE, effect.reason))
                case events.UsagePending():
                    assert self._sequencer is not None, "sequencer is not created"
                    self._sequencer.wake()
                case CircuitBreakerChanged():
                    report_circuit_breaker(self.metrics, effect)
                case events.Alarm(kind=kind, message=message, node=node):
                    _log.error(f"ALARM: {kind}", problem=message, node=node)
                    self._alarm(kind)
                case _:
                    raise AssertionError(f"unknown effect {type(effect).__name__}")
        self._count()

    def _count(self) -> None:
        core = self._pump.runtime.core if self._pump is not None else None
        if isinstance(core, RegionCore):
            self.metrics.gauge(REGION_NODES).set(len(self.nodes))
            self.metrics.gauge(REGION_RUNS, "queued").set(core.scheduling.queued)
            self.metrics.gauge(REGION_RUNS, "placed").set(core.running)

    def _appended(self, state: LogState) -> None:
        self.metrics.gauge(LOG_SIZE, "sequenced").set(state.size)
        if self.publisher is not None:
            self.publisher.appended(state)

    def _cosigned(self, size: int) -> None:
        self.metrics.gauge(LOG_SIZE, "cosigned").set(size)

    def _forked(self) -> None:
        self._alarm("log_fork")
        if self._sequencer is not None:
            self._sequencer.hold()
        self._dial()

    def _upward(self) -> Upward:
        return Upward(self._federation, self.publisher)

    def _is_healthy(self) -> bool:
        return self._pump is not None and self._pump.is_loaded
