"""Wire the domain, the store, the metering log and the sessions into a regional scheduler.

The store and the core start first, then the log, the server and the federation session. Shutdown
runs in reverse order.
"""

import asyncio
import random
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, assert_never

from intertie.base.codec import encode_body
from intertie.base.interfaces import Clock, IdSource, Now
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error
from intertie.identity.load import IdentityDirectory
from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.model.grid import GridData
from intertie.model.shards import METERING_LOG_SHARD, REGION_ENROLLMENT_SHARD
from intertie.model.unix_accounts import TRUST_NOTICE
from intertie.rules.scheduling.rehearsal import Change
from intertie.transport.renewal import Renewal, self_renewal
from intertie.transport.versions import software
from regional.adapters.assignments import AssignmentVerifier, PayloadLoader
from regional.adapters.audit import audited_ban_handler, head_exchanger
from regional.adapters.bans import FederationBans
from regional.adapters.beacon.monitor import NetworkMonitor
from regional.adapters.checkpoint_import import CheckpointImport
from regional.adapters.coalesce import coalesce_run_updates
from regional.adapters.enrollment import open_authority, was_removed_after
from regional.adapters.federation_client import ClientDeps, FederationClient
from regional.adapters.grid import GridFeed
from regional.adapters.health import health_audit_entry
from regional.adapters.hello import partner_hello, region_hello
from regional.adapters.keys import Keys
from regional.adapters.membership import FederationMembership, Memberships, MembershipSettings
from regional.adapters.metrics import RegionMetrics
from regional.adapters.partners.lifecycle import PartnerHooks, PartnerLifecycle
from regional.adapters.planned_stop import extend_home_leases
from regional.adapters.providers.runner import ProviderRunner
from regional.adapters.rows import DECODERS, UNCACHED_KINDS, restore_pause
from regional.adapters.serving.gateway import ServiceGateway
from regional.config import Config
from regional.data_plane import DataPlane
from regional.domain.bulkhead import origin_of, replacement_for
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
from regional.domain.events import GridChanged, NodeEnrolled, SchedulerChanged
from regional.domain.rows import REQUESTS, SHARD
from regional.metering.membership_log import LogDeps
from regional.server.agent.barriers import GangBarriers
from regional.server.agent.session_service import AgentSessionServicer
from regional.server.agent.sessions import AgentSessions
from regional.server.enrollment import JoinSettings, NodeEnrollment, add_enrollment
from regional.server.gateway.listener import GatewayListener
from regional.server.node_blobs import live_pilot
from regional.server.partner_health import PartnerHealth
from regional.server.pool.service import PoolServicer
from regional.server.pool.snapshot import RegionSnapshots
from regional.server.services import add_services
from regional.server.status import FederationState, add_status
from regional.task_access import TaskAccess
from serverlib.audit.wiring import Auditing
from serverlib.blobs.data_server.process import DataServer
from serverlib.blobs.direct import DirectTransfers
from serverlib.blobs.service import BlobServicer
from serverlib.blobs.store import BlobStore
from serverlib.console.sessions import ConsoleSessions
from serverlib.enrollment.bans import BanStore
from serverlib.enrollment.ca_directory import CaDirectory
from serverlib.enrollment.ledger import StoreLedger
from serverlib.enrollment.registry import Registry
from serverlib.gate.gate import ChangeGate
from serverlib.gate.service import ChangeServicer
from serverlib.gate.settings import RuntimeSettings
from serverlib.gate.store import GateStore
from serverlib.identity.bans import Bans
from serverlib.identity.peer_check import PeerCheck
from serverlib.model.federation_session import RegionHello
from serverlib.model.service_routes import ServiceLoadReport
from serverlib.model.store import Store
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.methods import REGION_METHODS
from serverlib.rpc.server import Server
from serverlib.rpc.snapshots import SnapshotServicer
from serverlib.runtime.application import BaseApplication
from serverlib.runtime.bulkhead import CoreBulkhead
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.runtime import LoadedRow, LogEntry, Runtime
from serverlib.store.backup.schedule import BackupSchedule
from serverlib.store.erase import FINISH_INTERVAL_S
from serverlib.store.open import open_store
from serverlib.store.ownership import claim_directory
from serverlib.store.request_ids import Retention
from serverlib.store.sweeper import Sweeper
from serverlib.telemetry.alarms import (
    INPUT_REPLACED,
    INTERNAL_ERROR,
    contained,
    report_circuit_breaker,
)
from serverlib.telemetry.http import TelemetryServer
from serverlib.telemetry.metrics import BLOB_BYTES, BUILD, DIRECT_BYTES, CounterMetric
from serverlib.wire.tokens import Tokens

