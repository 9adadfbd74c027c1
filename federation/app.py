"""Wire the domain, the store and the gRPC servers into a running federation leader.

The store and the core start first, then the server. Shutdown runs in reverse order.
"""

import asyncio
import random
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial

from federation.adapters.assignments import SpecForms
from federation.adapters.dispatcher import Release
from federation.adapters.enrollment import Opened, open_enrollment
from federation.adapters.etcd import seek_session
from federation.adapters.grant_reader import GrantReads
from federation.adapters.keys import Keys, load_keys
from federation.adapters.latencies import read_latencies
from federation.adapters.leadership import ended, extend_leases
from federation.adapters.membership import RegionMembership
from federation.adapters.mirror import Mirror
from federation.adapters.prices import adopt_prices, read_prices
from federation.adapters.relay import Relay
from federation.adapters.replica_locations import read_locations
from federation.adapters.restore.etcd_monitor import EtcdEvidence
from federation.adapters.retention import sweepers
from federation.config import Config
from federation.domain.core import (
    DONE,
    GRANT,
    LIVE,
    REGION,
    FederationCore,
)
from federation.domain.events import PolicyChanged
from federation.domain.regions.registry import RegionRecord
from federation.domain.regions.states import AdmitRegion
from federation.domain.routing.decisions import DECISION
from federation.domain.routing.history_writer import HISTORY
from federation.domain.routing.latency import UNMEASURED
from federation.domain.routing.prices import Prices
from federation.domain.tasks.blobs import BLOB
from federation.domain.tasks.ledger import RESERVATION, SETTLEMENT, SPENT
from federation.server.blob_access import Rights
from federation.server.enrollment.context import Access, Office
from federation.server.enrollment.issuer import Signer
from federation.server.metering.logs import Origins
from federation.server.policy.egress import Egress
from federation.server.policy.ingress import Ingress
from federation.server.policy.store import PolicyBook
from federation.server.region.bans import BanNews
from federation.server.region.latency import FIT_EVERY_S, Distances
from federation.server.region.sessions import Links
from federation.server.region.validation import POLICY
from federation.server.rows import DECODERS
from federation.server.services import Needs, add_enrollment, add_services, open_server
from federation.server.status import add_status
from federation.server.task.event_feed import Changes
from federation.server.task.lists import decode_event
from federation.server.task.reader import Tasks
from intertie.audit.wiring import Auditing
from intertie.billing.prices import SignedPrices
from intertie.blobs.store import BlobStore
from intertie.enrollment.listener import JoinListener
from intertie.enrollment.registry import Registry
from intertie.enrollment.renewal import Renewal, self_renewal
from intertie.enrollment.requests import JoinRequest
from intertie.enrollment.session import Session, remember_incarnation
from intertie.errors import Reason, error
from intertie.etcd.client import EtcdClient
from intertie.model.names import SHARDS
from intertie.model.task import FIRST_EPOCH
from intertie.pki.bans import ETCD, Bans
from intertie.pki.load import IdentityDirectory
from intertie.ports import Clock, IdSource, Now, Store
from intertie.residency import NONE, Policy
from intertie.runtime.application import BaseApplication
from intertie.runtime.commit_loop import CommitLoop
from intertie.runtime.runtime import LoadedRow, LogEntry, Runtime, commit_unconfirmed_error
from intertie.store.codec import encode_body
from intertie.store.open import open_store
from intertie.store.sweeper import Sweeper
from intertie.telemetry.http import TelemetryServer
from intertie.telemetry.logs import logger
from intertie.telemetry.metrics import ATTACHED_REGIONS, BUILD, LIVE_TASKS
from intertie.transport.conditions.etcd import session
from intertie.transport.conditions.service import Source
from intertie.transport.server import Server
from intertie.transport.versions import software
from intertie.wire.tokens import Tokens

