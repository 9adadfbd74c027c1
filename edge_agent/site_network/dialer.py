"""Open connections as a sandbox would get them: under the egress policy, and through the proxy."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from http import HTTPStatus
from urllib.parse import SplitResult

import h11

from edge_agent.sandbox.runtime import HOST_NETWORK, Sandbox
from edge_agent.site_network.routes import ProxyRefusedError, RouteError, ServerRoute, choose_route
from intertie.transport.http_stream import Headers, HttpStream
from intertie.transport.pinning import split_target
from intertie.transport.proxy import Proxy, join_host_port

CONNECT_TIMEOUT_S = 10
_MAX_ADDRESSES = 3
_MAX_LOOKUPS = 32


class Dialer:
    """Finds routes. It has its own threads, because a tenant's name server can be slow."""

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        self._threads = ThreadPoolExecutor(_MAX_LOOKUPS, "lookup")

    def close(self) -> None:
        """Release the threads."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def route(self, url: SplitResult, project: str) -> ServerRoute:
        """Return a project's route to the server of a URL. Raises RouteError or ValueError."""
        sandbox = self._sandbox
        host = url.hostname or ""
        port = url.port or (80 if url.scheme == "http" else 443)
        network = sandbox.settings.network if sandbox.site.proxy else sandbox.network
        policy = None if network == HOST_NETWORK else sandbox.policy.of_project(project)
        addresses: list[str] = []
        if policy is not None:
            # In a restricted network, even a DNS query must not carry data out.
            is_numeric = policy.is_restricted and not policy.names(host, port)
            addresses = await asyncio.wrap_future(self._threads.submit(_resolve, host, is_numeric))
        is_tunnel = url.scheme != "http"
        route = choose_route(sandbox.site, policy, host, port, addresses, is_tunnel=is_tunnel)
        return replace(route, addresses=addresses)


async def open_tunnel(route: ServerRoute) -> HttpStream:
    """Return a connection to the server itself. Raises RouteError."""
    problem = RouteError("the name has no address")
    for host in route.hosts[:_MAX_ADDRESSES]:
        target = join_host_port(host, route.port)
        try:
            if route.proxy is None:
                return await _connect(host, route.port)
            with ExitStack() as on_error:
                stream = await _connect_to_proxy(route.proxy)
                on_error.callback(stream.abort)
                headers = [("Host", target), *route.proxy.headers.items()]
                await stream.send(h11.Request(method="CONNECT", target=target, headers=headers))
                await stream.send(h11.EndOfMessage())
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    status = (await receive_response(stream)).status_code
                if stream.http.their_state is h11.SWITCHED_PROTOCOL:
                    on_error.pop_all()
                    return stream
            problem = ProxyRefusedError(f"the site's proxy answers {status} for {target}")
        except (OSError, h11.ProtocolError) as exc:
            peer = "the site's proxy" if route.proxy else target
            problem = RouteError(f"{peer}: {describe_error(exc)}")
    raise problem


async def send_request(
    route: ServerRoute, method: bytes, url: SplitResult, headers: Headers
) -> HttpStream:
    """Send the head of a plain HTTP request on a new connection. Raises RouteError."""
    host = url.netloc.rpartition("@")[2]
    target = (url.path or "/") + (f"?{url.query}" if url.query else "")
    own = {"Host": host, "Connection": "close"}
    if route.proxy is not None:
        target = f"http://{host}{target}"
        own |= route.proxy.headers
    headers = [*((name.encode(), value.encode()) for name, value in own.items()), *headers]
    request = h11.Request(method=method, target=target, headers=headers)
    stream = await (_connect_to_proxy(route.proxy) if route.proxy else open_tunnel(route))
    stream.writer.write(stream.http.send(request))
    return stream


async def receive_response(stream: HttpStream) -> h11.Response:
    """Return the head of the final response. Raises RouteError for status 407."""
    while not isinstance(event := await stream.receive(), h11.Response):
        pass
    if event.status_code == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
        raise RouteError("the site's proxy answers 407, so it needs a valid user and password")
    return event


def describe_error(exc: Exception) -> str:
    """Return the cause of a failed connection. It quotes nothing that the proxy has sent."""
    return "no valid answer" if isinstance(exc, h11.ProtocolError) else str(exc) or "no answer"


async def _connect_to_proxy(proxy: Proxy) -> HttpStream:
    try:
        return await _connect(*split_target(proxy.address))
    except OSError as exc:
        raise RouteError(f"the site's proxy is down ({describe_error(exc)})") from None


async def _connect(host: str, port: int) -> HttpStream:
    async with asyncio.timeout(CONNECT_TIMEOUT_S):
        return HttpStream(h11.Connection(h11.CLIENT), *await asyncio.open_connection(host, port))


def _resolve(host: str, is_numeric: bool) -> list[str]:
    """Return the addresses of a name, IPv4 first."""
    flags = socket.AI_NUMERICHOST if is_numeric else 0
    # A proxy may take `10.0.0.1.` for an address.
    name = host.rstrip(".")
    try:
        found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM, flags=flags)
    except OSError, UnicodeError:
        return []
    return [str(each[4][0]) for each in sorted(found, key=lambda each: each[0])]