if TYPE_CHECKING:
    from serverlib.console.server import ConsoleServer

STOP_GRACE_S = 2.0
SHARDS = (SHARD, METERING_LOG_SHARD)
TAKEOVER_HEARTBEATS = 3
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
        self._commit_loop: CommitLoop | None = None
        self._server: Server | None = None
        self._console: ConsoleServer | None = None
        self._gateway: GatewayListener | None = None
        self._access: TaskAccess | None = None
        self._telemetry: TelemetryServer | None = None
        self.data: DataPlane | None = None
        self._data_server: DataServer | None = None
        self._imports: CheckpointImport | None = None
        self._trail: AuditTrail | None = None
        self._sweepers: tuple[Sweeper | Auditing, ...] = ()
        self._renewal: Renewal | None = None
        self._backups = BackupSchedule(config, self._clock, self.metrics)
        self._federation_bans = FederationBans(config.state_dir, self.bans)
        self._network = NetworkMonitor(
            config.region, config.beacon, self._clock, self._ids, self._rng
        )
        self._grid = GridFeed(config.grid, self._clock, self._on_grid_change)
        self._memberships: Memberships | None = None
        self._partners: PartnerLifecycle | None = None
        self._providers: dict[str, ProviderRunner] = {}
        self.nodes = AgentSessions(
            self._clock,
            takeover_after_ms=TAKEOVER_HEARTBEATS * config.timing.heartbeat,
            max_nodes=config.max_nodes,
            alarm=self._alarm,
        )
        self._exporter = RegionMetrics(self.metrics, self._clock, self.nodes, self._own_clients)
        self._services = ServiceGateway(
            config,
            self.bans,
            self._clock,
            self.metrics,
            send_to_node=self._send_to_node,
            report=self._report_load,
        )

    @property
    def join_address(self) -> str:
        """The address of the enrollment listener as host:port, or empty if it is disabled."""
        host = self.config.enrollment.listen.rpartition(":")[0]
        return f"{host}:{self.join_port}" if self.join_port else ""

    @property
    def memberships(self) -> Memberships:
        """The region's memberships in its own federation and in its partners."""
        assert self._memberships is not None, "not started"
        return self._memberships

    async def ended(self) -> None:
        """Wait until the commit loop stops, and raise the cause."""
        assert self._commit_loop is not None, "not started"
        await self._commit_loop.wait_stopped()

    async def stop(self) -> None:
        """Stop serving, finish the current commit and close the store. Idempotent."""
        if self._commit_loop is not None and self._commit_loop.is_loaded and self.port:
            await extend_home_leases(self._commit_loop)
        self.nodes.close_all(error(Reason.SHUTTING_DOWN, "The scheduler is stopping."))
        if self._server is not None:
            await self._server.stop(STOP_GRACE_S)
        if self._partners is not None:
            await self._partners.stop()
        memberships = tuple(self._memberships or ())
        for part in (
            *memberships,
            *self._providers.values(),
            self._console,
            self._services,
            self._gateway,
            self._data_server,
            self._access,
            self._grid,
            self._network,
            self._renewal,
            self._backups,
            *self._sweepers,
            self._telemetry,
        ):
            if part is not None:
                await part.stop()
        if self._access is not None:
            await self._access.deleter.eraser.wait_until_idle()
        if self._commit_loop is not None:
            await self._commit_loop.stop()
        for closing in (self._imports, *memberships, self._store):
            if closing is not None:
                await closing.close()
        self._providers = {}
        self._server = self._commit_loop = self._store = self._memberships = None
        self._telemetry = self._console = None
        self._sweepers = ()

    # --- startup ---------------------------------------------------------------------------------

    async def _open_data(self, commit_loop: CommitLoop) -> DataPlane:
        config = self.config
        count_streamed = partial(self._count_bytes, BLOB_BYTES)
        blobs = BlobStore(config.blobs_url, staging=config.uploads_path, on_bytes=count_streamed)
        await blobs.claim(f"region {config.region} of {config.trust_domain}", config.state_dir)
        server = self._data_server = DataServer(blobs, self.memberships.own.identity)
        server.listen(*config.data_address())
        data = DataPlane(
            config,
            commit_loop,
            blobs,
            self.memberships,
            self.nodes,
            self._clock,
            self._network.on_transfer,
            DirectTransfers(blobs, server, partial(self._count_bytes, DIRECT_BYTES)),
        )
        await data.load()
        return data

    async def _start(self) -> None:
        config = self.config
        store = self._store = await asyncio.to_thread(open_store, config.store_url)
        claim_directory("state_dir", config.state_dir, "region", ("payloads", "proxy", "uploads"))
        self._federation_bans.load()
        await asyncio.to_thread(self._services.open)
        commit_loop = self._commit_loop = await self._make_commit_loop(store)
        log_deps = LogDeps(config, commit_loop, self._clock, self._ids, self._rng, self.metrics)
        own = await FederationMembership.open(
            MembershipSettings.of_own_federation(config), log_deps
        )
        self._memberships = Memberships(own)
        identity = own.identity
        auditing = Auditing(
            store, self._clock, lambda: SHARDS, config.audit, head_exchanger(own.stubs, self._clock)
        )
        await commit_loop.start()
        # This must follow the commit loop's start, which acquires the epoch of the log's shard.
        await own.log.load()
        data = self.data = await self._open_data(commit_loop)
        self._imports = data.checkpoints
        self._trail = auditing.trail
        self.metrics.on_scrape(partial(self._exporter.samples, commit_loop))
        self._access = TaskAccess(
            config, commit_loop, self.nodes, self.memberships, data, auditing.trail, self._clock
        )
        partners = self._partners = self._make_partners(log_deps, data, self._access)
        await partners.load()
        self._serve(commit_loop, store, auditing, data, partners)
        assert self._server is not None, "server is not created"
        self._access.add_to(self._server)
        await data.add_node_services_to(self._server, self._access.staged_ranks)
        self.port = self._server.listen(config.listen)
        enrollment = await self._add_enrollment(store, own.keys, identity, auditing.trail)
        await self._server.start()
        self._providers = {
            name: ProviderRunner(
                config,
                name,
                commit_loop,
                self._ids,
                enrollment.site.join_endpoints[0],
                enrollment.issue_pilot_token,
                enrollment.delete_pilot_token,
            )
            for name in config.providers
        }
        await self._start_gateway(identity, auditing.trail, data)
        self._services.start(commit_loop, identity)
        await self._network.start(self._own_clients)
        self._start_membership(commit_loop, data, self._access, own)
        partners.start()
        self._start_sweepers(commit_loop, data, auditing)
        self._telemetry = TelemetryServer(self.metrics.registry, self._is_healthy)
        self.metrics_port = await self._telemetry.start(config.metrics_port, config.metrics_host)
        self.metrics.gauge(BUILD, software(), "regional").set(1)
        if self.config.accounts:
            _log.warning(f"[accounts] is set: {TRUST_NOTICE}")
        _log.info("serving", address=self.address, metrics_port=self.metrics_port)

    def _make_partners(
        self, deps: LogDeps, data: DataPlane, access: TaskAccess
    ) -> PartnerLifecycle:
        async def delete_data(partner: str) -> None:
            await access.deleter.delete_partner(partner)
            await data.losses_of(partner).erase()
            await data.observer.delete_partner(partner)

        hooks = PartnerHooks(
            start=partial(self._start_membership, deps.commit_loop, data, access),
            is_clock_trusted=self._is_clock_trusted,
            on_added=self._backups.request,
            with_data=data.federations_with_data,
            stored_bytes=data.stored_bytes,
            delete_data=delete_data,
        )
        return PartnerLifecycle(deps, self.memberships, hooks)

    def _start_sweepers(self, commit_loop: CommitLoop, data: DataPlane, auditing: Auditing) -> None:
        assert self._server is not None, "server is not created"
        request_ids = Retention(commit_loop.store, self._clock, REQUESTS)
        self._sweepers = (Sweeper("request ids", request_ids.sweep), *data.sweepers, auditing)
        for sweeper in self._sweepers:
            sweeper.start(self._server.is_clock_trusted)
        assert self._access is not None, "the services are created first"
        erasing = Sweeper("deleted rows", self._access.deleter.eraser.finish, FINISH_INTERVAL_S)
        jobs = (*data.collectors, data.observer.sampler, erasing)
        self._sweepers += jobs
        for job in jobs:
            job.start()
        self._backups.start()
        self._grid.start()

    async def _make_commit_loop(self, store: Store) -> CommitLoop:
        self._settings = RuntimeSettings(
            GateStore(store), self.config, ("placement", "queue"), self._on_settings_change
        )
        await self._settings.load()
        return CommitLoop(
            Runtime(
                self._make_core,
                encode_body,
                hidden_kinds=UNCACHED_KINDS,
                bulkhead=CoreBulkhead(origin_of, replacement_for),
            ),
            store,
            self._clock,
            shards=SHARDS,
            decoders=DECODERS,
            release=self._dispatch,
            before_load=self._on_reload,
            on_contained=partial(self._alarm, INTERNAL_ERROR),
            on_replaced=partial(self._alarm, INPUT_REPLACED),
        )

    def _on_settings_change(self, config: Config) -> None:
        if self._commit_loop is not None:
            self._commit_loop.post(SchedulerChanged(config.as_scheduler()))

    def _on_grid_change(self, data: GridData) -> None:
        if self._commit_loop is not None:
            self._commit_loop.post(GridChanged(data))

    def _on_reload(self) -> None:
        """Make all peers reconnect, because a reloaded core has no sessions."""
        reloaded = error(Reason.STORE_UNAVAILABLE, "The scheduler reloaded its state.")
        self.nodes.close_all(reloaded)
        for membership in self._memberships or ():
            membership.disconnect(reloaded)

    def _make_core(self, loaded: Iterable[LoadedRow], now: Now) -> RegionCore:
        config = self._settings.config
        site = config.as_site(self.incarnation, software())
        core = RegionCore(loaded, now, site=site, timing=config.as_timing())
        core.grid = self._grid.data
        self._exporter.watch(core)
        return core

    def _serve(
        self,
        commit_loop: CommitLoop,
        store: Store,
        auditing: Auditing,
        data: DataPlane,
        partners: PartnerLifecycle,
    ) -> None:
        config = self.config
        own = self.memberships.own
        keys = own.keys
        self._server = Server(
            own.identity,
            PeerCheck(config.trust_domain, self.bans),
            clock=self._clock,
            ids=self._ids,
            metrics=self.metrics,
            methods=REGION_METHODS,
            home_region=config.region,
            trail=auditing.trail,
        )
        agents = AgentSessionServicer(
            commit_loop,
            self.nodes,
            GangBarriers(lambda: commit_loop.runtime.view, self._clock),
            tokens=Tokens(keys.tokens),
            jurisdiction=config.jurisdiction,
            hello_timeout_s=config.timing.hello_timeout / 1000,
            idle_timeout_s=config.timing.session_timeout / 1000,
            network=config.network.as_settings(),
            has_service_gateway=bool(self._services.address),
            before_report=data.link_traffic.flush,
        )
        pool = PoolServicer(
            commit_loop,
            store,
            data.uploads,
            self.memberships,
            Tokens(keys.tokens),
            self._ids,
            config.region,
            config.timing.kill,
            config.lending(),
            self._add_changes(self._server, commit_loop),
            partners,
        )
        add_services(self._server, agents, BlobServicer(data.node_blobs.authorize), pool)
        auditing.add_to(self._server, Tokens(keys.tokens), "regional", config.region)
        add_status(
            self._server,
            config,
            commit_loop,
            self._clock,
            self.metrics,
            self._backups,
            self._federation_state,
            PartnerHealth(commit_loop, self.memberships),
            self._services.conditions,
            self.nodes.refusals,
            data.space,
            data.scrubber,
            data.direct.server,
            data.observer.overview,
        )

    def _count_bytes(self, metric: CounterMetric, direction: str, size: int) -> None:
        self.metrics.counter(metric, direction).inc(size)

    def _add_changes(self, server: Server, commit_loop: CommitLoop) -> ChangeGate:
        """Add the services for snapshots and settings, and return the gate that they share."""
        snapshots = RegionSnapshots(commit_loop, self._clock)
        SnapshotServicer(snapshots.capture).add_to(server)
        gate = ChangeGate(self._settings.store, snapshots.capture, self.config.gate, self._clock)

        def as_change(config: Config) -> Change:
            return Change(scheduler={config.region: config.as_scheduler()})

        ChangeServicer(self._settings, as_change, gate, self._clock).add_to(server)
        return gate

    async def _start_gateway(
        self, identity: IdentityDirectory, trail: AuditTrail, data: DataPlane
    ) -> None:
        gateway = self._gateway = GatewayListener(
            self.config,
            identity,
            self.bans,
            clock=self._clock,
            ids=self._ids,
            metrics=self.metrics,
            trail=trail,
            grant_keys=self.memberships.own.federation_keys.grant_keys,
        )
        data.add_to(gateway.server)
        assert self._access is not None, "task access is not created"
        self._access.add_to(gateway.server)
        await gateway.start()

    async def _add_enrollment(
        self, store: Store, keys: Keys, identity: IdentityDirectory, trail: AuditTrail
    ) -> NodeEnrollment:
        """Add EnrollmentService, its listener and the console. Start renewing the certificate."""
        config, settings = self.config, self.config.enrollment
        assert self._server is not None, "server is not created"
        commit_loop = self._commit_loop
        assert commit_loop is not None, "not started"
        authority = None
        if settings.ca_dir is not None:
            ca = await asyncio.to_thread(open_authority, settings.ca_dir, identity, config.region)
            authority = CaDirectory(settings.ca_dir, ca, self._clock, trail.append_later).current
            self._renewal = self_renewal(
                identity, authority, self._clock, self._rng, self._server.is_clock_trusted
            )
            # The hello advertises the identity's anchors, so replace outdated ones before it.
            if self._renewal.is_due:
                with suppress(IntertieError, OSError):  # The background task retries, and logs.
                    await self._renewal.renew()
            self._renewal.start()
        if settings.listen:
            self.join_port = self._server.listen(settings.listen, anonymous=True)
        ledger = StoreLedger(store, REGION_ENROLLMENT_SHARD)
        ban_list = BanStore(ledger, self.bans)
        await ban_list.load()
        registry = Registry(ledger, self._clock, self.bans, partial(restore_pause, commit_loop))
        self._add_console(self._server, registry)
        enrollment = NodeEnrollment(
            registry=registry,
            bans=ban_list,
            site=JoinSettings.of(config, self.address, self.join_address),
            clock=self._clock,
            ids=self._ids,
            max_offline_ms=settings.max_offline,
            ca=authority,
            is_live_pilot=lambda node: bool(live_pilot(commit_loop, node)),
            is_connected=self.nodes.is_attached,
            was_removed_after=partial(was_removed_after, commit_loop),
            on_enrolled=lambda node: commit_loop.post(NodeEnrolled(node=node)),
        )
        add_enrollment(self._server, enrollment, Tokens(keys.tokens))
        return enrollment

    def _add_console(self, server: Server, registry: Registry) -> None:
        """Add ConsoleService and serve the console. The bans must be loaded."""
        config = self.config
        check = PeerCheck(config.trust_domain, self.bans)
        sessions = ConsoleSessions(registry, check, self._clock, self._ids)
        sessions.add_to(server)
        if config.console.listen:
            from regional.console.site import make_site
            from serverlib.console.server import ConsoleServer  # slow to import

            site = make_site(config.region, config.state_dir)
            self._console = ConsoleServer(config.console, site, sessions, server, self._clock)

    def _start_membership(
        self,
        commit_loop: CommitLoop,
        data: DataPlane,
        access: TaskAccess,
        membership: FederationMembership,
    ) -> None:
        config = self.config
        gateway = self._gateway
        keys = membership.keys
        grant_keys = membership.federation_keys.grant_keys
        assert gateway is not None, "gateway is not created"
        assert self._trail is not None, "audit trail is not created"
        dial_backs = access.dial_backs(membership)

        def hello() -> RegionHello:
            if membership.federation:
                return partner_hello(config, self.incarnation, membership, commit_loop)
            beacon, advertised = self._network.address, gateway.advertised
            advertised = advertised and self._services.advertise(advertised)
            return region_hello(config, self.incarnation, keys, beacon, advertised, commit_loop)

        def trust_regions(pem: str) -> None:
            gateway.trust_regions(pem)
            data.direct.server.regions_trust_pem = pem if gateway.advertised else ""

        deps = ClientDeps(
            core=commit_loop,
            store=commit_loop.store,
            reader=data.reader,
            payloads=PayloadLoader(membership.region, data.payloads, membership.peers),
            assignments=AssignmentVerifier(membership.region, grant_keys, membership.federation),
            federation=membership.federation,
            hello=hello,
            channels=membership.channels,
            clock=self._clock,
            rng=self._rng,
            on_dial_back=dial_backs.dial,
            delete=access.deleter.delete,
            on_beacons=self._network.set_beacons,
            on_bans=audited_ban_handler(self._federation_bans, self._trail, self._clock),
            on_regions_trust=trust_regions,
            on_routes=self._services.set_routes,
            copy=data.copies.serve,
            exchange_keys=membership.federation_keys.exchange,
        )
        membership.start(deps, dial_backs, self._is_clock_trusted)

    # --- callbacks -------------------------------------------------------------------------------

    def _is_clock_trusted(self) -> bool:
        return self._server is not None and self._server.is_clock_trusted()

    def _own_clients(self) -> Sequence[FederationClient]:
        return self._memberships.own.clients if self._memberships else ()

    def _dispatch(self, effects: Sequence[ExternalEffect], _: Sequence[LogEntry]) -> None:  # noqa: C901 - one case per effect
        """Dispatch the core's external effects, in order, after their commit."""
        for effect in coalesce_run_updates(effects):
            match effect:
                case ToNode():
                    with contained(self.metrics, "send to a node", node=effect.node):
                        self._dispatch_to_node(effect)
                case RejectNode():
                    self.nodes.reject(effect.node, effect.session_id, effect.run)
                case ToFederation():
                    with contained(self.metrics, "send to the federation"):
                        for membership in self.memberships:
                            membership.send(effect.session_id, effect.message)
                case CloseFederationSession():
                    for membership in self.memberships:
                        membership.disconnect(
                            error(Reason.NOT_LEADER, effect.reason), effect.session_id
                        )
                case ReconnectNodes():
                    self.nodes.close_all(error(Reason.STORE_UNAVAILABLE, effect.reason))
                case UsagePending():
                    for membership in self.memberships:
                        membership.log.wake()
                case WakeProvider(name=name):
                    if name in self._providers:
                        self._providers[name].wake()
                case ImportCheckpoint(run=run):
                    if self._imports is not None:  # The core repeats the request.
                        self._imports.start(run)
                case CircuitBreakerChanged():
                    report_circuit_breaker(self.metrics, effect)
                case HealthChanged():
                    assert self._trail is not None, "audit trail is not created"
                    self._trail.append_later(health_audit_entry(effect))
                case Alarm(kind=kind, message=message, node=node):
                    _log.error(f"ALARM: {kind}", error=message, node=node)
                    self._alarm(kind)
                case _:
                    assert_never(effect)

    def _dispatch_to_node(self, effect: ToNode) -> None:
        if not self._services.defers(effect):
            self._send_to_node(effect)

    def _send_to_node(self, effect: ToNode) -> None:
        self.nodes.send(effect.node, effect.session_id, effect.message)

    def _report_load(self, report: ServiceLoadReport) -> None:
        for client in self._own_clients():
            client.send(client.number, report)

    def _federation_state(self) -> FederationState:
        own = self.memberships.own
        return FederationState(own.clients, own.log.publisher)

    def _is_healthy(self) -> bool:
        return self._commit_loop is not None and self._commit_loop.is_loaded