STOP_GRACE_S = 2.0
FLUSH_S = 1.0
UNSEEN = frozenset({DONE, GRANT, BLOB, DECISION, HISTORY, RESERVATION, SETTLEMENT, SPENT})
"""Row kinds that are written to the store but not cached in memory."""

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
        beside: Sequence[Source] = (),
    ) -> None:
        super().__init__(config.listen, clock, ids, bans)
        self.config = config
        self._beside = beside
        self._store: Store | None = None
        self._pump: CommitLoop | None = None
        self._server: Server | None = None
        self._door: JoinListener | None = None
        self._telemetry: TelemetryServer | None = None
        self._membership: Session | None = None
        self._region_membership: RegionMembership | None = None
        self._grant_reads: GrantReads | None = None
        self._enrollment: Opened | None = None
        self._book: PolicyBook | None = None
        self._renewal: Renewal | None = None
        self._sweepers: tuple[Sweeper | Auditing, ...] = ()
        self._ban_news: BanNews | None = None
        self._evidence = EtcdEvidence(config.replica)
        self._links = Links(self._alarm)
        self._prices = Prices()
        self._distances = Distances(self._clock, UNMEASURED, config.timing.rtt_max_age)
        self._specs = SpecForms()

    @property
    def join_address(self) -> str:
        """The address of the enrollment listener as host:port, or empty if it is disabled."""
        return self._door.address if self._door is not None else ""

    async def ended(self) -> None:
        """Wait until the commit loop stops or leadership is lost, and raise the cause."""
        assert self._pump is not None, "not started"
        patience_s = self.config.replicas.store_away / 1000 if self.config.is_shared else None
        await ended(self._pump, patience_s)

    async def stop(self) -> None:
        """Stop serving, finish the current commit and close the store. Idempotent."""
        stopping = error(Reason.SHUTTING_DOWN, "The replica is stopping.")
        if self._pump is not None and len(self._links):
            await extend_leases(self._pump)
            await self._links.flushed(FLUSH_S)
        if self._membership is not None:
            await self._membership.stop()
            self._membership = None
        self._links.close_all(stopping)
        if self._server is not None:
            await self._server.stop(STOP_GRACE_S)
        for part in (
            self._door,
            self._telemetry,
            self._ban_news,
            self._evidence,
            self._region_membership,
            self._renewal,
        ):
            if part is not None:
                await part.stop()
        for sweeper in self._sweepers:
            await sweeper.stop()
        if self._book is not None:
            await self._book.close()
            self._book = None
        if self._enrollment is not None:
            await self._enrollment.close()
            self._enrollment = None
        if self._grant_reads is not None:
            await self._grant_reads.stop()
        if self._pump is not None:
            await self._pump.stop()
        if self._store is not None:
            await self._store.close()
        self._server = self._door = self._telemetry = self._pump = self._store = None
        self._ban_news = None
        self._grant_reads = None
        self._sweepers = ()

    async def _start(self) -> None:
        config = self.config
        self._store = await asyncio.to_thread(open_store, config.store_url, shared=config.is_shared)
        keys = load_keys(config.keys, config.trust_domain, self._ids)
        auditing = Auditing(self._store, self._clock, lambda: range(SHARDS), config.audit)
        self._prices = read_prices(config.prices_file, config.region_prices)
        declared = read_latencies(config.latencies_file)
        self._distances = Distances(self._clock, declared, config.timing.rtt_max_age)
        prices = await adopt_prices(self._store, self._prices, keys.statements)
        pump = self._pump = self._make_pump(self._store, keys)
        opened = self._enrollment = await open_enrollment(config, self._store, self.bans)
        self._book = PolicyBook(self._store, opened.ledger, self._clock, self._policy_changed)
        await asyncio.gather(
            pump.start(), self._evidence.start(opened.ledger, keys.tokens, pump.post)
        )
        await self._book.open()
        if isinstance(opened.ledger, EtcdClient):
            self._book.follow(opened.ledger)
            self._publish_membership(opened.ledger)
        origins = Origins(self._regions, config.trust_domain)
        mirror = Mirror(
            self._store,
            self._clock,
            keys.witness,
            origins.keys,
            forked=lambda: self._alarm("log_fork"),
            changed=lambda: self._alarm("log_changed"),
            ahead=config.mirror.ahead,
        )
        await mirror.start()
        tasks = Tasks(pump, self._clock)
        blobs = BlobStore(config.blobs_url, limits=config.blob.as_limits())
        egress = self._egress()
        rights = Rights(pump, tasks, blobs, self._clock, config.blob.keep, egress.may_send)
        await rights.adopt()
        open_one = partial(
            open_server, config, self.bans, self._clock, self._ids, self.metrics, auditing.trail
        )
        self._server = open_one()
        door = self._door = JoinListener(open_one(), config.enrollment.listen, config.replica)
        needs = self._needs(pump, tasks, blobs, rights, keys, mirror, origins, prices, egress)
        add_services(self._server, needs)
        add_status(
            self._server,
            needs,
            state=config.state_dir,
            etcd=config.etcd,
            metrics=self.metrics,
            beside=[
                *(self._beside or [session(config.replica, lambda: self._membership)]),
                door.conditions,
            ],
        )
        auditing.add_to(self._server, Tokens(keys.tokens), "federation", config.trust_domain)
        self.port = self._server.listen(config.listen)
        await self._open_to_joiners(pump, keys, door)
        await self._server.start()
        await door.start()
        self._telemetry = TelemetryServer(self.metrics.registry, lambda: pump.is_loaded)
        self.metrics_port = await self._telemetry.start(config.metrics_port)
        self._measure(pump)
        self._sweep(pump, blobs, rights, auditing)
        self._join()
        _log.info("serving", address=self.address, metrics_port=self.metrics_port)

    def _publish_membership(self, etcd: EtcdClient) -> None:
        ttl_s = self.config.etcd.ttl_seconds
        self._region_membership = RegionMembership(etcd, self._links.incarnations, ttl_s)
        self._region_membership.start()

    def _sweep(
        self, pump: CommitLoop, blobs: BlobStore, rights: Rights, auditing: Auditing
    ) -> None:
        self._sweepers = (
            *sweepers(self.config, pump, blobs, rights.let_go, self._clock),
            Sweeper("coordinates", self._distances.refit, FIT_EVERY_S),
            auditing,
        )
        for sweeper in self._sweepers:
            sweeper.start(self._clock_holds)

    def _clock_holds(self) -> bool:
        return self._server is not None and self._server.clock_holds()

    def _measure(self, pump: CommitLoop) -> None:
        self.metrics.gauge(BUILD, software(), "federation").set(1)
        tasks, regions = self.metrics.gauge(LIVE_TASKS), self.metrics.gauge(ATTACHED_REGIONS)
        tasks.set_function(lambda: pump.runtime.view.count(LIVE))
        regions.set_function(lambda: len(self._links))

    async def _open_to_joiners(self, pump: CommitLoop, keys: Keys, door: JoinListener) -> None:
        """Add EnrollmentService and RegionService, and start renewing this replica's certificate."""
        opened = self._enrollment
        assert opened is not None, "enrollment backend is not open"
        signer = None
        if opened.authority is not None:
            signer = Signer(opened.authority, self._clock)
            self._renewal = self_renewal(
                IdentityDirectory(self.config.identity_path, self.config.trust_domain),
                opened.authority,
                self._clock,
                random.Random(self._ids.token_hex(16)),
                self._clock_holds,
            )
            self._renewal.start()
        office = Office(
            registry=Registry(opened.ledger, self._clock, self.bans),
            bans=opened.bans,
            access=self._access(keys),
            clock=self._clock,
            ids=self._ids,
            record_of=self._record_of,
            signing=signer,
        )

        async def admit(asked: JoinRequest, actor: str) -> None:
            def make(correlation_id: int) -> AdmitRegion:
                return AdmitRegion(
                    correlation_id=correlation_id,
                    region=asked.region,
                    jurisdiction=asked.jurisdiction,
                    actor=actor,
                )

            await pump.call(make)

        assert self._server is not None, "server is not created"
        tasks, tokens = Tasks(pump, self._clock), Tokens(keys.tokens)
        servers = (self._server, door.server)
        add_enrollment(servers, pump, tasks, tokens, office, admit, self._distances)

    def _access(self, keys: Keys) -> Access:
        enrollment = self.config.enrollment
        return Access(
            trust_domain=self.config.trust_domain,
            endpoints=enrollment.endpoints or (self.address,),
            join_endpoints=enrollment.join_endpoints or (self.join_address,),
            grant_keys=(keys.statements.key.public.hex(),),
            witnesses=(keys.witness.key.vkey,),
            price_version=lambda region: self._prices.of(region).version,
        )

    def _record_of(self, region: str) -> RegionRecord | None:
        assert self._pump is not None, "not started"
        record = self._pump.runtime.view.get(REGION, region)
        return record if isinstance(record, RegionRecord) else None

    def _policy_changed(self, policy: Policy) -> None:
        assert self._book is not None, "policy store is not open"
        assert self._pump is not None, "not started"
        self._pump.post(PolicyChanged(policy=policy))
        self._links.tell_all(POLICY, self._book.update())

    def _place_of(self, region: str) -> str:
        record = self._record_of(region)
        return record.jurisdiction if record is not None else ""

    def _join(self) -> None:
        """Register this replica in etcd in the background, if etcd is configured."""
        if not self.config.etcd.endpoints or self.config.is_shared:
            return  # `Replica` owns the etcd session, because a standby needs it too.
        incarnation = self._ids.uuid7()
        self._membership = seek_session(
            self.config,
            self._clock,
            self.bans,
            incarnation,
            earlier=remember_incarnation(self.config.state_dir, incarnation),
            taken=lambda: self._alarm("replica_session_taken"),
        )

    def _make_pump(self, store: Store, keys: Keys) -> CommitLoop:
        reads = self._grant_reads = GrantReads(store, lambda read: pump.post(read))
        reads.start()
        release = Release(
            self._links.send,
            reads.ask,
            keys.statements,
            self._specs,
            lambda effect: self._links.close(effect.region, effect.error),
            self.metrics,
            self._evidence.keep,
        )
        self._changes = Changes(store, lambda: pump.heads, decode_event)

        def released(effects: Sequence[object], logged: Sequence[LogEntry]) -> None:
            self._changes.committed(logged)
            release(effects)

        pump = CommitLoop(
            Runtime(partial(self._make_core, keys.tokens), encode_body, hidden_kinds=UNSEEN),
            store,
            self._clock,
            shards=range(SHARDS),
            decoders=DECODERS,
            release=released,
            before_load=self._begin_anew,
            on_reload=self._changes.wake,
            yields_to_leader=self.config.is_shared,
        )
        return pump

    def _begin_anew(self) -> None:
        """Make all regions reconnect, because a reloaded core has no sessions."""
        self._links.close_all(commit_unconfirmed_error())
        self._evidence.tell_again()

    def _make_core(self, key: bytes, loaded: Iterable[LoadedRow], now: Now) -> FederationCore:
        assert self._pump is not None, "not started"
        return FederationCore(
            loaded,
            now,
            rng=random.Random(self._ids.token_hex(16)),
            timing=self.config.timing.as_values(),
            price_version=self._prices.common.version,
            prices=self._prices,
            latencies=self._distances,
            spec_digest=self._specs.digest,
            policy=self._book.policy if self._book is not None else NONE,
            max_open=self.config.limits.open_tasks_per_project,
            replica=self.config.replica,
            shard_epochs={head.shard: head.epoch for head in self._pump.heads.values()},
            place=self.config.jurisdiction,
            is_shared=self.config.is_shared,
            mark_key=key,
            clock_holds=self._clock_holds,
        )

    def _regions(self) -> Iterator[RegionRecord]:
        assert self._pump is not None, "not started"
        values = self._pump.runtime.view.values(REGION)
        return (value for value in values if isinstance(value, RegionRecord))

    def _egress(self) -> Egress:
        book = self._book
        assert book is not None, "policy store is not open"
        config = self.config
        return Egress(
            relay=config.jurisdiction,
            readers=config.readers,
            policy=lambda: book.policy,
            place_of=self._place_of,
            clock=self._clock,
            link_passed_by=self._links.passed_by,
        )

    def _needs(
        self,
        pump: CommitLoop,
        tasks: Tasks,
        blobs: BlobStore,
        rights: Rights,
        keys: Keys,
        mirror: Mirror,
        origins: Origins,
        prices: Mapping[str, SignedPrices],
        egress: Egress,
    ) -> Needs:
        relay, book = Relay(self._links.send), self._book
        in_etcd = bool(self.config.etcd.endpoints)
        self._ban_news = BanNews(
            self.bans,
            self._links,
            self.config.trust_domain,
            is_known=lambda: not in_etcd or self.bans.knows(ETCD),
        )
        assert book is not None, "policy store is not open"
        return Needs(
            pump=pump,
            tasks=tasks,
            clock=self._clock,
            ids=self._ids,
            changes=self._changes,
            links=self._links,
            relay=relay,
            answered=relay.answered,
            blobs=blobs,
            rights=rights,
            tokens=Tokens(keys.tokens),
            principal_of=lambda identity: keys.principal_of(str(identity)),
            logs=mirror,
            origins=origins,
            prices=prices,
            held_prices=self._prices,
            signer=keys.statements,
            witness=keys.witness.key,
            replica=self.config.replica,
            generation=FIRST_EPOCH.generation,
            book=book,
            egress=egress,
            ingress=Ingress(
                replicas=partial(read_locations, pump.store, self.config),
                submitters=self.config.readers,
                regions=lambda: tasks.core.router.places,
                policy=lambda: book.policy,
                clock=self._clock,
            ),
            trust_domain=self.config.trust_domain,
            silence_s=self.config.timing.unknown_after / 1000,
            distances=self._distances,
            bans=self._ban_news,
        )
