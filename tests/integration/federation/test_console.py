"""The console over HTTP, against a real replica: signing in, access control and untrusted text."""

import asyncio
import hashlib
import shutil
import ssl
from collections.abc import AsyncIterator
from dataclasses import dataclass

import httpx
import pytest
from babel.messages.extract import extract_from_dir
from babel.messages.pofile import read_po

from federation.app import Application
from federation.console.pages.task_files import LOG_WINDOW_BYTES
from intertie.api.federation.v1.console_service_pb2 import CreateConsoleLinkRequest
from intertie.api.federation.v1.console_service_pb2_grpc import ConsoleServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.clock import SystemClock
from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.formats.run_status import CONDITION_TEXTS, STEP_TEXTS
from intertie.formats.scaling import SCALING_TEXTS
from intertie.identity.spiffe import federation_dns_name
from intertie.model.spec import OutputSpec, Residency, RunSpec
from intertie.sdk.connection import Endpoint
from intertie.sdk.membership.admin import AdminClient
from serverlib.console.rendering import DIRECTORY, LANGUAGES
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import FederationHarness, make_create, wait_for_state
from tests.support.waiting import eventually

HTML = "<script>alert(1)</script>"
CANCEL = {"action": "cancel"}


@dataclass
class ShiftedClock:
    ahead_ms: int = 0

    def now(self) -> Now:
        now = SystemClock().now()
        return changed(now, utc_ms=now.utc_ms + self.ahead_ms)

    __hash__ = object.__hash__


@pytest.fixture
def clock() -> ShiftedClock:
    return ShiftedClock()


@pytest.fixture
async def replica(harness: FederationHarness, clock: ShiftedClock) -> Application:
    harness.overrides |= {"console.listen": "127.0.0.1:0", "timing.unknown_after": "1s"}
    return await harness.start(clock)


@pytest.fixture
async def web() -> AsyncIterator[httpx.AsyncClient]:
    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=60) as client:
        yield client


async def new_link(
    harness: FederationHarness, web: httpx.AsyncClient, identity: str = "project/demo/ann"
) -> dict[str, str]:
    """Point the client at the console, and return the login form of a new link."""
    stub = ConsoleServiceStub(harness.channel(harness.applications[-1].address, identity))
    link = await stub.CreateConsoleLink(CreateConsoleLinkRequest())
    origin, token = link.url.split("/login#")
    web.base_url, web.headers["origin"] = origin, origin
    return {"token": token}


async def is_signed_in(web: httpx.AsyncClient) -> bool:
    return (await web.get("/tasks")).status_code == 200


async def test_a_link_starts_one_session_that_ends_with_its_identity(
    harness: FederationHarness, replica: Application, web: httpx.AsyncClient, clock: ShiftedClock
) -> None:
    form = await new_link(harness, web)
    assert (await web.get("/tasks")).headers["location"] == "/login?next=%2Ftasks"
    assert (await web.get("/login", params=form)).status_code == 200  # a preview
    cookie = (await web.post("/login", data=form)).headers["set-cookie"]
    assert "HttpOnly" in cookie
    assert "SameSite=lax" in cookie
    assert await is_signed_in(web)
    assert (await web.post("/login", data=form)).status_code == 403

    stolen = dict(web.cookies)
    await web.post("/logout")
    web.cookies.update(stolen)
    assert not await is_signed_in(web)
    web.cookies.clear()

    late = await new_link(harness, web)
    await web.post("/login", data=await new_link(harness, web))
    clock.ahead_ms = 121_000
    assert (await web.post("/login", data=late)).status_code == 403
    clock.ahead_ms = 0

    await replica.stop()
    harness.overrides["console.listen"] = web.base_url.netloc.decode()
    replica = await harness.start(clock)
    assert await is_signed_in(web)

    replica.bans.ban(ids=[str(harness.pki.spiffe_id("project/demo/ann"))])
    assert not await is_signed_in(web)
    assert (await web.get("/tasks", headers={"hx-request": "true"})).headers["hx-redirect"]


async def test_other_sites_and_other_projects_are_refused(
    harness: FederationHarness, tasks: TaskServiceStub, web: httpx.AsyncClient
) -> None:
    name = (await tasks.CreateTask(make_create(name="ours"))).name
    await web.post("/login", data=await new_link(harness, web, "project/other/eve"))
    parts = (
        "",
        "/placement",
        "/usage",
        "/record",
        "/members",
        "/cost",
        "/log",
        "/outputs",
        "/outputs/download",
    )
    for url in ("/tasks?project=demo", *(f"/{name}{part}" for part in parts)):
        assert (await web.get(url)).status_code == 403, url
    assert (await web.post(f"/{name}", data=CANCEL)).status_code == 403

    await web.post("/login", data=await new_link(harness, web, "admin/root"))
    assert "ours" in (await web.get("/tasks")).text
    assert (await web.get("/tasks", headers={"host": "evil.example"})).status_code == 421
    for origin in ("https://evil.example", "http://127.0.0.1:1", "null", ""):
        refused = await web.post(f"/{name}", data=CANCEL, headers={"origin": origin})
        assert refused.status_code == 403
    await web.get(f"/{name}", params=CANCEL)
    await wait_for_state(tasks, name, "PENDING")
    assert (await web.post(f"/{name}", data=CANCEL)).status_code == 303
    await wait_for_state(tasks, name, "CANCELLED")


