"""The node's proxies: one on the inbound port, and one in each replica's network namespace.

The first terminates the gateway's mutual TLS. The second checks the replica's readiness, and
connects a Unix socket to its loopback port. A separate process is needed because an agent that is
not root cannot enter a network namespace without permanently entering its user namespace.
"""

import asyncio
import os
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from edge_agent.domain.run import NodeRun
from edge_agent.domain.settings import AgentSettings
from intertie.base.background import cancel_and_wait
from intertie.base.logs import logger
from intertie.base.programs import program
from intertie.base.removal import delete_tree
from intertie.base.values import changed
from intertie.identity.load import IdentityDirectory, TlsCredentials
from intertie.model.pool import NodeCapability
from intertie.model.requires import SERVICES
from intertie.model.spec import ServiceProtocol, ServiceSpec
from serverlib.haproxy import config
from serverlib.haproxy.process import CONFIG, HAProxy
from serverlib.model.agent_session import StartRun
from serverlib.model.service_routes import REPLICA_PREFIX, host_port, replica_id

CHECK_S = 1.0
"""Interval at which killed proxies and renewed certificates are detected."""
MIN_INTERVAL_S = 0.05
_TEMPLATES = Path(__file__).parent

_log = logger(__name__)


class NodeProxy:
    """Runs HAProxy while the node has replicas, if the operator has set `services.listen`.

    Args:
        settings: The agent's settings.
        running: Returns the runs that have a process, with their start commands.
    """

    def __init__(
        self, settings: AgentSettings, running: Callable[[], Iterable[tuple[NodeRun, StartRun]]]
    ) -> None:
        self._settings = settings
        self._running = running
        self._directory = Path(settings.state_dir, "proxy", "node")
        self._listener: socket.socket | None = None
        self._has_sandbox = True
        self._bridges: dict[str, HAProxy] = {}
        self._loaded: TlsCredentials | None = None
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def port(self) -> int:
        """The inbound port, or 0 if the node does not serve."""
        return self._listener.getsockname()[1] if self._listener is not None else 0

    def open(self, node: NodeCapability) -> NodeCapability:
        """Bind the port, and add the `services` tag or the reason why the node cannot serve.

        Raises:
            IntertieError: CONFIG_INVALID if the port cannot be bound.
        """
        if not self._settings.services_listen:
            return node
        problem = config.installation_problem()
        self._has_sandbox = node.isolation == "sandbox"
        if not self._has_sandbox and not self._settings.services_without_sandbox:
            problem = "replicas need the sandbox; run intertie server agent doctor"
        if problem:
            _log.warning("this node runs no replicas of services", reason=problem)
            return changed(node, problems={**node.problems, SERVICES: problem})
        self._listener = config.bind(self._settings.services_listen, "services.listen")
        tags = {**node.sandbox_tags, SERVICES: "true"}
        if self._has_sandbox and tags.get("task_network") == "host":
            tags["shared_ports"] = "true"
        return changed(node, sandbox_tags=tags)

    def start(self, identity: IdentityDirectory) -> None:
        """Start following the runs. Call it after they were reconciled with the supervisor."""
        if self._listener is not None:
            self._task = asyncio.create_task(self._run(self._listener, identity))

    def on_commit(self) -> None:
        """Look for started and ended replicas soon."""
        self._changed.set()

    async def stop(self) -> None:
        """Stop the proxies. The replicas keep running. Idempotent."""
        await cancel_and_wait(self._task)
        if self._listener is not None:
            self._listener.close()
        self._task = self._listener = None

    async def _run(self, listener: socket.socket, identity: IdentityDirectory) -> None:
        with suppress(OSError):
            delete_tree(self._directory.parent)
        inbound = HAProxy(self._directory, listener=listener)
        try:
            while True:
                self._changed.clear()
                has_failed = False
                try:
                    await self._reconcile(inbound, listener.fileno(), identity.current)
                except (OSError, ValueError) as exc:
                    has_failed = True
                    _log.warning("cannot update the node's proxy", error=str(exc))
                await asyncio.sleep(MIN_INTERVAL_S)
                with suppress(TimeoutError):
                    async with asyncio.timeout(CHECK_S if self._bridges or has_failed else None):
                        await self._changed.wait()
        finally:
            await asyncio.gather(*(each.stop() for each in (inbound, *self._bridges.values())))

    async def _reconcile(self, inbound: HAProxy, fd: int, credentials: TlsCredentials) -> None:
        replicas = {
            replica_id(command.task, command.token): (run.pid, command.service)
            for run, command in self._running()
            if command.service is not None
        }
        if not replicas and not self._bridges:
            return
        self._directory.parent.mkdir(0o700, exist_ok=True)
        for name in self._bridges.keys() - replicas.keys():
            await self._bridges[name].stop()
            del self._bridges[name]
            with suppress(OSError):
                delete_tree(self._directory / name)
        servers = {}
        for name, (pid, service) in replicas.items():
            await self._ensure_bridge(name, pid, service)
            is_grpc = service.protocol is ServiceProtocol.GRPC
            servers[name] = f"unix@{name}/replica.sock{' proto h2' if is_grpc else ''}"
        if credentials != self._loaded or not inbound.is_running:
            try:
                await inbound.load(self._files(fd, credentials, servers))
                self._loaded = credentials
            except OSError as exc:
                if not inbound.is_running:
                    raise
                _log.warning("the node's proxy keeps its previous certificate", error=str(exc))
        await inbound.sync({("replicas", n): text for n, text in servers.items()}, REPLICA_PREFIX)

    def _files(
        self, fd: int, credentials: TlsCredentials, servers: dict[str, str]
    ) -> dict[str, str]:
        scheduler = f"spiffe://{self._settings.region}.{self._settings.trust_domain}/scheduler"
        pattern = config.der_pattern(scheduler)
        return {
            CONFIG: config.render(
                _TEMPLATES / "node.cfg.j2", fd=fd, servers=servers, scheduler_pattern=pattern
            ),
            "identity.pem": (credentials.cert_pem + credentials.key_pem).decode(),
            "region.pem": credentials.region_trust_pem.decode(),
        }

    async def _ensure_bridge(self, name: str, pid: int, service: ServiceSpec) -> None:
        """Start a replica's proxy unless it is running. A failure affects no other replica."""
        if name not in self._bridges:
            user = () if os.geteuid() == 0 else ("--user", "--preserve-credentials")
            enter = (program("nsenter"), f"--target={pid}", *user, "--net")
            prefix = enter if self._has_sandbox else ()
            self._bridges[name] = HAProxy(self._directory / name, prefix=prefix)
        if (bridge := self._bridges[name]).is_running:
            return
        text = config.render(
            _TEMPLATES / "replica.cfg.j2",
            port=service.port if self._has_sandbox else host_port(name),
            path=quote(service.readiness.path, safe="/%?&=+,:@"),
            is_grpc=service.protocol is ServiceProtocol.GRPC,
        )
        try:
            await bridge.load({CONFIG: text})
            await bridge.await_check("replica/port")
        except OSError as exc:
            await bridge.stop()
            _log.warning("cannot start the proxy of a replica", replica=name, error=str(exc))
