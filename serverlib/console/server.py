"""Serve the console with uvicorn, in the service's event loop."""

import asyncio
import socket
import ssl
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.errors import Reason, error
from serverlib.config import ConsoleSection
from serverlib.console.application import make_application
from serverlib.console.sessions import ConsoleSessions
from serverlib.console.visit import ConsoleSite
from serverlib.rpc.server import Server
from serverlib.runtime.http_server import BoundedHttpServer

STOP_GRACE_S = 1
RELOAD_S = 60.0
MAX_CONNECTIONS = 1_000
HEADERS_TIMEOUT_S = 10.0
DATE_INTERVAL_S = scaled(1.0)

_log = logger(__name__)


class _Uvicorn(BoundedHttpServer):
    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self.stop_requested = asyncio.Event()

    async def main_loop(self) -> None:
        # uvicorn's own loop polls ten times a second, more often than all the rest of an idle
        # service wakes up.
        while not self.stop_requested.is_set():
            await self.on_tick(0)  # Updates the Date header.
            with suppress(TimeoutError):
                async with asyncio.timeout(DATE_INTERVAL_S):
                    await self.stop_requested.wait()

    def capture_signals(self) -> AbstractContextManager[None]:  # type: ignore[override]  # a wider type
        return nullcontext()  # The service handles signals.


class _Connection(H11Protocol):
    """Limits the number of connections, and closes those that send no request.

    Without this, uvicorn keeps any number of silent connections open forever. Anyone could then
    lock users out and use up the service's file descriptors.
    """

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # as in uvicorn
        super().connection_made(transport)
        self._last_request: object = None
        self._timer = self.loop.call_later(HEADERS_TIMEOUT_S, self._close_if_idle)
        if len(self.connections) > MAX_CONNECTIONS:
            transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._timer.cancel()
        super().connection_lost(exc)

    def _close_if_idle(self) -> None:
        request = self.cycle
        if request is self._last_request and (request is None or request.response_complete):
            self.transport.close()
            return
        self._last_request = request
        self._timer = self.loop.call_later(HEADERS_TIMEOUT_S, self._close_if_idle)


class ConsoleServer:
    """Starts to serve when it is created, and tells `sessions` its URL.

    Raises:
        IntertieError: CONFIG_INVALID if the address or the certificate cannot be used.
    """

    def __init__(
        self,
        config: ConsoleSection,
        site: ConsoleSite,
        sessions: ConsoleSessions,
        api: Server,
        clock: Clock,
    ) -> None:
        settings = uvicorn.Config(
            make_application(site, sessions, api, clock),
            ssl_certfile=config.cert_file,
            ssl_keyfile=config.key_file,
            http=_Connection,
            ws="none",
            lifespan="off",
            log_config=None,
            log_level="error",
            access_log=False,
            proxy_headers=False,
            server_header=False,
            limit_concurrency=MAX_CONNECTIONS,
            timeout_graceful_shutdown=STOP_GRACE_S,
        )
        host, _, port = config.listen.rpartition(":")
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            settings.load()
            listener = socket.create_server((host.strip("[]"), int(port)), family=family)
        except (OSError, OverflowError) as exc:
            raise error(
                Reason.CONFIG_INVALID,
                f"Cannot serve the console on {config.listen}: {exc}.",
                remedy="Check console.listen, console.cert_file and console.key_file.",
            ) from exc
        scheme = "https" if config.cert_file else "http"
        url = config.url or f"{scheme}://{host}:{listener.getsockname()[1]}"
        # Browsers omit the default port in Host and Origin.
        sessions.url = url.removesuffix(":443" if url.startswith("https:") else ":80")
        self._server = _Uvicorn(settings)
        self._task = asyncio.create_task(self._server.serve([listener]), name="console")
        self._reloading: asyncio.Task[None] | None = None
        if settings.ssl and config.cert_file:
            reload = _reload_certificate(settings.ssl, config.cert_file, config.key_file)
            self._reloading = asyncio.create_task(reload, name="console certificate")

    async def stop(self) -> None:
        """Stop listening, and cancel the requests that do not finish within `STOP_GRACE_S`."""
        self._server.stop_requested.set()
        await cancel_and_wait(self._reloading)
        await self._task


async def _reload_certificate(context: ssl.SSLContext, cert: Path, key: Path | None) -> None:
    """Use renewed files for new connections. Certificates that browsers trust expire in weeks."""
    while True:
        await asyncio.sleep(RELOAD_S)
        try:
            # A certificate that does not match its key would break the context that loads it.
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(cert, key)
            context.load_cert_chain(cert, key)
        except OSError as exc:
            _log.warning("cannot reload the console's certificate", error=str(exc))
