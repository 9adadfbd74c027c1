"""Find out which sources the node reaches. A probe requests nothing that a tenant has chosen."""

import asyncio
import ssl
from collections.abc import Collection
from contextlib import ExitStack, closing, suppress
from urllib.parse import SplitResult, urlsplit

import h11

from edge_agent.sandbox.runtime import Sandbox
from edge_agent.site_network import dialer
from edge_agent.site_network.routes import ProxyRefusedError, RouteError, ServerRoute
from intertie.base.system_trust import system_tls_context
from intertie.model.images import DOCKER_HUB
from intertie.model.site_network import MIRROR_KINDS, PROXY
from intertie.transport.proxy import parse_proxy

_TIMEOUT_S = 2 * dialer.CONNECT_TIMEOUT_S
_NO_SERVER = "intertie-probe.invalid"
"""A proxy checks the password before it finds that this name does not exist (RFC 6761)."""


async def probe_sources(sandbox: Sandbox, sources: Collection[str]) -> dict[str, str]:
    """Return for each source why it cannot be reached and the remedy, or ""."""
    tls = await asyncio.to_thread(system_tls_context, added_pem=sandbox.site.ca_pem)
    project = next(iter(sandbox.policy.by_project), "")  # Guests may not reach a lab's registry.

    async def probe(source: str) -> str:
        if source == PROXY:
            return await _probe_proxy(sandbox.site.proxy)
        problems = []
        for url in map(urlsplit, _urls_of(source, sandbox)):
            try:
                async with asyncio.timeout(_TIMEOUT_S):
                    await _request(await routes.route(url, project), url, tls)
            except ssl.SSLCertVerificationError as exc:
                if not (sandbox.site.proxy or source in sandbox.site.mirrors):
                    return ""  # Tools can have their own CAs, as in /etc/containers.
                problems.append(f"{url.hostname}: {exc.verify_message}; check network.ca_file")
            except (RouteError, OSError, ValueError, h11.ProtocolError) as exc:
                why = dialer.describe_error(exc)
                problems.append(f"{url.hostname}: {why}; check network.proxy and network.mirrors")
            else:
                return ""
        return next(iter(problems), "")

    async def confirm(source: str) -> str:
        return await probe(source) and await probe(source)

    with closing(dialer.Dialer(sandbox)) as routes:
        return dict(zip(sources, await asyncio.gather(*map(confirm, sources)), strict=True))


def _urls_of(source: str, sandbox: Sandbox) -> list[str]:
    """Return the URLs of which one must answer. Skopeo falls back from a mirror to its origin."""
    if kind := MIRROR_KINDS.get(source):
        url = next(filter(None, map(sandbox.variables().get, kind.all_variables)), kind.origin)
        return [url.rstrip("/") + kind.probe_path] if url.startswith("http") else []
    origin = "https://registry-1.docker.io/v2/" if source == DOCKER_HUB else f"https://{source}/v2/"
    if mirror := sandbox.site.mirrors.get(source):
        return [urlsplit(mirror)._replace(path="/v2/").geturl(), origin]
    return [origin] if source == DOCKER_HUB else []


async def _probe_proxy(url: str) -> str:
    if not url:
        return ""
    route = ServerRoute((_NO_SERVER,), 443, parse_proxy(url, "network.proxy"))
    try:
        with suppress(ProxyRefusedError):
            (await dialer.open_tunnel(route)).abort()
    except RouteError as exc:
        return f"{exc}; check network.proxy"
    return ""


async def _request(route: ServerRoute, url: SplitResult, tls: ssl.SSLContext) -> None:
    with ExitStack() as stack:
        if url.scheme == "http":
            stream = await dialer.send_request(route, b"HEAD", url, [])
            stack.callback(stream.abort)
        else:
            stream = await dialer.open_tunnel(route)
            stack.callback(stream.writer.transport.abort)
            await stream.writer.start_tls(tls, server_hostname=url.hostname)
            stack.callback(stream.writer.close)
            stream.http = h11.Connection(h11.CLIENT)
            headers = [("Host", url.netloc.rpartition("@")[2])]
            await stream.send(h11.Request(method="HEAD", target=url.path, headers=headers))
        status = (await dialer.receive_response(stream)).status_code
    # A tenant could provoke 429, and some servers answer HEAD with 501.
    if status in (500, 502, 503, 504):
        raise RouteError(f"the answer is {status}")
