"""Wire the domain, the store and the gRPC servers into a running federation leader.

The store and the core start first, then the server. Shutdown runs in reverse order.
"""

import asyncio
import random
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from federation.adapters.assignments import SpecCache
from federation.adapters.dispatcher import EffectDispatcher
from federation.adapters.enrollment import EnrollmentBackend, open_enrollment
from federation.adapters.etcd import Compactor, start_etcd_session
from federation.adapters.grant_reader import GrantReader
from federation.adapters.keys import Keys, load_keys
from federation.adapters.latencies import read_latencies
from federation.adapters.leadership import extend_leases, wait_stopped
from federation.adapters.membership import RegionMembership
from federation.adapters.mirror import Mirror
from federation.adapters.prices import read_prices, register_prices
from federation.adapters.relay import Relay
from federation.adapters.replica_locations import read_locations
from federation.adapters.replica_session import ReplicaSession, remember_incarnation
from federation.adapters.restore.etcd_monitor import EtcdMonitor
from federation.adapters.restore.new_generation import finish_restore
from federation.adapters.retention import RESEND_DELETIONS_S, make_sweepers, resend_deletions
from federation.adapters.scaler_training import TRAINING_PAUSE_S, train_next
from federation.config import RTT_MAX_AGE_MS, Config
from federation.domain.bulkhead import origin_of, replacement_for
from federation.domain.core import FederationCore
from federation.domain.effects import ExternalEffect
from federation.domain.events import AdmitRegion, PolicyChanged, WeightsChanged
from federation.domain.membership.registry import RegionRecord
from federation.domain.restore.generation import GENERATION, GENERATION_KEY, Generation
from federation.domain.routing.latency import UNMEASURED
from federation.domain.routing.prices import Prices
from federation.domain.rows import LIVE, REGION
from federation.server.billing.closing import Issuer
from federation.server.billing.feed.expiry import FeedExpiry
from federation.server.billing.feed.publisher import FeedPublisher
from federation.server.billing.keys import ACTIVATION_INTERVAL_S, KeyServicer
from federation.server.billing.metering.archiver import Archiver
from federation.server.billing.metering.billing import RATING_INTERVAL_S, Billing
from federation.server.billing.metering.grants import Grants
from federation.server.billing.metering.logs import LogCatalog
from federation.server.billing.signing_keys import SigningKeys
from federation.server.blob_access import FederationBlobAccess
from federation.server.catalog_reader import CatalogReader
from federation.server.enrollment.context import EnrollmentContext, MemberAccess
from federation.server.enrollment.credentials import CredentialStore
from federation.server.enrollment.issuer import CertificateIssuer
from federation.server.etcd_conditions import session
from federation.server.metrics import CREDENTIALS_INTERVAL_S, FederationMetrics
from federation.server.notifications import Notifier
from federation.server.policy.egress import FederationEgress, UserLocations
from federation.server.policy.ingress import Ingress
from federation.server.policy.store import PolicyStore
from federation.server.region.bans import BanPublisher
from federation.server.region.latency import FIT_INTERVAL_S, LatencyTracker
from federation.server.region.probes import AddressProbes, tls_probe
from federation.server.region.sessions import RegionSessions
from federation.server.rows import DECODERS, UNCACHED_KINDS
from federation.server.secrets import Secrets
from federation.server.services import ServiceDeps, add_enrollment, add_services, open_server
from federation.server.snapshot import FederationSnapshots
from federation.server.spending import SPENDING_INTERVAL_S, SpendingReader
from federation.server.status import add_status, spending_service_accounts
from federation.server.task.event_feed import EventFeed
from federation.server.task.filters import live_index_terms
from federation.server.task.lists import decode_event
from federation.server.task.payloads import rank_regions
from federation.server.task.reader import TaskReader
from intertie.base.codec import encode_body
from intertie.base.interfaces import Clock, IdSource, Now
from intertie.base.logs import logger
from intertie.billing.charges.rater import Rater
from intertie.billing.charges.store import ChargeStore
from intertie.billing.pricing.prices import PriceList, SignedPrices
from intertie.errors import Reason, error
from intertie.identity.load import IdentityDirectory
from intertie.identity.requests import JoinRequest
from intertie.model.names import SHARDS
from intertie.model.restore import RestorePause
from intertie.model.task import FIRST_EPOCH
from intertie.rules.residency import EMPTY_POLICY, Policy
from intertie.rules.scheduling.order import OrderPolicy
from intertie.transport.renewal import Renewal, self_renewal
from intertie.transport.versions import software
from serverlib.audit.wiring import Auditing
from serverlib.blobs.archive import Archive
from serverlib.blobs.references import References
from serverlib.blobs.scrub import Scrubber
from serverlib.blobs.store import BlobStore
from serverlib.config import SCRUB_BYTES_PER_S, SCRUB_INTERVAL_MS
from serverlib.console.sessions import ConsoleSessions
from serverlib.enrollment.ca_directory import CaDirectory
from serverlib.enrollment.listener import JoinListener
from serverlib.enrollment.registry import Registry
from serverlib.etcd.client import EtcdClient
from serverlib.gate.gate import ChangeGate
from serverlib.gate.settings import RuntimeSettings
from serverlib.gate.store import GateStore
from serverlib.identity.bans import ETCD, Bans
from serverlib.identity.peer_check import PeerCheck
from serverlib.model.store import Store
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.conditions.service import Source
from serverlib.rpc.server import Server
from serverlib.runtime.application import BaseApplication
from serverlib.runtime.bulkhead import CoreBulkhead
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.runtime import LoadedRow, LogEntry, Runtime, commit_unconfirmed_error
from serverlib.store.backup.schedule import BackupSchedule
from serverlib.store.charges import open_charge_store
from serverlib.store.erase import FINISH_INTERVAL_S, RowEraser
from serverlib.store.open import open_store
from serverlib.store.owner import claim_store
from serverlib.store.ownership import claim_directory
from serverlib.store.sweeper import Sweeper
from serverlib.telemetry.alarms import INPUT_REPLACED, INTERNAL_ERROR
from serverlib.telemetry.http import TelemetryServer
from serverlib.telemetry.metrics import BUILD
from serverlib.wire.tokens import Tokens

