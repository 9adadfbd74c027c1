"""A replica in a highly available federation, which alternates between standby and leader.

    start -> standby --(acquires the leader key in etcd)--> leader
                ^---------(fenced, or loses the key)----------+

A standby forwards every call to the leader (`federation.server.standby`). The leader runs an
`Application`, which increments the epochs of all shards before it reads them. The store therefore
rejects late writes of the previous leader. The new leader waits for outstanding leases to expire,
as after a restart (docs/internals/guarantees.md).

The election state machine in the domain decides each step. This module executes the steps.
"""

import asyncio
import random
from collections.abc import Sequence

from federation.adapters.election import LeaderElector
from federation.adapters.enrollment import read_authority
from federation.adapters.etcd import connect_etcd, start_etcd_session
from federation.adapters.keys import load_keys
from federation.adapters.replica_locations import register_location
from federation.adapters.replica_session import ReplicaSession, remember_incarnation
from federation.adapters.restore.new_generation import finish_restore
from federation.app import Application
from federation.config import Config
from federation.domain.election import (
    Campaign,
    Deposed,
    Event,
    ReadKey,
    Ready,
    Serve,
    StandBy,
    Step,
    StoreUnavailable,
)
from federation.server.etcd_conditions import session
from federation.server.services import open_server
from federation.server.standby.forwarding import Forwarder
from federation.server.standby.replicas import replica_conditions, session_body
from intertie.base.background import cancel_and_wait, wait_first
from intertie.base.clock import SystemClock, SystemIds
from intertie.base.interfaces import Clock, FencedError, IdSource, StoreUnavailableError
from intertie.base.logs import logger
from intertie.errors import InfrastructureError, Reason
from intertie.identity.authority import Authority
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import federation_dns_name
from intertie.transport.renewal import Renewal, self_renewal
from intertie.transport.versions import software
from serverlib.enrollment.ca_directory import CaDirectory
from serverlib.etcd.client import EtcdClient
from serverlib.identity.bans import Bans
from serverlib.model.store import Store
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.channels import monitored_channels
from serverlib.rpc.conditions.service import Source
from serverlib.rpc.log import AuditLog
from serverlib.store.lock import StateDirLock
from serverlib.store.open import open_store
from serverlib.store.owner import claim_store
from serverlib.telemetry.http import TelemetryServer
from serverlib.telemetry.metrics import ALARMS, BUILD, LEADER
from serverlib.telemetry.registry import Metrics

STOP_GRACE_S = 2.0
"""Grace period for forwarded calls when a standby becomes the leader. Callers only need to receive
a retryable error.
"""

_log = logger(__name__)


