"""Serve /metrics and /healthz over HTTP/1.1, from the service's event loop.

It handles one GET request per connection, with limits on size and time. It has no authentication,
so do not expose it outside the host or cluster.

prometheus_client's own server is not used: it starts a thread per connection without a timeout, and
it would report a blocked event loop as healthy.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from prometheus_client import CollectorRegistry
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest

from intertie.errors import Reason, error

MAX_HEAD_BYTES = 8 * 1024
MAX_CONNECTIONS = 128
READ_TIMEOUT_S = 5.0


class TelemetryServer:
    """The HTTP listener.

    Args:
        registry: The metrics to serve at /metrics.
        healthy: Called for each /healthz request. False returns status 503.
    """

    def __init__(self, registry: CollectorRegistry, healthy: Callable[[], bool]) -> None:
        self._registry = registry
        self._healthy = healthy
        self._clients: list[asyncio.StreamWriter] = []
        self._server: asyncio.Server | None = None

    async def start(self, port: int = 0, host: str = "127.0.0.1") -> int:
        """Start listening and return the port. Port 0 picks a free one.

        Raises:
            IntertieError: PORT_IN_USE.
        """
        try:
            self._server = await asyncio.start_server(self._serve, host, port, limit=MAX_HEAD_BYTES)
        except OSError as exc:
            raise error(
                Reason.PORT_IN_USE,
                f"Cannot listen on {host}:{port} for metrics: {exc.strerror}.",
                remedy="Set another metrics port, or 0 to let the system choose.",
            ) from exc
        return int(self._server.sockets[0].getsockname()[1])

    async def stop(self) -> None:
        """Stop listening."""
        if self._server is not None:
            self._server.close()
            await self._server.wait_closed()
            self._server = None

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._clients.append(writer)
        for oldest in self._clients[:-MAX_CONNECTIONS]:  # Silent ones must not keep a probe out.
            oldest.transport.abort()
        with suppress(ConnectionError, TimeoutError):
            try:
                response = await self._respond(reader)
                if writer.is_closing():  # uvloop raises RuntimeError if the client has left.
                    return
                writer.write(response)
                async with asyncio.timeout(READ_TIMEOUT_S):
                    await writer.drain()
            finally:
                self._clients.remove(writer)
                writer.close()

    async def _respond(self, reader: asyncio.StreamReader) -> bytes:
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                head = await reader.readuntil(b"\r\n\r\n")
        except asyncio.LimitOverrunError:
            return _response("431 Request Header Fields Too Large", b"too large\n")
        except asyncio.IncompleteReadError:
            return _response("400 Bad Request", b"not an HTTP request\n")
        method, _, rest = head.partition(b"\r\n")[0].partition(b" ")
        path = rest.partition(b" ")[0].partition(b"?")[0]
        if method != b"GET":
            return _response("405 Method Not Allowed", b"only GET\n")
        if path == b"/metrics":
            return _response("200 OK", generate_latest(self._registry), CONTENT_TYPE_LATEST)
        if path == b"/healthz":
            if self._healthy():
                return _response("200 OK", b"ok\n")
            return _response("503 Service Unavailable", b"not serving\n")
        return _response("404 Not Found", b"try /metrics or /healthz\n")


def _response(status: str, body: bytes, content_type: str = "text/plain; charset=utf-8") -> bytes:
    head = (
        f"HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\n"
        f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    )
    return head.encode("ascii") + body
