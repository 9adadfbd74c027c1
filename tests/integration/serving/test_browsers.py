"""Keys, CORS, public services, WebSockets and `service open`, through real HAProxy processes."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest

from intertie.base.clock import SystemClock
from intertie.model.services import ServiceRegion
from intertie.sdk.browser.proxy import BrowserProxy
from intertie.sdk.browser.session import LINK_TTL_MS
from regional.adapters.serving.load import load_report
from regional.adapters.serving.requests import RequestLog
from regional.adapters.serving.revocation import close_revoked_websockets
from serverlib.haproxy import config
from serverlib.telemetry.registry import Metrics
from tests.support import serving
from tests.support.browser import open_browser
from tests.support.serving import KEY, ROUTE, Campus
from tests.support.waiting import eventually

APP, EVIL = "https://app.example.org", "https://evil.example.org"
ANN = "project/vision/ann"


@pytest.fixture
async def campus(tmp_path: Path) -> AsyncIterator[Campus]:
    """The edge has no replica, so every request spills."""
    async with serving.campus(tmp_path) as campus:
        await campus.near.load(campus.edge, sources=("edge",))
        await campus.near.add_replica()
        await campus.edge.load(campus.near, peers=("near",), cors=(APP,))
        yield campus


async def websocket(client: httpx.AsyncClient, **headers: str) -> httpx.Response:
    """Send a handshake. The connection stays open until the client is closed."""
    headers |= {
        "connection": "upgrade",
        "upgrade": "websocket",
        "sec-websocket-key": "dGhlIHNhbXBsZSBub25jZQ==",
    }
    return await client.send(client.build_request("GET", "/ws", headers=headers), stream=True)


async def echoes(socket: httpx.Response) -> bool:
    stream = socket.extensions["network_stream"]
    await stream.write(b"ping\n")
    return bool(await stream.read(5) == b"ping\n")


@asynccontextmanager
async def opened(campus: Campus) -> AsyncIterator[tuple[BrowserProxy, httpx.AsyncClient, str]]:
    """Yield the proxy of `service open`, a browser, and the link. The first gateway is down."""
    trust_pem = campus.edge.peer.gateway.trust_pem
    sites = [
        ServiceRegion(region=site.region, url=f"https://{site.address}/", trust_pem=trust_pem)
        for site in (campus.far, campus.edge)
    ]
    proxy = BrowserProxy("vision/inspect", sites, campus.pki.identity(ANN), SystemClock())
    async with proxy.listening() as link:
        url = urlsplit(link)
        async with httpx.AsyncClient(
            base_url=f"http://127.0.0.1:{url.port}",
            headers={"host": url.netloc},
            trust_env=False,
            timeout=60,
        ) as browser:
            yield proxy, browser, f"{url.path}?{url.query}"


async def test_keys_and_cors(campus: Campus) -> None:
    client = campus.edge.client("")
    for headers, passed_on in [
        ({"x-api-key": KEY}, None),
        ({"x-api-key": KEY, "authorization": "Bearer unused"}, None),
        ({"x-api-key": KEY, "authorization": f"Bearer {KEY}"}, None),
        ({"x-api-key": "of-the-app", "authorization": f"Bearer {KEY}"}, "of-the-app"),
    ]:
        answer = await client.get("/", headers=headers)
        assert (answer.status_code, answer.json().get("x-api-key")) == (200, passed_on)
        assert KEY not in answer.text

    asks = {"access-control-request-method": "PUT", "access-control-request-headers": "a,x-api-key"}
    allowed = await client.options("/", headers=asks | {"origin": APP})
    assert allowed.headers["access-control-allow-headers"] == "a,x-api-key"
    wide_open = {"x-api-key": KEY, "reply-access-control-allow-origin": "*"}
    for method, headers, status, origin in [
        ("OPTIONS", asks | {"origin": APP}, 204, APP),
        ("OPTIONS", {"access-control-request-method": "PUT", "origin": APP}, 204, APP),
        ("OPTIONS", asks | {"origin": EVIL}, 403, None),
        ("GET", {"origin": APP, "x-api-key": "itk_wrong"}, 401, APP),
        ("GET", wide_open | {"origin": APP}, 200, APP),
        ("GET", wide_open | {"origin": EVIL}, 200, None),
    ]:
        answer = await client.request(method, "/", headers=headers)
        assert answer.status_code == status
        assert answer.headers.get("access-control-allow-origin") == origin

    user = campus.edge.client("", campus.pki.directory(ANN))
    assert (await user.post("/")).status_code == 200
    assert (await user.post("/", headers={"origin": EVIL})).status_code == 401


@pytest.mark.heavy
async def test_a_public_service_shares_no_origin_and_no_cookies(campus: Campus) -> None:
    await campus.edge.load(campus.near, public=True)
    await eventually(lambda: any("stopped" in line for line in campus.edge.lines))
    headers = {"cookie": "a=1", "reply-set-cookie": "b=2", "reply-clear-site-data": '"*"'}
    for key in ("", "placeholder"):
        answer = await campus.edge.client(key).get("/", headers=headers)
        assert answer.headers["intertie-region"] == "near"
        assert not {"cookie", "authorization"} & set(answer.json())
        assert not {"set-cookie", "clear-site-data"} & set(answer.headers)
        assert answer.headers["content-security-policy"].startswith("sandbox")
    assert (await websocket(campus.edge.client(""), origin=EVIL)).status_code == 403

    program = campus.edge.client()
    answer = await program.get("/", headers=headers)
    assert (answer.json()["cookie"], answer.headers["set-cookie"]) == ("a=1", "b=2")
    console = {"cookie": "a=1; __Host-intertie-7170=secret"}
    assert "secret" not in (await program.get("/", headers=console)).text


async def test_websockets_have_their_own_limit_and_spill(campus: Campus) -> None:
    edge = campus.edge
    await edge.load(campus.near, queue_timeout_ms=50)
    await edge.add_replica()
    client = edge.client()

    sockets = [await websocket(client) for _ in range(4)]

    assert [each.headers["intertie-region"] for each in sockets] == ["edge"] * 2 + ["near"] * 2
    assert (await websocket(client)).status_code == 503
    requests = RequestLog(Metrics(), "edge", SystemClock())
    [load] = load_report([ROUTE], await edge.sync(), {}, requests).services
    assert (load.in_flight, load.spilled, load.websockets) == (0, 0, 4)
    for site in (edge, campus.near):
        assert (await site.client().get("/")).headers["intertie-region"] == site.region
    assert all([await echoes(each) for each in sockets])


@pytest.mark.heavy
async def test_a_websocket_waits_for_the_first_replica(campus: Campus) -> None:
    await campus.far.load()
    waiting = asyncio.create_task(websocket(campus.far.client()))
    await eventually(lambda: "waiting" in campus.far.lines)
    await campus.far.add_replica()
    assert await echoes(await waiting)


@pytest.mark.heavy
@pytest.mark.parametrize(("is_ban", "must_reload"), [(True, True), (False, False)])
async def test_a_ban_or_a_revoked_key_closes_only_its_websockets(
    campus: Campus, is_ban: bool, must_reload: bool
) -> None:
    edge, ann = campus.edge, campus.pki.identity(ANN)
    by_user = await websocket(edge.client("", ann.path))
    by_key = await websocket(edge.client())
    if is_ban:
        edge.banned_serials = frozenset({ann.current.identity.serial})
    keys = ROUTE.key_sha256s if is_ban else ()
    settings = await edge.load(campus.near, must_reload=must_reload, key_sha256s=keys)

    await close_revoked_websockets(edge.gateway, settings)

    await campus.near.wait_for("sockets", "replica-0", active=1)
    assert await echoes(by_key if is_ban else by_user)


async def test_a_link_signs_in_one_browser_and_no_other_site(campus: Campus) -> None:
    async with opened(campus) as (proxy, browser, link):
        session = proxy.session
        late_ms = SystemClock().now().utc_ms + LINK_TTL_MS
        expired = session.intercept(link.encode(), [(b"host", session.host)], late_ms)
        assert expired is not None
        assert expired.status == 401
        statuses = [(await browser.get(path)).status_code for path in ("/", link[:-1], link, link)]
        assert statuses == [401, 401, 200, 401]

        answer = await browser.get("/", headers={"reply-set-cookie": "a=1; Domain=localhost"})
        assert answer.headers["set-cookie"] == "a=1"
        assert "content-security-policy" not in answer.headers
        own = f"http://{session.host.decode()}"
        headers = {"origin": own, "authorization": "Bearer app", "intertie-service": "vision/other"}
        seen = (await browser.post("/a/b", headers=headers, content=b"x" * 3_000_000)).json()
        assert (seen["path"], seen["size"], seen["cookie"]) == ("/a/b", 3_000_000, "a=1")
        assert (seen["authorization"], seen["x-forwarded-proto"]) == ("Bearer app", "http")
        assert await echoes(await websocket(browser, origin=own))

        for origin in (EVIL, "null", own.rpartition(":")[0]):
            assert (await browser.post("/", headers={"origin": origin})).status_code == 403
            assert (await websocket(browser, origin=origin)).status_code == 403
        assert (await browser.get("/", headers={"sec-fetch-site": "same-site"})).status_code == 403
        assert (await browser.get("/", headers={"host": "evil.example.org"})).status_code == 421

        async with browser.stream("GET", "/until-closed") as events:
            assert await anext(events.aiter_lines()) == "data: 1"
        await campus.near.wait_for("local", "replica-0", active=0)


@pytest.mark.heavy
async def test_a_browser_stays_with_its_replica_while_that_exists(campus: Campus) -> None:
    async with opened(campus) as (_, browser, link):
        await browser.get(link)
        await browser.get("/")
        others = [await site.add_replica() for site in (campus.near, campus.edge, campus.edge)]
        for _ in range(4):
            assert (await browser.get("/")).status_code == 200
            assert await echoes(await websocket(browser))
        assert not any(replica.paths for replica in others)

        campus.near.servers.clear()
        await campus.near.sync()
        for _ in range(4):
            assert (await browser.get("/")).status_code == 200
        assert sorted(len(replica.paths) for replica in others) == [0, 0, 4]


@pytest.mark.heavy
async def test_reloads_do_not_multiply_the_websockets_of_a_project(
    campus: Campus, monkeypatch: pytest.MonkeyPatch
) -> None:
    edge = campus.edge
    old = await websocket(edge.client())
    settings = await edge.load(campus.near)
    await eventually(lambda: any("stopped" in line for line in edge.lines))
    new = await websocket(edge.client())
    assert (old.status_code, new.status_code) == (101, 101)
    monkeypatch.setattr(config, "MAX_CONNECTIONS", 8)

    await close_revoked_websockets(edge.gateway, settings)

    await campus.near.wait_for("sockets", "replica-0", active=1)
    assert await echoes(new)


@pytest.mark.heavy
async def test_chromium_opens_a_websocket_only_from_the_page_itself(campus: Campus) -> None:
    opens = """(host) => new Promise((resolve) => {
        const socket = new WebSocket(`ws://${host}/ws`);
        socket.onopen = () => resolve(true);
        socket.onerror = () => resolve(false);
    })"""
    async with (
        opened(campus) as (own, _, _),
        opened(campus) as (other, _, _),
        open_browser() as browser,
    ):
        for proxy in (own, other):
            await browser.page.goto(proxy.session.link)
            await browser.page.wait_for_url(f"http://{proxy.session.host.decode()}/")
            assert await browser.page.evaluate(opens, own.session.host.decode()) == (proxy is own)
