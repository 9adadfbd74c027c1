"""Read and write blobs at signed URLs: those of a data server, or of an S3 store.

This uses `http.client`, which takes a quarter of the CPU time of httpx for a download. Each
connection has its own thread, so a slow server delays nothing else.
"""

import asyncio
import ctypes
import os
import socket
import ssl
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse

from intertie.base.logs import logger
from intertie.base.system_trust import system_tls_context
from intertie.base.values import Value
from intertie.transport.proxy import Proxy, join_host_port, proxy_for

PIECE_BYTES = 1 << 20
MAX_WRITE_BYTES = 16 << 20
"""A write cannot resume. This is enough for a chunk of a tree, and a range of a cached input."""
CONNECT_TIMEOUT_S = 4.0
"""Short, because a firewall that drops the packets delays a save by this much."""
IDLE_TIMEOUT_S = 30.0
KEEP_ALIVE_S = 3.0
"""How long an idle connection is kept for reuse. Servers wait longer before they close it."""
MAX_ATTEMPTS = 3
"""Each attempt has a new URL, so an expired one costs only one of them."""
_MFD_CLOEXEC = 1
"""For memfd_create(2), which the Python of the bundle does not wrap."""
_MIN_PAUSE_S = 30.0
_MAX_PAUSE_S = 1800.0

_log = logger(__name__)


class BlobRoute(Value, frozen=True, kw_only=True):
    """How to reach a server.

    Attributes:
        server_name: For a data server, the name in its region's certificate. TLS is then mutual.
        trust_pem: The only anchor for a data server, or one besides the system's for a store.
    """

    host: str
    port: int
    proxy: Proxy | None = None
    uses_tls: bool = True
    server_name: str = ""
    trust_pem: str = ""


def data_server_route(address: str, port: int, server_name: str, trust_pem: str) -> BlobRoute:
    """Return the route to the data server of the scheduler that is reached at `host:port`.

    A region names only the port, and must show its certificate there before it gets a request. So
    it cannot direct a reader to another service.
    """
    host = address.rpartition("/")[2].rpartition(":")[0].strip("[]")
    return BlobRoute(
        host=host, port=port, proxy=proxy_for(address), server_name=server_name, trust_pem=trust_pem
    )


def mutual_tls(identity_pem: bytes, trust_pem: str, *, is_server: bool) -> ssl.SSLContext:
    """Return a context for a key with its certificates. The anchors need not be roots."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(cadata=trust_pem)
    # OpenSSL reads only files, and those of the identity may be in the middle of a renewal.
    with os.fdopen(ctypes.CDLL(None).memfd_create(b"identity", _MFD_CLOEXEC), "wb", 0) as file:
        file.write(identity_pem)
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context


class BlobRequestError(Exception):
    """A request has failed. The message never contains the URL, which is a secret."""

    def __init__(self, message: str, *, is_unreachable: bool = False) -> None:
        super().__init__(message)
        self.is_unreachable = is_unreachable


class RouteBreaker:
    """A circuit breaker for one server. While it is open, transfers take a slower path."""

    def __init__(self, server: str) -> None:
        self._server = server
        self._open_until_s = 0.0
        self._pause_s = _MIN_PAUSE_S

    @property
    def is_usable(self) -> bool:
        """Whether to ask for the server's URLs."""
        return asyncio.get_running_loop().time() >= self._open_until_s

    def on_success(self) -> None:
        """Make the next pause short again."""
        self._pause_s = _MIN_PAUSE_S

    def on_failure(self, failure: BlobRequestError, attempts: int = MAX_ATTEMPTS) -> None:
        """Open the breaker if the server is unreachable, or if one transfer keeps failing."""
        if self.is_usable and (failure.is_unreachable or attempts >= MAX_ATTEMPTS):
            _log.warning(
                f"cannot use {self._server}; transfers take a slower path",
                why=str(failure),
                retry_in_s=self._pause_s,
            )
            self._open_until_s = asyncio.get_running_loop().time() + self._pause_s
            self._pause_s = min(2 * self._pause_s, _MAX_PAUSE_S)


