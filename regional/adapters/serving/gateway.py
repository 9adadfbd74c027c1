"""Keep the gateway's HAProxy in line with the routes and the replicas, and report its load.

Replicas, keys and bans change through the runtime API. Every other change causes a reload.
"""

import asyncio
import socket
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import NS_PER_S, Clock
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.identity.load import IdentityDirectory
from intertie.model.condition import Condition
from intertie.model.gateway import Gateway
from intertie.model.spec import ServiceProtocol
from intertie.rules.residency import Policy, day_of
from regional.adapters.serving.addresses import Addresses
from regional.adapters.serving.certificate import PublicCertificate, single_host_pem
from regional.adapters.serving.drain import ReplicaDrains
from regional.adapters.serving.files import (
    REPLICAS_MAP,
    GatewaySettings,
    gateway_files,
    replica_backends,
    replica_lists,
    service_id,
)
from regional.adapters.serving.load import load_report
from regional.adapters.serving.node_ports import NodePorts
from regional.adapters.serving.pools import PoolWarmer
from regional.adapters.serving.requests import RequestLog
from regional.adapters.serving.revocation import close_revoked_websockets
from regional.adapters.serving.routes import StoredRoutes
from regional.adapters.serving.workers import GatewayWorkers
from regional.config import Config
from regional.domain.core import RegionCore
from regional.domain.effects import ToNode
from regional.domain.rows import RUN
from regional.domain.runs.run import RegionRank
from regional.domain.serving import permitted_routes, takes_requests
from serverlib.haproxy.config import bind, installation_problem
from serverlib.haproxy.process import HAProxy, Stat
from serverlib.identity.bans import Bans
from serverlib.model.agent_session import StopRun
from serverlib.model.service_routes import (
    REPLICA_PREFIX,
    ServiceLoadReport,
    ServicePeer,
    ServiceRoute,
    ServiceRoutes,
    replica_id,
)
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.telemetry.registry import Metrics

REPORT_S = 0.5
"""Interval at which the load is measured, and at which a killed HAProxy is detected."""
MIN_INTERVAL_S = 0.05
REVOCATION_NS = 5 * NS_PER_S
_UNRESOLVED = "127.0.0.1:1"
"""A peer with this address fails its health check. It can still send requests to this region."""

_log = logger(__name__)


class _Replica(NamedTuple):
    service: str
    task: str
    node: str
    options: dict[str, str]
    request_timeout_ms: int
    protocol: ServiceProtocol


