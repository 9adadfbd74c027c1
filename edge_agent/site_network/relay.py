"""The HTTP proxy that sandboxes see. It applies the egress policy, and adds the site's password."""

import asyncio
import hmac
import re
import resource
from base64 import b64decode
from collections import Counter, OrderedDict
from contextlib import ExitStack, suppress
from functools import partial
from http import HTTPStatus
from urllib.parse import SplitResult, urlsplit
from weakref import WeakValueDictionary

import h11

from edge_agent.sandbox.runtime import Sandbox
from edge_agent.sandbox.site import INDEX_ONLY, run_of, server_of
from edge_agent.site_network import dialer
from edge_agent.site_network.routes import RouteError, ServerRoute
from edge_agent.software.index import index_servers
from intertie.base.background import cancel_and_wait, wait_first
from intertie.base.logs import logger
from intertie.model.names import project_of
from intertie.model.site_network import PROXY
from intertie.transport.http_stream import Headers, HttpStream, LocalReply
from serverlib.model.egress import RENDEZVOUS_PORTS

_PORTS = range(RENDEZVOUS_PORTS.stop, 32_768)
"""The port is also taken inside each sandbox, so it should not be an ephemeral one."""
_BURST_S = 0.1
_MAX_ANONYMOUS = 256
_LOOKUPS_PER_PROJECT = 8
_RECENT_S = 300
_OVERLOAD_CONNECTIONS = 256
"""With this many, a project may itself have exhausted the site's proxy."""
_METHODS = (b"CONNECT", b"GET", b"HEAD", b"POST", b"PUT", b"PATCH", b"DELETE")
"""A proxy can answer TRACE and OPTIONS itself, with a copy of the request and its password."""
_OWN_HEADERS = (b"host", b"connection", b"upgrade", b"expect", b"proxy-")
_AUTHORITY = re.compile(r"([\w.-]{1,253}|\[[0-9a-fA-F:.]+\])(:[1-9]\d{0,4})?", re.ASCII)
"""The site's proxy might read anything else differently."""

_log = logger(__name__)