class FederationReplica:
    """Runs a standby or an `Application`, depending on the election. Implements `Service`."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.bans = Bans()
        self.application: Application | None = None
        self._clock = SystemClock()
        self._ids = SystemIds()
        self._ports: dict[str, object] = {}
        self._lock: StateDirLock | None = None
        self._store: Store | None = None
        self._session: ReplicaSession | None = None
        self._client: EtcdClient | None = None
        self._elector: LeaderElector | None = None
        self._standby: _Standby | None = None
        self._task: asyncio.Task[None] | None = None

    @property
    def ports(self) -> dict[str, object]:
        """The addresses and ports in use."""
        return self._ports

    async def start(self) -> None:
        """Start as a standby. If a component fails, stop those that have started."""
        try:
            # The lock writes to the state directory, so an old store must be refused first.
            self._store = await asyncio.to_thread(open_store, self.config.store_url, shared=True)
            self._lock = await asyncio.to_thread(StateDirLock, self.config.state_dir)
            await finish_restore(self.config)
            await self._check_store()
            self._connect_etcd()
            await self._start_standby()
        except BaseException:
            await self.stop()
            raise
        self._task = asyncio.create_task(self._run(), name="replica")

    async def ended(self) -> None:
        """Wait until the replica fails, and raise the cause."""
        assert self._task is not None, "not started"
        await asyncio.shield(self._task)

    async def stop(self) -> None:
        """Give up leadership and stop. Idempotent."""
        await cancel_and_wait(self._task)
        self._task = None
        await self._stop_application()
        if self._elector is not None:
            await self._elector.release()
            self._elector = None
        if self._standby is not None:
            await self._standby.stop()
            self._standby = None
        if self._session is not None:
            await self._session.stop()
            self._session = None
        if self._client is not None:
            await self._client.close()
            self._client = None
        if self._store is not None:
            await self._store.close()
            self._store = None
        if self._lock is not None:
            self._lock.release()
            self._lock = None

    async def _check_store(self) -> None:
        """Check the store and the keys now, so that errors do not first appear at a failover.

        The store stays open, because a standby writes rejected calls to the audit log.
        """
        assert self._store is not None, "not started"
        keys = load_keys(self.config.keys, self.config.trust_domain, self._ids)
        await claim_store(self._store, keys.statements.key.public)
        await register_location(self._store, self.config)

    def _connect_etcd(self) -> None:
        config, etcd = self.config, self.config.etcd
        incarnation = self._ids.uuid7()
        earlier = remember_incarnation(config.state_dir, incarnation)
        self._session = start_etcd_session(
            config,
            self._clock,
            self.bans,
            incarnation,
            earlier=earlier,
            on_taken=self._on_session_taken,
            body=session_body(config.replicas.address, software()),
        )
        self._client = connect_etcd(config)
        self._elector = LeaderElector(
            self._client,
            self._clock,
            config.replicas.address,
            incarnation,
            earlier=earlier,
            ttl_s=etcd.ttl_seconds,
        )

    async def _run(self) -> None:
        elector = self._elector
        assert elector is not None, "not started"
        event: Event = Ready()
        while True:
            event = await self._execute(elector.election.handle(event), elector)

    async def _execute(self, step: Step, elector: LeaderElector) -> Event:
        match step:
            case ReadKey() | Campaign():
                return await elector.execute(step)
            case Serve():
                since_ns = self._clock.now().boot_ns
                try:
                    await self._lead(elector)
                except (FencedError, StoreUnavailableError, InfrastructureError) as exc:
                    if isinstance(exc, InfrastructureError) and exc.reason is Reason.INTERNAL:
                        raise
                    _log.warning("lost leadership", error=str(exc))
                    if not isinstance(exc, FencedError):
                        return StoreUnavailable()
                return Deposed((self._clock.now().boot_ns - since_ns) // 1_000_000)
            case StandBy():
                # Run both concurrently: stopping may wait for an unresponsive store, and that must
                # not delay the next leader.
                await asyncio.gather(elector.release(), self._stop_application())
                await self._start_standby()
                return Ready()

    async def _lead(self, elector: LeaderElector) -> None:
        """Serve as the leader until leadership is lost."""
        if self._standby is not None:
            await self._standby.stop()
            self._standby = None
        bound_ports = {
            "listen": self._ports["address"],
            "metrics_port": self._ports["metrics_port"],
        }
        application = Application(
            self.config.model_copy(update=bound_ports),
            clock=self._clock,
            ids=self._ids,
            bans=self.bans,
            replica_conditions=self._replica_conditions(),
        )
        self.application = application
        # Watch the leader key during startup too: a superseded startup would fence the new leader.
        await wait_first(self._serve(application), elector.wait_lost())

    async def _serve(self, application: Application) -> None:
        await application.start()
        self._ports = application.ports
        _log.info("became leader", replica=self.config.replica)
        await application.ended()

    def _replica_conditions(self) -> Sequence[Source]:
        assert self._client is not None, "not started"
        id_ = self.config.replica
        others = replica_conditions(id_, self._client, self.config.replicas.address)
        return (session(id_, lambda: self._session), others)

    def _on_session_taken(self) -> None:
        serving = self.application or self._standby
        if serving is not None:
            serving.metrics.counter(ALARMS, "replica_session_taken").inc()

    async def _stop_application(self) -> None:
        application, self.application = self.application, None
        if application is not None:
            await application.stop()

    async def _start_standby(self) -> None:
        assert self._elector is not None, "not started"
        assert self._store is not None, "not started"
        config = self.config
        if self._ports:
            bound_ports = {
                "listen": self._ports["address"],
                "metrics_port": self._ports["metrics_port"],
            }
            config = config.model_copy(update=bound_ports)
        authority = await asyncio.to_thread(read_authority, config)
        self._standby = _Standby(
            config, self.bans, self._elector, self._clock, self._ids, authority, self._store
        )
        self._ports = await self._standby.start()
        _log.info("became standby", replica=self.config.replica, **self._ports)


class _Standby:
    """The server that forwards calls while another replica is the leader."""

    def __init__(
        self,
        config: Config,
        bans: Bans,
        elector: LeaderElector,
        clock: Clock,
        ids: IdSource,
        authority: Authority | None,
        store: Store,
    ) -> None:
        self._config = config
        self.metrics = Metrics(process=True)
        self.metrics.gauge(BUILD, software(), "federation").set(1)
        self.metrics.gauge(LEADER).set(0)
        identity = IdentityDirectory(config.identity_path, config.trust_domain)
        self._channels = monitored_channels(identity, clock, self.metrics)
        self._trail = AuditTrail(AuditLog(store), clock, forwards=True)
        self._server = open_server(config, bans, clock, ids, self.metrics, self._trail)
        name = federation_dns_name(config.trust_domain)
        self._forwarding = Forwarder(
            self._channels, name, lambda: elector.election.leader, clock, config.jurisdiction
        )
        self._forwarding.add_to(self._server)
        self._telemetry = TelemetryServer(self.metrics.registry, lambda: True)
        self._renewal: Renewal | None = None
        if authority is not None and (path := config.enrollment.ca_dir) is not None:
            ca = CaDirectory(path, authority, clock, self._trail.append_later)
            rng = random.Random(ids.token_hex(16))
            self._renewal = self_renewal(
                identity, ca.current, clock, rng, self._server.is_clock_trusted
            )

    async def start(self) -> dict[str, object]:
        """Start listening and return the addresses and ports in use."""
        config = self._config
        port = self._server.listen(config.listen)
        await self._server.start()
        self._trail.start()
        self._channels.start()
        if self._renewal is not None:
            self._renewal.start()
        metrics_port = await self._telemetry.start(config.metrics_port, config.metrics_host)
        address = f"{config.listen.rpartition(':')[0]}:{port}"
        return {"address": address, "metrics_port": metrics_port, "join_address": ""}

    async def stop(self) -> None:
        """Cancel forwarded calls and stop. Idempotent."""
        self._forwarding.stop()
        if self._renewal is not None:
            await self._renewal.stop()
        await self._server.stop(STOP_GRACE_S)
        await self._trail.stop()
        await self._telemetry.stop()
        await self._channels.close()