class BlobClient:
    """A pool of connections. `identity_pem` returns the caller's current key and certificates."""

    def __init__(self, identity_pem: Callable[[], bytes]) -> None:
        self._identity_pem = identity_pem
        self._idle: dict[_Connection, asyncio.TimerHandle] = {}

    async def get(
        self, route: BlobRoute, path: str, offset: int, size: int
    ) -> AsyncGenerator[bytes]:
        """Stream a blob of `size` bytes from an offset, unverified. Raises BlobRequestError."""
        with self._connection(route) as connection:
            response = await connection.exchange("GET", path, {"Range": f"bytes={offset}-"})
            if response.length != size - offset:
                raise BlobRequestError(f"{route.host} did not send the requested range")
            while response.length:
                if not (data := await connection.call(partial(response.read, PIECE_BYTES))):
                    raise BlobRequestError(f"{route.host} closed the connection")
                yield data

    async def put(
        self, route: BlobRoute, path: str, headers: Mapping[str, str], content: bytes
    ) -> None:
        """Write a blob. Raises BlobRequestError."""
        view = memoryview(content)
        pieces = (view[at : at + PIECE_BYTES] for at in range(0, len(view), PIECE_BYTES))
        with self._connection(route) as connection:
            headers = {**headers, "content-length": str(len(view))}
            response = await connection.exchange("PUT", path, headers, pieces)
            await connection.call(partial(response.read, PIECE_BYTES))

    def close(self) -> None:
        """Close the idle connections."""
        for connection in list(self._idle):
            self._close_idle(connection)

    @contextmanager
    def _connection(self, route: BlobRoute) -> Iterator[_Connection]:
        connection = next((each for each in reversed(self._idle) if each.route == route), None)
        if connection is None:
            connection = _Connection(route, self._identity_pem())
        else:
            self._idle.pop(connection).cancel()
        try:
            yield connection
        except BaseException:
            connection.abort()
            for other in [each for each in self._idle if each.route == route]:
                self._close_idle(other)  # The server may have restarted.
            raise
        loop = asyncio.get_running_loop()
        self._idle[connection] = loop.call_later(KEEP_ALIVE_S, self._close_idle, connection)

    def _close_idle(self, connection: _Connection) -> None:
        self._idle.pop(connection).cancel()
        connection.abort()


class _Connection(HTTPConnection):
    def __init__(self, route: BlobRoute, identity_pem: bytes) -> None:
        super().__init__(route.host, route.port)
        self.default_port = 443 if route.uses_tls else 80  # The signature covers the Host header.
        self.route = route
        self._identity_pem = identity_pem
        self._thread = ThreadPoolExecutor(1, "blob-client")
        self._socket: socket.socket | None = None
        """Unlike `sock`, this stays set while a connection's last response is read."""
        self._is_aborted = False

    def connect(self) -> None:
        route = self.route
        try:
            if route.proxy is None:
                self.sock = socket.create_connection((route.host, route.port), CONNECT_TIMEOUT_S)
            else:
                self.sock = route.proxy.connect(route.host, route.port, CONNECT_TIMEOUT_S)
            self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if route.uses_tls:
                self.sock.settimeout(2 * CONNECT_TIMEOUT_S)
                tls = _client_tls(self._identity_pem if route.server_name else b"", route.trust_pem)
                name = route.server_name or route.host
                self.sock = tls.wrap_socket(self.sock, server_hostname=name)
        except (OSError, OverflowError) as exc:
            raise self._error(exc, is_unreachable=True) from None
        self.sock.settimeout(IDLE_TIMEOUT_S)
        self._socket = self.sock
        if self._is_aborted:
            raise ConnectionAbortedError

    async def exchange(
        self,
        method: str,
        path: str,
        headers: Mapping[str, str],
        body: Iterable[memoryview] | None = None,
    ) -> HTTPResponse:
        def send() -> HTTPResponse:
            self.request(method, path, body, headers)
            return self.getresponse()

        response = await self.call(send)
        if response.status not in (HTTPStatus.OK, HTTPStatus.PARTIAL_CONTENT):
            response.close()
            raise self._error(f"status {response.status}")
        return response

    async def call[T](self, work: Callable[[], T]) -> T:
        try:
            return await asyncio.wrap_future(self._thread.submit(work))
        except OSError as exc:
            raise self._error(exc, is_unreachable=isinstance(exc, TimeoutError)) from None
        except (HTTPException, ValueError) as exc:
            raise self._error(type(exc).__name__) from None

    def abort(self) -> None:
        """Interrupt the running call, and close the connection after it."""
        self._is_aborted = True
        if self._socket is not None:
            with suppress(OSError):  # SSLSocket's own method would turn encryption off first.
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)
        self._thread.submit(self.close)
        self._thread.shutdown(wait=False)

    def _error(self, cause: object, *, is_unreachable: bool = False) -> BlobRequestError:
        message = f"{join_host_port(self.route.host, self.route.port)}: {cause}"
        return BlobRequestError(message, is_unreachable=is_unreachable)


@lru_cache(maxsize=64)
def _client_tls(identity_pem: bytes, trust_pem: str) -> ssl.SSLContext:
    if identity_pem:
        return mutual_tls(identity_pem, trust_pem, is_server=False)
    return system_tls_context(added_pem=trust_pem)
