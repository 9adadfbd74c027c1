"""The relay between sandboxes and a site's proxy. tests/sites has it with Squid."""

import asyncio
import threading
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from edge_agent.domain.settings import SandboxSettings
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.sandbox.site import INDEX_ONLY, RelayAddress
from edge_agent.site_network import dialer
from edge_agent.site_network.probes import probe_sources
from edge_agent.site_network.relay import ProxyRelay
from intertie.base.values import changed
from intertie.model.site_network import SiteNetwork
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

SECRET = b64encode(b"campus:s3cret").decode()
USER = "projects.vision.tasks.a.runs.1"
NAMES = {"public.test": ["198.51.100.7"], "both.test": ["198.51.100.7", "10.0.0.1"]}


@dataclass
class RelayedSite:
    """A sandbox, and a proxy that answers with `status` and a copy of the request."""

    sandbox: Sandbox
    seen: str = ""
    status: int = 404

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            self.seen += (await reader.read(1 << 16)).decode()
            writer.write(f"HTTP/1.1 {self.status} X\r\n\r\n{self.seen}".encode())

    async def ask(self, request: str, user: str = USER, rest: str = "") -> int:
        relay = self.sandbox.relay
        login = b64encode((user if ":" in user else relay.login(user)).encode()).decode()
        reader, writer = await asyncio.open_connection("127.0.0.1", relay.port)
        with closing(writer):
            head = f"{request} HTTP/1.1\r\nHost: 10.0.0.1\r\nProxy-Authorization: Basic {login}"
            writer.write(f"{head}\r\n\r\n{rest}".encode())
            response = (await reader.read()).decode()
        assert SECRET not in response
        return int(response.split()[1])


@pytest.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[RelayedSite]:
    resolve = dialer._resolve
    monkeypatch.setattr(dialer, "_resolve", lambda host, _: NAMES.get(host) or resolve(host, True))
    site = RelayedSite(Sandbox(SandboxSettings(), tmp_path, None))
    relay = ProxyRelay(site.sandbox)
    site.sandbox.relay = RelayAddress(await relay.listen(0), "key")
    async with await asyncio.start_server(site.serve, "127.0.0.1", 0) as server:
        proxy = f"http://campus:s3cret@127.0.0.1:{server.sockets[0].getsockname()[1]}"
        site.sandbox.use_site(SiteNetwork(proxy=proxy, mirrors={"packages": "http://10.1.1.1/s"}))
        yield site
        await relay.stop()


async def test_denied_requests_never_reach_the_proxy(site: RelayedSite) -> None:
    hosts = ("10.0.0.1", "10.0.0.1.", "0xa000001", "[::ffff:10.0.0.1]", "127.0.0.1", "both.test")
    for host in hosts:
        assert await site.ask(f"CONNECT {host}:443") == 403, host
    assert await site.ask("CONNECT public.test:25") == 403
    assert await site.ask("CONNECT unknown.test:443") == 502
    assert await site.ask("GET http://public.test/") == 403
    assert await site.ask("GET http://10.0.0.1\\@10.1.1.1/") == 400
    assert await site.ask("TRACE http://10.1.1.1/") == 400
    assert await site.ask("CONNECT public.test:443", f"{USER}:guess") == 407
    assert await site.ask("CONNECT public.test:443", USER + INDEX_ONLY) == 403
    assert not site.seen


async def test_the_proxy_gets_one_checked_request_with_its_password(site: RelayedSite) -> None:
    second = "GET http://10.0.0.1/ HTTP/1.1\r\nHost: a\r\n\r\n"
    assert await site.ask("GET http://10.1.1.1/s/a/", USER + INDEX_ONLY, second) == 404
    assert SECRET in site.seen
    assert "10.0.0.1" not in site.seen
    await site.ask("CONNECT public.test:443")
    assert "CONNECT 198.51.100.7:443" in site.seen

    site.sandbox.use_site(changed(site.sandbox.site, trust_proxy_dns=True))
    await site.ask("CONNECT unknown.test:443")
    assert "CONNECT unknown.test:443" in site.seen
    assert await site.ask("CONNECT both.test:443") == 403


async def test_probes_tell_the_proxy_from_a_mirror(site: RelayedSite) -> None:
    for status, down in {404: [], 429: [], 503: ["packages"], 407: ["packages", "proxy"]}.items():
        site.status = status
        found = await probe_sources(site.sandbox, ["packages", "proxy"])
        assert [source for source, why in found.items() if why] == down


async def test_a_slow_name_server_delays_only_its_project(
    site: RelayedSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer = threading.Event()
    waiting = []

    def resolve(host: str, _: bool) -> list[str]:
        if host == "slow.test":
            waiting.append(host)
            answer.wait()
        return NAMES.get(host, [])

    monkeypatch.setattr(dialer, "_resolve", resolve)
    slow = asyncio.gather(*(site.ask("CONNECT slow.test:443") for _ in range(40)))
    try:
        await eventually(lambda: waiting)
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            assert await site.ask("CONNECT both.test:443", USER.replace("vision", "b")) == 403
    finally:
        answer.set()
        await slow