class ServiceGateway:
    """Serves requests if `gateway.services_listen` is set. HAProxy starts with the first route.

    `send_to_node` sends a command that was held for a drain. `report` sends to the federation.
    """

    def __init__(
        self,
        config: Config,
        bans: Bans,
        clock: Clock,
        metrics: Metrics,
        *,
        send_to_node: Callable[[ToNode], None],
        report: Callable[[ServiceLoadReport], None],
    ) -> None:
        self._config = config
        self._bans = bans
        self._clock = clock
        self._requests = RequestLog(metrics, config.region, clock)
        self._report = report
        self._routes = StoredRoutes(config.state_dir)
        self._drains = ReplicaDrains(send_to_node)
        self._listener: socket.socket | None = None
        self._task: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._policy: Policy | None = None
        """The residency policy at the last reload."""
        self._revocation_due_ns = 0
        self._reported: ServiceLoadReport | None = None
        self._nodes, self._peers = Addresses(), Addresses()
        self._servers: dict[str, _Replica] = {}
        """The replicas that a worker of HAProxy lists, by ID."""
        self._ready: set[str] = set()
        self._node_ports = NodePorts()
        self._certificate: PublicCertificate | None = None
        self.address = ""
        """The advertised `host:port`, or empty if the region serves no services."""

    def open(self) -> None:
        """Bind the port and read the saved routes. Raises CONFIG_INVALID."""
        section = self._config.gateway
        if not section.services_listen:
            return
        if problem := installation_problem():
            _log.warning("this region serves no services", reason=problem)
            return
        self._listener = bind(section.services_listen, "gateway.services_listen")
        host = (section.advertise or section.services_listen).rpartition(":")[0]
        self.address = section.services_advertise or f"{host}:{self._listener.getsockname()[1]}"
        self._routes.load()
        if section.cert_file and section.key_file:
            self._certificate = PublicCertificate(
                section.cert_file, section.key_file, self._host, self._config.state_dir, self._clock
            )

    @property
    def _host(self) -> str:
        return self.address.rpartition(":")[0].strip("[]")

    def advertise(self, gateway: Gateway) -> Gateway:
        """Add what the federation must know about the port for services."""
        return changed(
            gateway,
            service_address=self.address,
            public_certificate=self._certificate is not None,
            public_services=self._config.gateway.public_services,
        )

    def conditions(self, nodes: Iterable[str]) -> Iterator[Condition]:
        """Yield the health of the public certificate, and of the ports of these nodes."""
        if self._certificate is not None:
            yield self._certificate.condition(f"regions/{self._config.region}")
        yield from self._node_ports.conditions(nodes)

    def start(self, commit_loop: CommitLoop, identity: IdentityDirectory) -> None:
        """Start following the routes and the runs."""
        if self._listener is not None:
            self._task = asyncio.create_task(self._run(self._listener, commit_loop, identity))

    async def stop(self) -> None:
        """Stop HAProxy, which ends its connections. Idempotent."""
        await cancel_and_wait(self._task)
        self._drains.release(self._drains.replicas)
        if self._listener is not None:
            self._listener.close()
        self._task = self._listener = None

    def set_routes(self, routes: ServiceRoutes, regions_trust_pem: str) -> None:
        """Replace the routes. Each session starts with them, so the load is reported again."""
        self._routes.update(routes, regions_trust_pem)
        self._reported = None
        self._wake.set()

    def defers(self, effect: ToNode) -> bool:
        """Return whether this is the stop command of a replica, which is sent after its drain."""
        if not self._servers or not isinstance(stop := effect.message, StopRun):
            return False
        if (replica := replica_id(stop.task, stop.token)) in self._servers:
            self._drains.defer(replica, effect, stop, self._servers[replica].request_timeout_ms)
            self._wake.set()
        return replica in self._servers

    async def _run(
        self, listener: socket.socket, commit_loop: CommitLoop, identity: IdentityDirectory
    ) -> None:
        directory = self._config.state_dir / "proxy"
        proxy = HAProxy(directory / "gateway", listener=listener, on_line=self._on_line)
        workers = GatewayWorkers(proxy)
        pools = PoolWarmer(proxy)
        # Until HAProxy starts, connections are accepted and closed. A probe can then tell this port
        # from one that is not forwarded.
        loop = asyncio.get_running_loop()
        listener.setblocking(False)
        listener.listen()
        loop.add_reader(listener, _close_connection, listener)
        try:
            while True:
                self._wake.clear()
                is_used = bool(self._routes.current.routes or workers.loaded)
                if is_used:
                    loop.remove_reader(listener)
                try:
                    if is_used and isinstance(core := commit_loop.runtime.core, RegionCore):
                        directory.mkdir(0o700, exist_ok=True)
                        policy = core.residency.policy
                        settings = await self._settings(core, identity)
                        runs = commit_loop.runtime.view.values(RUN)
                        serving = [
                            r for r in runs if isinstance(r, RegionRank) and takes_requests(r)
                        ]
                        replicas = await self._replicas(core, settings, serving)
                        if await self._load(workers, policy, settings, replicas):
                            await pools.reset()
                        assert workers.loaded is not None, "HAProxy has started"
                        routes = workers.loaded.routes
                        replicas = _with_backends(replicas, routes)
                        stats = await self._sync(proxy, settings, routes, replicas)
                        await workers.maintain(stats)
                        pools.update(routes, stats, self._clock.now().boot_ns)
                except (OSError, ValueError) as exc:
                    _log.warning("cannot update the gateway's proxy", error=str(exc))
                except Exception:  # noqa: BLE001 - it would stop the proxy of all services
                    _log.exception("cannot update the gateway's proxy")
                await asyncio.sleep(MIN_INTERVAL_S)
                timeout_s = MIN_INTERVAL_S if self._drains.replicas else REPORT_S
                with suppress(TimeoutError):
                    async with asyncio.timeout(timeout_s if is_used else None):
                        await self._wake.wait()
        finally:
            loop.remove_reader(listener)
            await asyncio.gather(pools.reset(), proxy.stop())

    async def _settings(self, core: RegionCore, identity: IdentityDirectory) -> GatewaySettings:
        config = self._config
        stored = self._routes.current
        bans = self._bans
        banned = [
            peer.region
            for peer in stored.peers
            if f"spiffe://{peer.region}.{config.trust_domain}/scheduler" in bans.ids
        ]
        day = day_of(self._clock.now().utc_ms)
        routes = permitted_routes(stored, core.residency.policy, config.jurisdiction, day, banned)
        if not config.gateway.public_services:
            routes = tuple(changed(route, public=False) for route in routes)
        trust_pem = self._routes.regions_trust_pem
        peers = tuple([await self._resolved(peer) for peer in stored.peers])
        if self._certificate is not None:
            public_pem = self._certificate.refresh()
        else:
            ca_dir = config.enrollment.ca_dir
            public_pem = single_host_pem(identity.current, self._host, ca_dir, config.trust_domain)
        return GatewaySettings(
            routes,
            peers,
            identity.current,
            trust_pem,
            bans.ids,
            bans.serials,
            public_pem=public_pem,
        )

    async def _resolved(self, peer: ServicePeer) -> ServicePeer:
        host, _, port = peer.gateway.service_address.rpartition(":")
        await self._peers.refresh(peer.region, host.strip("[]"), int(port))
        address = self._peers.known.get(peer.region, _UNRESOLVED)
        return changed(peer, gateway=changed(peer.gateway, service_address=address))

    async def _replicas(
        self, core: RegionCore, settings: GatewaySettings, runs: list[RegionRank]
    ) -> dict[str, _Replica]:
        """Return the replicas that should get requests, by ID."""
        services = {(route.project, route.name) for route in settings.routes}
        domain = f"{self._config.region}.{self._config.trust_domain}"
        for name in {run.node for run in runs}:
            if (node := core.pool.nodes.get(name)) is not None and node.hello.service_port:
                await self._nodes.refresh(name, node.hello.address, node.hello.service_port)
        return {
            replica_id(run.task, run.token): _Replica(
                service_id(run.project, run.spec.name),
                run.task,
                run.node,
                replica_backends(address, f"{run.node}.node.{domain}", run.spec.service),
                run.spec.service.request_timeout,
                run.spec.service.protocol,
            )
            for run in runs
            if run.spec.service and (run.project, run.spec.name) in services
            if (address := self._nodes.known.get(run.node))
            if f"spiffe://{domain}/node/{run.node}" not in settings.banned_ids
        }

    async def _load(
        self,
        workers: GatewayWorkers,
        policy: Policy,
        settings: GatewaySettings,
        replicas: dict[str, _Replica],
    ) -> bool:
        """Apply the settings. Return whether that has started or reloaded HAProxy."""
        assert self._listener is not None, "the region serves"
        files = partial(
            gateway_files,
            settings,
            _servers({name: each for name, each in replicas.items() if name in self._ready}),
            fd=self._listener.fileno(),
            region=self._config.region,
            trust_domain=self._config.trust_domain,
        )
        # No project can cause these changes, so they are never delayed.
        has_moved = any(self._servers.get(name, new) != new for name, new in replicas.items())
        must_reload = has_moved or policy != self._policy
        now_ns = self._clock.now().boot_ns
        has_reloaded = await workers.apply(settings, files, now_ns, must_reload=must_reload)
        self._policy = policy
        return has_reloaded

    async def _sync(
        self,
        proxy: HAProxy,
        settings: GatewaySettings,
        loaded: Sequence[ServiceRoute],
        replicas: dict[str, _Replica],
    ) -> list[Stat]:
        """Add and remove replicas, release the drained ones, and report and return the load."""
        if (now_ns := self._clock.now().boot_ns) >= self._revocation_due_ns:
            self._revocation_due_ns = now_ns + REVOCATION_NS
            await close_revoked_websockets(proxy, settings)
        self._servers |= replicas
        draining = self._drains.replicas
        replicas = {name: each for name, each in replicas.items() if name not in draining}
        # The queue of an old worker reaches a draining replica through the current worker's pool.
        leaving = _with_backends({n: r for n, r in self._servers.items() if n in draining}, loaded)
        pools = {key: text for key, text in _servers(leaving).items() if key[0].endswith(":pool")}
        stats = await proxy.sync(_servers(replicas) | pools, REPLICA_PREFIX)
        await proxy.update_map(REPLICAS_MAP, replica_lists(settings.routes, _servers(replicas)))
        self._drains.release(draining - {row.server for row in stats if row.active})
        listed = replicas.keys() | {row.server for row in stats}
        self._servers = {name: each for name, each in self._servers.items() if name in listed}
        self._requests.tokens.live_workers = {str(row.worker) for row in stats}
        checked = [row for row in stats if row.is_current and not row.backend.endswith(":pool")]
        self._ready = {row.server for row in checked if row.status == "UP"}
        self._ready -= {row.server for row in checked if row.status != "UP"}
        for row in checked:
            if replica := replicas.get(row.server):
                address = self._nodes.known[replica.node]
                self._node_ports.observe(replica.node, address, row.check_status, now_ns)
        ready = defaultdict(list)
        for name in self._ready & replicas.keys():
            ready[replicas[name].service].append(replicas[name].task)
        report = load_report(settings.routes, stats, ready, self._requests)
        if report != self._reported:
            self._report(report)
            self._reported = report
        return stats

    def _on_line(self, line: str) -> None:
        if line.startswith("request "):
            self._requests.add(line)
        elif line.startswith("tokens "):
            self._requests.tokens.add(line)
        elif line == "waiting" or " is UP" in line:
            self._wake.set()


def _close_connection(listener: socket.socket) -> None:
    with suppress(OSError):
        listener.accept()[0].close()


def _with_backends(
    replicas: dict[str, _Replica], loaded: Iterable[ServiceRoute]
) -> dict[str, _Replica]:
    """Leave out the replicas of a new service whose reload is delayed."""
    protocols = {service_id(route.project, route.name): route.protocol for route in loaded}
    return {name: r for name, r in replicas.items() if protocols.get(r.service) is r.protocol}


def _servers(replicas: dict[str, _Replica]) -> dict[tuple[str, str], str]:
    return {
        (f"{replica.service}:{kind}", name): options
        for name, replica in replicas.items()
        for kind, options in replica.options.items()
    }