if TYPE_CHECKING:
    from serverlib.console.server import ConsoleServer

STOP_GRACE_S = 2.0
FLUSH_S = 1.0

ARCHIVE_INTERVAL_S = 3_600.0

_log = logger(__name__)


class Application(BaseApplication):
    """A replica that owns all shards: the only replica, or the leader (see `federation.replica`).

    `replica_conditions` adds status conditions when there are several replicas.
    """

    def __init__(
        self,
        config: Config,
        *,
        clock: Clock | None = None,
        ids: IdSource | None = None,
        bans: Bans | None = None,
        replica_conditions: Sequence[Source] = (),
    ) -> None:
        super().__init__(config.listen, clock, ids, bans)
        self.config = config
        self._replica_conditions = replica_conditions
        self._store: Store | None = None
        self._charges: ChargeStore | None = None
        self._commit_loop: CommitLoop | None = None
        self._server: Server | None = None
        self._join_listener: JoinListener | None = None
        self._console: ConsoleServer | None = None
        self._telemetry: TelemetryServer | None = None
        self._etcd_session: ReplicaSession | None = None
        self._region_membership: RegionMembership | None = None
        self._grant_reader: GrantReader | None = None
        self._catalog_reader: CatalogReader | None = None
        self._enrollment_backend: EnrollmentBackend | None = None
        self._policies: PolicyStore | None = None
        self._renewal: Renewal | None = None
        self._sweepers: tuple[Sweeper | Auditing | AddressProbes | Notifier, ...] = ()
        self._ban_publisher: BanPublisher | None = None
        self._etcd_monitor = EtcdMonitor(config.replica)
        self._sessions = RegionSessions(self._alarm)
        self._exporter = FederationMetrics(self.metrics, self._clock, self._sessions)
        self._prices = Prices()
        self._latencies = LatencyTracker(self._clock, UNMEASURED, RTT_MAX_AGE_MS)
        self._specs = SpecCache()
        self._eraser = RowEraser(config.store_url)
        self._backups = BackupSchedule(config, self._clock, self.metrics)
        self._archive = Archive(config.archive.url) if config.archive.url else None

    @property
    def join_address(self) -> str:
        """The address of the enrollment listener as host:port, or empty if it is disabled."""
        return self._join_listener.address if self._join_listener is not None else ""

    async def ended(self) -> None:
        """Wait until the commit loop stops or leadership is lost, and raise the cause."""
        assert self._commit_loop is not None, "not started"
        store_timeout_s = (
            self.config.replicas.store_timeout / 1000 if self.config.is_shared else None
        )
        await wait_stopped(self._commit_loop, store_timeout_s)

    async def stop(self) -> None:
        """Stop serving, finish the current commit and close the store. Idempotent."""
        stopping = error(Reason.SHUTTING_DOWN, "The replica is stopping.")
        if self._commit_loop is not None and len(self._sessions):
            await extend_leases(self._commit_loop)
            await self._sessions.flush(FLUSH_S)
        if self._etcd_session is not None:
            await self._etcd_session.stop()
            self._etcd_session = None
        self._sessions.close_all(stopping)
        if self._server is not None:
            await self._server.stop(STOP_GRACE_S)
        for part in (
            self._console,
            self._join_listener,
            self._telemetry,
            self._ban_publisher,
            self._etcd_monitor,
            self._region_membership,
            self._renewal,
            self._backups,
        ):
            if part is not None:
                await part.stop()
        for sweeper in self._sweepers:
            await sweeper.stop()
        await self._eraser.wait_until_idle()
        if self._policies is not None:
            await self._policies.close()
            self._policies = None
        if self._enrollment_backend is not None:
            await self._enrollment_backend.close()
            self._enrollment_backend = None
        for reader in [each for each in (self._grant_reader, self._catalog_reader) if each]:
            await reader.stop()
        if self._commit_loop is not None:
            await self._commit_loop.stop()
        for store in (each for each in (self._charges, self._store) if each is not None):
            await store.close()
        self._server = self._join_listener = self._telemetry = self._ban_publisher = None
        self._commit_loop = self._store = self._charges = self._grant_reader = None
        self._sweepers = ()

    async def _open_blobs(self) -> BlobStore:
        config = self.config
        blobs = BlobStore(
            config.blobs_url, staging=config.uploads_path, limits=config.blob.as_limits()
        )
        await blobs.claim(f"federation of {config.trust_domain}", config.state_dir)
        return blobs

    async def _load_uploads(
        self, references: References, tasks: TaskReader, egress: FederationEgress
    ) -> FederationBlobAccess:
        settings = self.config.blob
        scrubber = Scrubber(references, SCRUB_INTERVAL_MS, SCRUB_BYTES_PER_S)
        await references.load()
        await scrubber.load()
        return FederationBlobAccess(
            references, scrubber, tasks, settings.retention, egress.may_send, settings.home_projects
        )

    async def _start(self) -> None:
        config = self.config
        keys = await self._open_state()
        assert self._store is not None, "store is not open"
        auditing = Auditing(self._store, self._clock, lambda: range(SHARDS), config.audit)
        self._prices = read_prices(config.prices_file, config.region_prices, config.currency)
        declared = read_latencies(config.latencies_file)
        self._latencies = LatencyTracker(self._clock, declared, RTT_MAX_AGE_MS)
        ceiling = config.price_ceiling.as_ceiling()
        prices = await register_prices(self._store, self._prices, keys.statements, ceiling)
        commit_loop = self._commit_loop = await self._make_commit_loop(self._store, keys)
        backend = self._enrollment_backend = await open_enrollment(config, self._store, self.bans)
        self._policies = PolicyStore(
            self._store, backend.ledger, self._clock, self._on_policy_change
        )
        await asyncio.gather(
            commit_loop.start(),
            self._etcd_monitor.start(backend.ledger, keys.tokens, commit_loop.post),
        )
        await self._policies.open()
        if isinstance(backend.ledger, EtcdClient):
            self._policies.watch(backend.ledger)
            self._publish_membership(backend.ledger)
        origins, mirror = await self._open_logs(self._store, keys)
        self._charges = await open_charge_store(config.store_url)
        await self._charges.set_terms(config.settlement.as_terms())
        tasks = TaskReader(commit_loop, self._clock)
        claim_directory("state_dir", config.state_dir, "federation", ("uploads",))
        blobs = await self._open_blobs()
        references = References(self._store, lambda: commit_loop.heads[0].epoch, blobs, self._clock)
        egress = self._egress(tasks)
        blob_access = await self._load_uploads(references, tasks, egress)
        new_server = partial(
            open_server, config, self.bans, self._clock, self._ids, self.metrics, auditing.trail
        )
        self._server = new_server(partial(tasks.request_rate, config.quotas.requests_per_second))
        join_listener = self._join_listener = JoinListener(
            new_server(), config.enrollment.listen, config.replica
        )
        deps = self._make_deps(
            commit_loop, tasks, blob_access, keys, mirror, origins, prices, egress
        )
        add_services(self._server, deps, auditing.trail)
        self._add_key_service(self._server, tasks)
        self._add_status(self._server, deps, join_listener)
        auditing.add_to(self._server, Tokens(keys.tokens), "federation", config.trust_domain)
        self.port = self._server.listen(config.listen)
        await self._add_enrollment(deps, keys, join_listener, auditing.trail)
        self._add_console(self._server, deps.tasks, deps.enrollments)
        await self._server.start()
        await join_listener.start()
        self._telemetry = TelemetryServer(self.metrics.registry, lambda: commit_loop.is_loaded)
        self.metrics_port = await self._telemetry.start(config.metrics_port, config.metrics_host)
        self._register_metrics(commit_loop)
        self._start_sweepers(deps, auditing)
        self._start_etcd_session()
        _log.info("serving", address=self.address, metrics_port=self.metrics_port)

    async def _open_logs(self, store: Store, keys: Keys) -> tuple[LogCatalog, Mirror]:
        origins = LogCatalog(
            self._regions,
            self._find_region,
            self.config.trust_domain,
            keys.witness,
            lambda: self._signing_keys.successions.texts,
        )
        mirror = Mirror(
            store,
            self._clock,
            keys.witness,
            origins.keys,
            on_fork=lambda: self._alarm("log_fork"),
            on_corruption=lambda: self._alarm("log_changed"),
            archive=self._archive,
        )
        await mirror.start()
        return origins, mirror

    async def _open_state(self) -> Keys:
        """Open the store and load the keys, which must belong together."""
        config = self.config
        await finish_restore(config)
        self._store = await asyncio.to_thread(open_store, config.store_url, shared=config.is_shared)
        keys = load_keys(config.keys, config.trust_domain, self._ids)
        await claim_store(self._store, keys.statements.key.public)
        self._signing_keys = SigningKeys(
            self._store, keys.first, keys.statements, keys.witness, keys.secrets, self._ids
        )
        await self._signing_keys.load()
        return keys

    def _add_console(self, server: Server, tasks: TaskReader, registry: Registry) -> None:
        check = PeerCheck(self.config.trust_domain, self.bans)
        sessions = ConsoleSessions(registry, check, self._clock, self._ids)
        sessions.add_to(server)
        if self.config.console.listen:
            from federation.console.site import make_site  # slow to import
            from serverlib.console.server import ConsoleServer

            site = make_site(self.config.oidc, sessions, server, self._clock, lambda: tasks.core)
            self._console = ConsoleServer(self.config.console, site, sessions, server, self._clock)

    def _add_key_service(self, server: Server, tasks: TaskReader) -> None:
        self._key_service = KeyServicer(
            self._signing_keys,
            lambda: tasks.core.registry.records.values(),
            generation=lambda: tasks.core.generations.current.number,
            is_connected=lambda region: self._sessions.get(region) is not None,
            roots_pem=lambda: server.identity.current.trust_pem,
        )
        self._key_service.add_to(server)

    def _add_status(self, server: Server, deps: ServiceDeps, join_listener: JoinListener) -> None:
        config = self.config
        add_status(
            server,
            deps,
            backups=self._backups,
            etcd=config.etcd,
            metrics=self.metrics,
            extra_sources=[
                *(
                    self._replica_conditions
                    or [session(config.replica, lambda: self._etcd_session)]
                ),
                join_listener.conditions,
                partial(self._key_service.conditions, config.replica),
                spending_service_accounts(
                    config.replica, config.trust_domain, lambda: self._exporter.credentials
                ),
            ],
        )

    def _publish_membership(self, etcd: EtcdClient) -> None:
        ttl_s = self.config.etcd.ttl_seconds
        self._region_membership = RegionMembership(etcd, self._sessions.incarnations, ttl_s)
        self._region_membership.start()

    def _start_sweepers(self, deps: ServiceDeps, auditing: Auditing) -> None:
        commit_loop = deps.commit_loop
        resend = partial(resend_deletions, commit_loop, self._sessions.send)
        train = partial(train_next, lambda: deps.tasks.core.scalers, commit_loop.post)
        self._sweepers = (
            *make_sweepers(self.config, commit_loop, self._clock),
            Sweeper("blobs", deps.blob_access.sweep, self.config.blob.gc_interval / 1000),
            *deps.blob_access.scrubber.sweepers,
            Sweeper("secrets of tasks", deps.secrets.sweep),
            Sweeper("deletions at regions", resend, RESEND_DELETIONS_S),
            Sweeper("coordinates", self._latencies.refit, FIT_INTERVAL_S),
            Sweeper("scaler training", train, TRAINING_PAUSE_S),
            Sweeper("rating", deps.billing.sweep, RATING_INTERVAL_S),
            Sweeper("key rotation", self._key_service.activate, ACTIVATION_INTERVAL_S),
            Sweeper("spending", deps.spending.sweep, SPENDING_INTERVAL_S),
            Sweeper("credential metrics", self._exporter.read_credentials, CREDENTIALS_INTERVAL_S),
            auditing,
            deps.probes,
            deps.notifier,
        )
        if self._archive is not None:
            self._sweepers += (Sweeper("closed periods", deps.archiver.run, ARCHIVE_INTERVAL_S),)
        backend, interval_s = self._enrollment_backend, self.config.etcd.compact_interval / 1000
        if backend is not None and isinstance(backend.ledger, EtcdClient) and interval_s:
            self._sweepers += (
                Sweeper("etcd history", Compactor(backend.ledger).sweep, interval_s),
            )
        for sweeper in self._sweepers:
            sweeper.start(self._is_clock_trusted)
        erasing = Sweeper("deleted rows", self._eraser.finish, FINISH_INTERVAL_S)
        self._sweepers += (erasing,)
        erasing.start()  # It needs no trusted clock.
        self._backups.start()

    def _is_clock_trusted(self) -> bool:
        return self._server is not None and self._server.is_clock_trusted()

    def _register_metrics(self, commit_loop: CommitLoop) -> None:
        self.metrics.gauge(BUILD, software(), "federation").set(1)
        self.metrics.on_scrape(partial(self._exporter.samples, commit_loop))

    async def _add_enrollment(
        self, deps: ServiceDeps, keys: Keys, join_listener: JoinListener, trail: AuditTrail
    ) -> None:
        """Add EnrollmentService and RegionService, and start certificate renewal."""
        backend = self._enrollment_backend
        assert backend is not None, "enrollment backend is not open"
        signer, settings = None, self.config.enrollment
        if backend.authority is not None and settings.ca_dir is not None:
            ca = CaDirectory(settings.ca_dir, backend.authority, self._clock, trail.append_later)
            signer = CertificateIssuer(ca.current, self._clock)
            self._renewal = self_renewal(
                IdentityDirectory(self.config.identity_path, self.config.trust_domain),
                ca.current,
                self._clock,
                random.Random(self._ids.token_hex(16)),
                self._is_clock_trusted,
            )
            self._renewal.start()
        enrollment = EnrollmentContext(
            registry=Registry(backend.ledger, self._clock, self.bans, self._restore_pause),
            bans=backend.bans,
            access=self._access(keys),
            clock=self._clock,
            ids=self._ids,
            record_of=self._record_of,
            max_offline_ms=settings.max_offline,
            audit=trail.append_later,
            ca=signer,
        )

        self._exporter.credentials = CredentialStore(enrollment)

        async def admit(request: JoinRequest, actor: str) -> None:
            def make_event(correlation_id: int) -> AdmitRegion:
                return AdmitRegion(
                    correlation_id=correlation_id,
                    region=request.region,
                    jurisdiction=request.jurisdiction,
                    actor=actor,
                )

            await deps.commit_loop.call(make_event)

        assert self._server is not None, "server is not created"
        servers = (self._server, join_listener.server)
        add_enrollment(servers, deps, enrollment, admit, self.config.oidc)

    def _access(self, keys: Keys) -> MemberAccess:
        def prices() -> Prices:
            assert self._commit_loop is not None, "not started"
            return TaskReader(self._commit_loop, self._clock).core.router.prices

        enrollment = self.config.enrollment
        return MemberAccess(
            trust_domain=self.config.trust_domain,
            endpoints=enrollment.endpoints or (self.address,),
            join_endpoints=enrollment.join_endpoints or (self.join_address,),
            grant_keys=lambda: [key.public.hex() for key in keys.statements.trusted],
            witnesses=lambda: [key.vkey for key in keys.witness.trusted],
            tariff=lambda region: prices().of(region) if region else prices().common,
        )

    def _restore_pause(self) -> RestorePause:
        assert self._commit_loop is not None, "the commit loop starts before the listeners"
        generation = self._commit_loop.runtime.view.get(GENERATION, GENERATION_KEY)
        return generation.pause if isinstance(generation, Generation) else RestorePause()

    def _record_of(self, region: str) -> RegionRecord | None:
        assert self._commit_loop is not None, "not started"
        record = self._commit_loop.runtime.view.get(REGION, region)
        return record if isinstance(record, RegionRecord) else None

    def _on_policy_change(self, policy: Policy) -> None:
        assert self._policies is not None, "policy store is not open"
        assert self._commit_loop is not None, "not started"
        self._commit_loop.post(PolicyChanged(policy=policy))
        self._sessions.broadcast(self._policies.update_message())

    def _jurisdiction_of(self, region: str) -> str:
        record = self._record_of(region)
        return record.jurisdiction if record is not None else ""

    def _start_etcd_session(self) -> None:
        """Register this replica in etcd in the background, if etcd is configured."""
        if not self.config.etcd.endpoints or self.config.is_shared:
            return  # `Replica` owns the etcd session, because a standby needs it too.
        incarnation = self._ids.uuid7()
        self._etcd_session = start_etcd_session(
            self.config,
            self._clock,
            self.bans,
            incarnation,
            earlier=remember_incarnation(self.config.state_dir, incarnation),
            on_taken=lambda: self._alarm("replica_session_taken"),
        )

    def _on_settings_change(self, config: Config) -> None:
        if self._commit_loop is not None:
            self._commit_loop.post(WeightsChanged(config.router.as_weights()))

    async def _make_commit_loop(self, store: Store, keys: Keys) -> CommitLoop:
        self._settings = RuntimeSettings(
            GateStore(store), self.config, ("router",), self._on_settings_change
        )
        await self._settings.load()
        reader = self._grant_reader = GrantReader(store, lambda read: commit_loop.post(read))
        reader.start()
        catalog = self._catalog_reader = CatalogReader(lambda: commit_loop)
        dispatch = EffectDispatcher(
            self._sessions.send,
            reader.enqueue,
            keys.statements,
            self._specs,
            lambda effect: self._sessions.close(effect.region, effect.error),
            self.metrics,
            self._etcd_monitor.save_mark,
            catalog.start,
        )
        self._event_feed = EventFeed(store, lambda: commit_loop.heads, decode_event)

        def on_commit(effects: Sequence[ExternalEffect], logged: Sequence[LogEntry]) -> None:
            self._event_feed.on_commit(logged)
            dispatch(effects)

        commit_loop: CommitLoop = CommitLoop(
            Runtime(
                partial(self._make_core, keys.tokens),
                encode_body,
                hidden_kinds=UNCACHED_KINDS,
                indexes={LIVE: live_index_terms},
                bulkhead=CoreBulkhead(origin_of, replacement_for),
            ),
            store,
            self._clock,
            shards=range(SHARDS),
            decoders=DECODERS,
            release=on_commit,
            before_load=self._on_reload,
            on_reload=self._event_feed.wake,
            on_contained=partial(self._alarm, INTERNAL_ERROR),
            on_replaced=partial(self._alarm, INPUT_REPLACED),
            yields_to_leader=self.config.is_shared,
        )
        return commit_loop

    def _on_reload(self) -> None:
        """Make all regions reconnect, because a reloaded core has no sessions."""
        self._sessions.close_all(commit_unconfirmed_error())
        self._etcd_monitor.resend()

    def _make_core(self, key: bytes, loaded: Iterable[LoadedRow], now: Now) -> FederationCore:
        assert self._commit_loop is not None, "not started"
        core = FederationCore(
            loaded,
            now,
            rng=random.Random(self._ids.token_hex(16)),
            timing=self.config.timing.as_timing(),
            price_version=self._prices.common.version,
            prices=self._prices,
            ceiling=self.config.price_ceiling.as_ceiling(),
            latencies=self._latencies,
            spec_digest=self._specs.digest,
            policy=self._policies.policy if self._policies is not None else EMPTY_POLICY,
            default_quotas=self.config.quotas.as_quotas(),
            replica=self.config.replica,
            shard_epochs={head.shard: head.epoch for head in self._commit_loop.heads.values()},
            place=self.config.jurisdiction,
            is_shared=self.config.is_shared,
            mark_key=key,
            order=OrderPolicy(
                mode=self.config.queue.order, usage_half_life_ms=self.config.queue.usage_half_life
            ),
            default_max_priority=self.config.queue.default_max_priority,
            is_clock_confirmed=self._is_clock_trusted,
        )
        core.router.weights = self._settings.config.router.as_weights()
        core.tasks.watch(self._exporter.on_task_change)
        return core

    def _regions(self) -> Iterator[RegionRecord]:
        assert self._commit_loop is not None, "not started"
        values = self._commit_loop.runtime.view.values(REGION)
        return (value for value in values if isinstance(value, RegionRecord))

    def _find_region(self, region: str) -> RegionRecord | None:
        assert self._commit_loop is not None, "not started"
        record = self._commit_loop.runtime.view.get(REGION, region)
        return record if isinstance(record, RegionRecord) else None

    def _egress(self, tasks: TaskReader) -> FederationEgress:
        policies = self._policies
        assert policies is not None, "policy store is not open"
        config = self.config
        return FederationEgress(
            relay=config.jurisdiction,
            readers=UserLocations(config.readers, lambda id_: tasks.core.projects.location(id_)),
            policy=lambda: policies.policy,
            jurisdiction_of=self._jurisdiction_of,
            clock=self._clock,
            session_forwarded_by=self._sessions.forwarded_by,
        )

    def _make_billing(
        self,
        tasks: TaskReader,
        keys: Keys,
        mirror: Mirror,
        grants: Grants,
        prices: Mapping[str, SignedPrices],
    ) -> Billing:
        charges, clock = self._charges, self._clock
        assert charges is not None, "charge store is not open"

        def is_synced(record: RegionRecord) -> bool:
            is_resynced = record.resynced_generation >= tasks.core.generations.current.number
            return is_resynced and self._sessions.get(record.id) is not None

        def tariff(version: str) -> PriceList | None:
            return prices[version].prices if version in prices else None

        rater = Rater(charges, grants.find, tariff, clock)
        issuer = Issuer(
            self.config.trust_domain,
            keys.statements,
            lambda payer: tasks.core.accounts.get(payer),
            lambda: tasks.core.generations.current.since_ms,
        )
        return Billing(
            charges,
            FeedPublisher.attach(charges, clock, issuer.restored_ms),
            rater,
            mirror,
            self._regions,
            is_synced,
            issuer,
            clock,
            lambda: tasks.core.generations.check_writable(),
        )

    def _make_ban_publisher(self) -> BanPublisher:
        in_etcd = bool(self.config.etcd.endpoints)
        return BanPublisher(
            self.bans,
            self._sessions,
            self.config.trust_domain,
            is_loaded=lambda: not in_etcd or self.bans.has_source(ETCD),
        )

    def _make_probes(self) -> AddressProbes:
        assert self._server is not None, "server is not created"
        interval_s = self.config.timing.probe_interval / 1000
        return AddressProbes(self._sessions, tls_probe(self._server.identity), interval_s)

    def _make_ingress(
        self,
        commit_loop: CommitLoop,
        tasks: TaskReader,
        egress: FederationEgress,
        is_gateway_down: Callable[[str], bool],
    ) -> Ingress:
        policies = self._policies
        assert policies is not None, "policy store is not open"
        return Ingress(
            replicas=partial(read_locations, commit_loop.store, self.config),
            submitters=egress.readers,
            regions=lambda: tasks.core.router.places,
            ranked=lambda project, spec: rank_regions(tasks.core, project, spec, self._clock.now()),
            is_gateway_down=is_gateway_down,
            is_gone=lambda region: tasks.core.copies.regions.is_gone(region),
            policy=lambda: policies.policy,
            clock=self._clock,
        )

    def _make_deps(
        self,
        commit_loop: CommitLoop,
        tasks: TaskReader,
        blob_access: FederationBlobAccess,
        keys: Keys,
        mirror: Mirror,
        origins: LogCatalog,
        prices: dict[str, SignedPrices],
        egress: FederationEgress,
    ) -> ServiceDeps:
        relay, policies = Relay(self._sessions.send), self._policies
        self._ban_publisher = self._make_ban_publisher()
        assert policies is not None, "policy store is not open"
        assert self._enrollment_backend is not None, "enrollment backend is not open"
        probes = self._make_probes()
        ingress = self._make_ingress(commit_loop, tasks, egress, probes.is_gateway_down)
        grants = Grants(commit_loop.store, keys.statements, self._clock, self._archive)
        billing = self._make_billing(tasks, keys, mirror, grants, prices)
        expiry = FeedExpiry(billing.feed, billing.issuer, self._clock, self.config.retention.feed)
        archiver = Archiver(
            self._archive, mirror, origins, grants, prices, expiry, lambda: commit_loop.heads
        )
        snapshots = FederationSnapshots(commit_loop, tasks, self._clock)
        return ServiceDeps(
            commit_loop=commit_loop,
            tasks=tasks,
            clock=self._clock,
            ids=self._ids,
            event_feed=self._event_feed,
            sessions=self._sessions,
            relay=relay,
            on_chunk=relay.on_response,
            blob_access=blob_access,
            tokens=Tokens(keys.tokens),
            principal_of=lambda identity: keys.principal_of(str(identity)),
            logs=mirror,
            origins=origins,
            enrollments=Registry(self._enrollment_backend.ledger, self._clock, self.bans),
            billing=billing,
            spending=SpendingReader(commit_loop, tasks, billing, self._clock),
            notifier=Notifier(
                commit_loop, self.config.notifications, self.config.network, keys.secrets
            ),
            snapshots=snapshots,
            settings=self._settings,
            gate=ChangeGate(self._settings.store, snapshots.capture, self.config.gate, self._clock),
            prices=prices,
            ceiling=self.config.price_ceiling.as_ceiling(),
            allow_simulated_devices=self.config.allow_simulated_devices,
            signer=keys.statements,
            grants=grants,
            archiver=archiver,
            replica=self.config.replica,
            generation=FIRST_EPOCH.generation,
            policies=policies,
            egress=egress,
            ingress=ingress,
            scrub=self._eraser.erase,
            secrets=Secrets(commit_loop, tasks, ingress, keys.secrets, self._clock),
            trust_domain=self.config.trust_domain,
            idle_timeout_s=self.config.timing.session_timeout / 1000,
            latencies=self._latencies,
            probes=probes,
            bans=self._ban_publisher,
        )
