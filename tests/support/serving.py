"""Real HAProxy processes of gateways, nodes and replicas. The replicas run in this process."""

import asyncio
import json
import socket
import ssl
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from hashlib import sha1, sha256
from pathlib import Path
from typing import Any

import httpx

import edge_agent.adapters.serving
from intertie.base.values import changed
from intertie.identity.authority import region_trust_pem
from intertie.model.gateway import Gateway
from intertie.model.spec import ServiceProtocol, ServiceSpec
from regional.adapters.serving.files import (
    REPLICAS_MAP,
    GatewaySettings,
    gateway_files,
    replica_backends,
    replica_lists,
)
from regional.adapters.serving.workers import GatewayWorkers
from serverlib.haproxy import config
from serverlib.haproxy.process import CONFIG, HAProxy, Stat
from serverlib.model.service_routes import REPLICA_PREFIX, ServicePeer, ServiceRoute
from tests.support.pki import TRUST_DOMAIN, FederationPki, federation_pki
from tests.support.tcp import tcp_server
from tests.support.waiting import eventually

KEY = "itk_key-of-the-service"
ROUTE = ServiceRoute(
    project="vision",
    name="inspect",
    queue_timeout_ms=60_000,
    request_timeout_ms=60_000,
    key_sha256s=(sha256(KEY.encode()).hexdigest(),),
)
_NODE_TEMPLATES = Path(edge_agent.adapters.serving.__file__).parent