class ProxyRelay:
    """Serves one request or tunnel per connection (RFC 9110, 9.3.6; RFC 9112, 3.2.2)."""

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        self._dialer = dialer.Dialer(sandbox)
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._anonymous: list[HttpStream] = []
        self._by_project: Counter[str] = Counter()
        self._lookups: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._last_use_s: OrderedDict[tuple[str, str], float] = OrderedDict()
        """By user and source, oldest first."""
        self._busy_until_s: dict[str, float] = {}
        # Each has two descriptors, and the agent needs its own.
        self._max_connections = min(4096, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4)

    async def listen(self, last_port: int) -> int:
        """Return the port, after opening it if necessary. Running tasks still use `last_port`."""
        for port in filter(None, (last_port, *_PORTS)):
            with suppress(OSError):
                self._server = self._server or await self._listen(port)
        self._server = self._server or await self._listen(0)
        return int(self._server.sockets[0].getsockname()[1])

    async def stop(self) -> None:
        """Close the port and all connections. Idempotent."""
        if self._server is not None:
            self._server.close()
        await cancel_and_wait(*self._tasks)
        self._dialer.close()

    def recent_sources(self, user: str) -> set[str]:
        """Return the sources that a run has just used, unless its project may overload them."""
        if self._by_project[project_of(run_of(user))] >= _OVERLOAD_CONNECTIONS:
            return set()
        self._expire_uses()
        return {source for each, source in self._last_use_s if each == user}

    def _record_use(self, user: str, url: SplitResult, route: ServerRoute) -> None:
        server = server_of(url.geturl())
        sources = [
            name for name, at in self._sandbox.site.mirrors.items() if server_of(at) == server
        ]
        for source in (*sources, PROXY) if route.proxy else sources:
            self._last_use_s[user, source] = asyncio.get_running_loop().time()
            self._last_use_s.move_to_end((user, source))
        self._expire_uses()

    def _expire_uses(self) -> None:
        oldest_s = asyncio.get_running_loop().time() - _RECENT_S
        while next(iter(self._last_use_s.values()), oldest_s) < oldest_s:
            self._last_use_s.popitem(last=False)

    async def _listen(self, port: int) -> asyncio.Server:
        return await asyncio.start_server(self._accept, "127.0.0.1", port)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client = HttpStream(h11.Connection(h11.SERVER), reader, writer)
        task = asyncio.create_task(self._serve(client))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: client.abort())

    async def _serve(self, client: HttpStream) -> None:
        # uvloop raises RuntimeError for a write to a closed connection.
        with suppress(OSError, ValueError, RuntimeError, h11.ProtocolError):
            client.writer.transport.set_write_buffer_limits(0)  # So closing loses nothing.
            self._anonymous.append(client)
            for oldest in self._anonymous[:-_MAX_ANONYMOUS]:
                oldest.abort()
            try:
                request = await client.receive()
            finally:
                self._anonymous.remove(client)
            try:
                if isinstance(request, h11.Request):
                    await self._forward(client, request, self._authenticate(request))
            except RouteError as exc:
                headers = [(b"proxy-authenticate", b'Basic realm="intertie"')]
                # Of a refused tunnel, clients show only the status line.
                await client.reply(LocalReply(exc.status, str(exc), headers), reason=str(exc))

    def _authenticate(self, request: h11.Request) -> str:
        login = b64decode(dict(request.headers).get(b"proxy-authorization", b"")[len("Basic ") :])
        user = login.partition(b":")[0].decode()
        if not hmac.compare_digest(login, self._sandbox.relay.login(user).encode()):
            message = "use the login in $https_proxy"
            raise RouteError(message, HTTPStatus.PROXY_AUTHENTICATION_REQUIRED)
        return user

    async def _forward(self, client: HttpStream, request: h11.Request, user: str) -> None:
        url = _url_of(request)
        is_index = server_of(url.geturl()) in index_servers(self._sandbox.variables())
        if user.endswith(INDEX_ONLY) and not is_index:
            raise RouteError("the task has no network", HTTPStatus.FORBIDDEN)
        project = project_of(run_of(user))
        # A project gets at most as many as remain free, so it cannot lock others out.
        if self._by_project[project] >= self._max_connections - self._by_project.total():
            raise RouteError("the project has too many connections", HTTPStatus.TOO_MANY_REQUESTS)
        with ExitStack() as stack:
            self._by_project[project] += 1
            stack.callback(self._by_project.subtract, [project])
            # One project's slow name server must not occupy all of the dialer's threads.
            async with self._lookups.setdefault(project, asyncio.Semaphore(_LOOKUPS_PER_PROJECT)):
                route = await self._dialer.route(url, project)
            self._record_use(user, url, route)
            stack.callback(self._record_use, user, url, route)  # A download can break hours later.
            await self._record(run_of(user), route)
            is_tunnel = request.method == b"CONNECT"
            if is_tunnel:
                server = await dialer.open_tunnel(route)
            else:
                server = await dialer.send_request(route, request.method, url, _passed_on(request))
            stack.callback(server.abort)
            if self._sandbox.settings.max_bandwidth:
                client.pace = partial(self._pace, "out")
                server.pace = partial(self._pace, "in")
            if is_tunnel:
                await _tunnel(client, server)
            else:
                await wait_first(client.send_body_to(server), _respond(client, server))

    async def _record(self, run: str, route: ServerRoute) -> None:
        log = self._sandbox.connections
        if log is not None and route.addresses and ":" not in route.addresses[0]:
            for address in (each for each in route.addresses if ":" not in each):
                await log.add(run, (address, "tcp", route.port))
        else:
            _log.info("proxy connection", run=run, hosts=route.hosts[:3], port=route.port)

    async def _pace(self, direction: str, size: int) -> None:
        now_s = asyncio.get_running_loop().time()
        start_s = max(now_s - _BURST_S, self._busy_until_s.get(direction, 0))
        self._busy_until_s[direction] = start_s + size / self._sandbox.settings.max_bandwidth
        await asyncio.sleep(self._busy_until_s[direction] - now_s)


def _passed_on(message: h11.Request | h11.Response) -> Headers:
    return [each for each in message.headers if not each[0].startswith(_OWN_HEADERS)]


def _url_of(request: h11.Request) -> SplitResult:
    is_tunnel = request.method == b"CONNECT"
    url = urlsplit(("https://" if is_tunnel else "") + request.target.decode())
    # With two lengths, the site's proxy could find a second request in the body.
    is_ambiguous = {b"content-length", b"transfer-encoding"} <= dict(request.headers).keys()
    is_supported = request.method in _METHODS and (is_tunnel or url.scheme == "http")
    if is_ambiguous or not is_supported or not _AUTHORITY.fullmatch(url.netloc):
        raise RouteError("the node's proxy does not support this request", HTTPStatus.BAD_REQUEST)
    return url


async def _tunnel(client: HttpStream, server: HttpStream) -> None:
    await client.receive()
    server.writer.transport.set_write_buffer_limits(0)
    await client.send(h11.Response(status_code=200, reason="Connection established", headers=[]))
    await wait_first(client.copy_to(server), server.copy_to(client))


async def _respond(client: HttpStream, server: HttpStream) -> None:
    if client.http.they_are_waiting_for_100_continue:
        await client.send(h11.InformationalResponse(status_code=100, headers=[]))
    response = await dialer.receive_response(server)
    status = response.status_code
    if status >= 400 and b"html" in dict(response.headers).get(b"content-type", b"html"):
        # The error pages of a proxy can quote the request with its password (CVE-2025-62168).
        raise RouteError(f"the server or the site's proxy answers {status}", status)
    headers = [*_passed_on(response), (b"connection", b"close")]
    await client.send(h11.Response(status_code=status, reason=response.reason, headers=headers))
    while server.http.their_state is h11.SEND_BODY:
        await client.send(await server.receive())
