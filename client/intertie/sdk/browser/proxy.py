"""Listen on loopback, and send a signed-in browser's requests to a gateway as the user."""

import asyncio
import secrets
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from urllib.parse import urlsplit

import h11

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import Clock
from intertie.base.timeouts import scaled
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.load import CERT, KEY, IdentityDirectory
from intertie.model.services import Service, ServiceRegion
from intertie.model.spec import ServiceProtocol
from intertie.sdk.browser.session import LINK_TTL_MS, BrowserSession
from intertie.sdk.tunnel.forward import listen_on
from intertie.transport.http_stream import HttpStream, LocalReply, relay
from intertie.transport.proxy import proxy_for

_CONNECT_S = scaled(10.0)
_IDLE_S = 60.0
"""Shorter than the gateway's idle timeout, and than that of most NAT routers."""


def browser_regions(service: Service, region: str = "") -> list[ServiceRegion]:
    """Return the regions to try, those with replicas first. Raises if a browser can use none."""
    if service.protocol is not ServiceProtocol.HTTP:
        raise invalid("service.protocol", f"is {service.protocol}, which a browser cannot use")
    sites = [site for site in service.regions if site.url and region in ("", site.region)]
    if not sites:
        raise error(
            Reason.WRONG_STATE,
            f"{service.name} is not served in {region or 'any region'}.",
            remedy=f"See its regions: intertie service show {service.name}",
        )
    return sorted(sites, key=lambda site: not service.count_ready(site.region))


class BrowserProxy:
    """A proxy for the service `PROJECT/NAME`. The caller may replace `sites` at any time."""

    def __init__(
        self,
        service: str,
        sites: Sequence[ServiceRegion],
        identity: IdentityDirectory,
        clock: Clock,
    ) -> None:
        self.sites = sites
        self._identity = identity
        self._clock = clock
        self._last_region = ""
        self._connections: set[asyncio.Task[None]] = set()
        self.session = BrowserSession(
            service=service,
            host=b"",
            token=secrets.token_urlsafe(32).encode(),
            link_expires_ms=0,
            secret=secrets.token_urlsafe(32).encode(),
        )

    @asynccontextmanager
    async def listening(self, port: int = 0) -> AsyncIterator[str]:
        """Serve on `port`, or on a free one, and yield the link. Leaving ends all connections.

        Raises:
            IntertieError: UNREACHABLE if no gateway answers; PORT_IN_USE.
        """
        (await self._connect()).abort()
        async with AsyncExitStack() as stack:
            stack.push_async_callback(lambda: cancel_and_wait(*self._connections))
            for listener in listen_on("127.0.0.1", port):
                server = await asyncio.start_server(self._accept, sock=listener)
                stack.callback(server.close)
                port = listener.getsockname()[1]
            name = self.session.service.partition("/")[2]
            self.session.host = f"{name}-{secrets.token_hex(8)}.localhost:{port}".encode()
            self.session.link_expires_ms = self._clock.now().utc_ms + LINK_TTL_MS
            yield self.session.link

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        browser = HttpStream(h11.Connection(h11.SERVER), reader, writer)
        task = asyncio.create_task(self._serve(browser))
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)
        task.add_done_callback(lambda _: writer.close())

    async def _serve(self, browser: HttpStream) -> None:
        try:
            reply = await self._forward(browser)
        except IntertieError as exc:
            reply = LocalReply(502, f"{exc.message} {exc.remedy}")
        except (OSError, h11.ProtocolError) as exc:
            reply = LocalReply(502, f"The connection to the gateway failed: {exc}")
        if reply and browser.http.our_state is h11.SEND_RESPONSE:
            with suppress(OSError, h11.ProtocolError):
                await browser.reply(reply)

    async def _forward(self, browser: HttpStream) -> LocalReply | None:
        """Pass on requests until the connection ends, or until one needs our own reply."""
        session = self.session
        gateway = credentials = None
        try:
            while True:
                async with asyncio.timeout(_IDLE_S):
                    request = await browser.receive()
                if not isinstance(request, h11.Request):
                    return None
                headers = list(request.headers)
                if reply := session.intercept(request.target, headers, self._clock.now().utc_ms):
                    return reply
                if gateway and (gateway.is_closed or credentials != self._identity.current):
                    gateway.abort()
                    gateway = None
                if gateway is None:
                    credentials = self._identity.current
                    gateway = await self._connect()
                rewrite = partial(session.to_browser, sent_pin=session.pin)
                headers = session.to_gateway(headers)
                await gateway.send(
                    h11.Request(method=request.method, target=request.target, headers=headers)
                )
                if not await relay(browser, gateway, rewrite):
                    return None
        finally:
            if gateway is not None:
                gateway.abort()

    async def _connect(self) -> HttpStream:
        problems = []
        for site in sorted(self.sites, key=lambda site: site.region != self._last_region):
            url = urlsplit(site.url)
            name = f"scheduler.{site.region}.{self._identity.federation}"
            try:
                tls = ssl.create_default_context(cadata=site.trust_pem)
                tls.load_cert_chain(self._identity.path / CERT, self._identity.path / KEY)
                async with asyncio.timeout(_CONNECT_S):
                    connect = partial(asyncio.open_connection, ssl=tls, server_hostname=name)
                    if proxy := proxy_for(url.netloc):
                        server = (url.hostname or "", url.port or 443)
                        tunnel = await asyncio.to_thread(proxy.connect, *server, _CONNECT_S)
                        streams = await connect(sock=tunnel)
                    else:
                        streams = await connect(url.hostname, url.port)
            except OSError as exc:
                problems.append(f"{site.region} at {url.netloc}: {str(exc) or 'no answer'}")
                continue
            self._last_region = site.region
            return HttpStream(h11.Connection(h11.CLIENT), *streams)
        message = f"No gateway of {self.session.service} can be reached: {'; '.join(problems)}."
        raise error(Reason.UNREACHABLE, message, remedy="Check its service port: intertie status")