@dataclass
class Replica:
    """An HTTP server that echoes requests. `/hold` and `/events` wait for `release`."""

    paths: list[str] = field(default_factory=list)
    release: asyncio.Event = field(default_factory=asyncio.Event)
    drops: bool = False
    """Whether it closes the connection after it has read a request."""

    async def handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = dict(line.split(": ", 1) for line in lines)
            body = await reader.readexactly(int(headers.get("content-length", 0)))
            self.paths.append(path := first.split()[1])
            if "upgrade" in headers:
                key = headers["sec-websocket-key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
                accept = b64encode(sha1(key.encode(), usedforsecurity=False).digest())  # RFC 6455
                writer.write(
                    b"HTTP/1.1 101 Go\r\nupgrade: websocket\r\nconnection: upgrade\r\n"
                    b"sec-websocket-accept: %s\r\n\r\n" % accept
                )
                writer.write(await reader.readline())
            elif target := headers.get("redirect-to"):
                writer.write(f"HTTP/1.1 307 X\r\nlocation: {target}\r\n\r\n".encode())
            elif path == "/events":
                writer.write(b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\ndata: 1\n")
                await self.release.wait()
            elif path == "/until-closed":
                writer.write(b"HTTP/1.1 200 OK\r\n\r\ndata: 1\n")
                await reader.read()
            elif not self.drops:
                if path == "/hold":
                    await self.release.wait()
                text = json.dumps({"path": path, "size": len(body), **headers})
                status = 425 if path == "/early" else 200
                head = f"HTTP/1.1 {status} X\r\nintertie-region: mars\r\n"
                for name, value in headers.items():
                    if name.startswith("reply-"):
                        head += f"{name.removeprefix('reply-')}: {value}\r\n"
                writer.write(f"{head}content-length: {len(text)}\r\n\r\n{text}".encode())
        writer.close()


class Site:
    """One region that serves `route`, with one node."""

    def __init__(self, stack: AsyncExitStack, pki: FederationPki, path: Path, region: str) -> None:
        self.region, self.route = region, ROUTE
        self.other_routes: tuple[ServiceRoute, ...] = ()
        self.banned_ids = frozenset[str]()
        self.banned_serials = frozenset[str]()
        self.public_pem = ""
        self.lines: list[str] = []
        self.servers: dict[tuple[str, str], str] = {}
        self._stack, self._pki, self._path = stack, pki, path / region
        self._credentials = pki.identity(f"{region}:scheduler").current
        self._listener, self._node_listener = (
            stack.enter_context(config.bind("127.0.0.1:0", "")) for _ in range(2)
        )
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.node_address = f"127.0.0.1:{self._node_listener.getsockname()[1]}"
        self.gateway = self._proxy("gateway", self._listener)
        self.workers = GatewayWorkers(self.gateway)
        self.now_ns = 0
        self.node = self._proxy("node", self._node_listener)
        self._bridges: dict[tuple[str, str], str] = {}

    @property
    def peer(self) -> ServicePeer:
        trust_pem = self._credentials.region_trust_pem.decode()
        gateway = Gateway(address=self.address, trust_pem=trust_pem, service_address=self.address)
        return ServicePeer(region=self.region, gateway=gateway)

    async def load(
        self, *known: "Site", must_reload: bool = True, **changes: Any
    ) -> GatewaySettings:
        """Start or reload the gateway with a changed route."""
        self.route = changed(self.route, **changes)
        settings = GatewaySettings(
            (self.route, *self.other_routes),
            tuple(site.peer for site in known),
            self._credentials,
            region_trust_pem(self._pki.root).decode(),
            self.banned_ids,
            self.banned_serials,
            self.public_pem,
        )
        fd = self._listener.fileno()
        await self.workers.apply(
            settings,
            lambda: gateway_files(
                settings, self.servers, fd=fd, region=self.region, trust_domain=TRUST_DOMAIN
            ),
            self.now_ns,
            must_reload=must_reload,
        )
        return settings

    async def sync(self) -> list[Stat]:
        stats = await self.gateway.sync(self.servers, REPLICA_PREFIX)
        await self.gateway.update_map(REPLICAS_MAP, replica_lists([self.route], self.servers))
        await self.workers.maintain(stats)
        return stats

    async def wait_for(self, backend: str, server: str, **values: object) -> None:
        """Wait until the counters of the current worker have these values."""

        async def check() -> bool:
            key = (f"vision.inspect:{backend}", server)
            rows = [r for r in await self.sync() if (r.backend, r.server) == key and r.is_current]
            assert [{name: getattr(r, name) for name in values} for r in rows] == [values]
            return True

        await eventually(check, what=f"{self.region} {backend}/{server}")

    async def add_replica(self, port: int = 0, concurrency: int = 1) -> Replica:
        """Start a replica with room for `concurrency` requests, or use the server on `port`."""
        replica, name = Replica(), f"{REPLICA_PREFIX}{len(self._bridges)}"
        if not port:
            port = await self._stack.enter_async_context(tcp_server(replica.handle))
        is_grpc = self.route.protocol is ServiceProtocol.GRPC
        bridge = self._proxy(f"node/{name}")
        text = config.render(
            _NODE_TEMPLATES / "replica.cfg.j2", port=port, path="", is_grpc=is_grpc
        )
        await bridge.load({CONFIG: text})
        await bridge.await_check("replica/port")
        if not self.node.is_running:
            await self.load_node()
        self._bridges["replicas", name] = f"unix@{name}/replica.sock" + " proto h2" * is_grpc
        await self.node.sync(self._bridges, REPLICA_PREFIX)
        backends = replica_backends(
            self.node_address,
            f"n1.node.{self.region}.{TRUST_DOMAIN}",
            ServiceSpec(concurrency=concurrency, websockets=2, protocol=self.route.protocol),
        )
        self.servers |= {(f"vision.inspect:{kind}", name): each for kind, each in backends.items()}
        for kind in backends.keys() - {"pool"}:
            await self.wait_for(kind, name, status="UP")
        return replica

    def tls(self, identity: Path | None = None) -> ssl.SSLContext:
        """Return a client's TLS settings, with the certificate in `identity` if it is given."""
        context = ssl.create_default_context(cadata=self._credentials.region_trust_pem.decode())
        context.check_hostname = False
        if identity is not None:
            context.load_cert_chain(identity / "cert.pem", identity / "key.pem")
        return context

    def client(self, key: str = KEY, identity: Path | None = None) -> httpx.AsyncClient:
        client = httpx.AsyncClient(
            base_url=f"https://{self.address}/vision/inspect",
            headers={"authorization": f"Bearer {key}"} if key else {},
            verify=self.tls(identity),
            timeout=60,
            trust_env=False,
        )
        self._stack.push_async_callback(client.aclose)
        return client

    def _proxy(self, name: str, listener: socket.socket | None = None) -> HAProxy:
        proxy = HAProxy(self._path / name, listener=listener, on_line=self.lines.append)
        self._stack.push_async_callback(proxy.stop)
        return proxy

    async def load_node(self) -> None:
        node = self._pki.identity(f"{self.region}:node/n1").current
        text = config.render(
            _NODE_TEMPLATES / "node.cfg.j2",
            fd=self._node_listener.fileno(),
            servers={name: options for (_, name), options in self._bridges.items()},
            scheduler_pattern=config.der_pattern(str(self._credentials.identity)),
        )
        identity = (node.cert_pem + node.key_pem).decode()
        trust = node.region_trust_pem.decode()
        await self.node.load({CONFIG: text, "identity.pem": identity, "region.pem": trust})


@dataclass
class Campus:
    """Three regions. Nothing runs until a test calls `Site.load`."""

    pki: FederationPki
    edge: Site
    near: Site
    far: Site


@asynccontextmanager
async def campus(path: Path) -> AsyncIterator[Campus]:
    regions = ("edge", "near", "far")
    pki = federation_pki(path / "pki", regions=regions)
    async with AsyncExitStack() as stack:
        yield Campus(pki, *(Site(stack, pki, path, region) for region in regions))