async def test_what_a_task_controls_is_never_html(
    harness: FederationHarness, tasks: TaskServiceStub, eu: FakeRegion, web: httpx.AsyncClient
) -> None:
    run = RunSpec(command=("echo", HTML))
    name = (await tasks.CreateTask(make_create(run=run, outputs=(OutputSpec(path="*"),)))).name
    await wait_for_state(tasks, name, "RUNNING")
    await web.post("/login", data=await new_link(harness, web))
    log = eu.logs[name, "stdout"] = b"." * 3 * LOG_WINDOW_BYTES + HTML.encode() + "中".encode()[:2]
    part = (await web.get(f"/{name}/log")).json()
    assert part["text"].endswith(HTML)
    assert (part["text"], part["skipped"]) == (log[-LOG_WINDOW_BYTES:-2].decode(), True)

    data, path = HTML.encode(), "<img src=x>.html"
    await eu.end(name, outputs={path: data})
    await wait_for_state(tasks, name, "SUCCEEDED")
    for url in (f"/{name}", f"/{name}/outputs", f"/tasks?name={HTML}", f"/tasks?array={HTML}"):
        page = await web.get(url)
        assert "&lt;" in page.text, url
        assert HTML not in page.text
        assert path not in page.text
        assert "script-src 'self';" in page.headers["content-security-policy"]
    download = await web.get(f"/{name}/outputs/download?path={path}")
    assert download.content == data
    assert download.headers["content-disposition"].startswith("attachment;")
    eu.logs[name, hashlib.sha256(data).hexdigest()] = data.upper()
    assert "differs" in (await web.get(f"/{name}/outputs/download?path={path}")).text


async def test_a_restricted_log_is_not_relayed(
    harness: FederationHarness, tasks: TaskServiceStub, eu: FakeRegion, web: httpx.AsyncClient
) -> None:
    residency = Residency(within=("DE/DE-HE/fra1",), allow_relay=True)
    name = (await tasks.CreateTask(make_create(residency=residency))).name
    await wait_for_state(tasks, name, "RUNNING")
    eu.logs[name, "stdout"] = b"patient record"
    await web.post("/login", data=await new_link(harness, web))
    text = (await web.get(f"/{name}/log")).text
    assert "may not be read from here" in text
    assert "patient" not in text
    assert "intertie task logs" in (await web.get(f"/{name}")).text


async def test_a_session_over_https_expires_with_the_users_certificate(
    harness: FederationHarness, web: httpx.AsyncClient, clock: ShiftedClock
) -> None:
    tls, domain = harness.pki.directory("federation/r2"), harness.pki.trust_domain
    settings = {"listen": "127.0.0.1:0", "cert_file": tls / "cert.pem", "key_file": tls / "key.pem"}
    harness.overrides |= {f"console.{name}": value for name, value in settings.items()}
    endpoint = Endpoint(
        target=(await harness.start(clock)).address,
        server_name=federation_dns_name(domain),
        identity=harness.pki.directory("project/demo/ann", life_ms=3_600_000),
        trust_domain=domain,
    )
    async with AdminClient(endpoint) as client:
        origin, token = (await client.create_console_link()).split("/login#")
    web.base_url, web.headers["origin"] = origin, origin
    cookie = (await web.post("/login", data={"token": token})).headers["set-cookie"]
    assert cookie.startswith("__Host-")
    assert "Secure" in cookie
    assert await is_signed_in(web)
    clock.ahead_ms = 3_600_000
    assert not await is_signed_in(web)


async def test_a_renewed_certificate_needs_no_restart(
    harness: FederationHarness, web: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("serverlib.console.server.RELOAD_S", 0.02)
    tls, renewed = (harness.pki.directory(f"federation/{name}") for name in ("r2", "r3"))
    settings = {"listen": "127.0.0.1:0", "cert_file": tls / "cert.pem", "key_file": tls / "key.pem"}
    harness.overrides |= {f"console.{name}": value for name, value in settings.items()}
    await harness.start()
    await new_link(harness, web)
    for name in ("cert.pem", "key.pem"):
        shutil.copy(renewed / name, tls / name)

    async def serves_renewed() -> bool:
        address = (web.base_url.host, web.base_url.port or 0)
        served = await asyncio.to_thread(ssl.get_server_certificate, address)
        return served in (renewed / "cert.pem").read_text()

    await eventually(serves_renewed, what="the renewed certificate")


async def test_plain_http_is_refused_beyond_loopback(harness: FederationHarness) -> None:
    harness.overrides["console.listen"] = "192.0.2.1:8080"
    with pytest.raises(IntertieError, match="cert_file"):
        await harness.start()


@pytest.mark.parametrize("language", sorted(LANGUAGES.keys() - {"en"}))
def test_every_message_is_translated(language: str) -> None:
    methods = [("**.py", "python"), ("**.html", "jinja2.ext:babel_extract")]
    options = {"**.html": {"silent": "false", "extensions": "jinja2.ext.do"}}
    root = DIRECTORY.parent.parent
    found = [
        message
        for directory in (*root.glob("*/console"), root / "client/intertie/formats")
        for message in extract_from_dir(
            directory, methods, options, {"_": None, "translatable": None}
        )
    ]
    with (DIRECTORY / "locales" / f"{language.replace('-', '_')}.po").open("rb") as source:
        catalogue = read_po(source)
    used = {*(each[2] for each in found), *CONDITION_TEXTS.values(), *STEP_TEXTS.values()}
    used.update(SCALING_TEXTS.values())
    assert used == {each.id for each in catalogue if each.id and each.string}
    assert not list(catalogue.check()), "placeholders differ"
