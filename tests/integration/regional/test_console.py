"""The region's console over HTTP, against a real scheduler."""

from collections.abc import AsyncIterator

import httpx
import pytest

from intertie.api.federation.v1.console_service_pb2 import CreateConsoleLinkRequest
from intertie.api.federation.v1.console_service_pb2_grpc import ConsoleServiceStub
from intertie.api.regional.v1 import lending_pb2
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.lending import UNLIMITED
from intertie.model.spec import TaskSpec
from intertie.sdk.resources import QUANTITY
from regional.app import Application
from serverlib.config import INSTALLERS_DIRECTORY
from serverlib.console import sessions
from serverlib.gate import gate
from serverlib.model.agent_session import StopRun
from tests.support.federation_harness import make_request_id, reason_of
from tests.support.regional_harness import REGION, RegionHarness
from tests.support.waiting import eventually

HTML = "<script>alert(1)</script>"
PAGES = ("/overview", "/nodes", "/nodes/n1", "/queue", "/forecast", "/lending", "/reclaims")


@pytest.fixture
async def region(harness: RegionHarness) -> Application:
    harness.overrides["console.listen"] = "127.0.0.1:0"
    return await harness.start()


@pytest.fixture
async def web(harness: RegionHarness, region: Application) -> AsyncIterator[httpx.AsyncClient]:
    """Return a client that is signed in as an operator."""
    origin, token = (await new_link(harness, "eu:operator/o1")).split("/login#")
    async with httpx.AsyncClient(
        base_url=origin, headers={"origin": origin}, trust_env=False, verify=False, timeout=60
    ) as client:
        await client.post("/login", data={"token": token})
        yield client


async def new_link(harness: RegionHarness, identity: str) -> str:
    channel = harness.identity_channels(identity).get(harness.address, harness.server_name)
    link = await ConsoleServiceStub(channel).CreateConsoleLink(CreateConsoleLinkRequest())
    return str(link.url)


async def test_only_the_regions_operators_get_in_until_they_are_banned(
    harness: RegionHarness,
    region: Application,
    web: httpx.AsyncClient,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for identity in ("project/demo/ann", "admin/root", "eu:node/n1"):
        assert await reason_of(new_link(harness, identity)) is Reason.PERMISSION_DENIED
    # The region does not trust the CAs of other regions, so the TLS handshake fails.
    assert await reason_of(new_link(harness, "us:operator/o1")) is Reason.UNREACHABLE

    monkeypatch.setattr(sessions, "MAX_PER_SUBJECT", 2)
    first, *_ = [await new_link(harness, f"eu:operator/{name}") for name in ("a1", "a2", "a3")]
    assert (await web.post("/login", data={"token": first.partition("#")[2]})).status_code == 403

    await region.stop()
    harness.overrides["console.listen"] = web.base_url.netloc.decode()
    region = await harness.start()
    assert "No nodes yet" in (await web.get("/nodes")).text
    region.bans.ban(ids=[str(harness.pki.spiffe_id("eu:operator/o1"))])
    for url in PAGES:
        assert (await web.get(url)).headers["location"].startswith("/login")


async def test_any_host_name_reaches_the_installers_but_nothing_else(
    harness: RegionHarness, region: Application, web: httpx.AsyncClient
) -> None:
    await region.stop()
    (region.config.state_dir / INSTALLERS_DIRECTORY).mkdir()
    (region.config.state_dir / INSTALLERS_DIRECTORY / "release").write_text("signed")
    harness.overrides["console.listen"] = web.base_url.netloc.decode()
    await harness.start()
    worker = {"host": "earlier.example.net:8444"}
    assert (await web.get("/install/release", headers=worker)).text == "signed"
    assert (await web.get("/install/%2e%2e/store.sqlite", headers=worker)).status_code == 404
    assert (await web.get("/nodes", headers=worker)).status_code == 421
    browser = worker | {"sec-fetch-mode": "cors"}
    assert (await web.get("/install/release", headers=browser)).status_code == 421


async def test_a_node_is_drained_and_capacity_is_reclaimed(
    harness: RegionHarness, web: httpx.AsyncClient, spec: TaskSpec
) -> None:
    agent = await harness.agent()
    await harness.wait_connected()
    guest = harness.federation.assign(REGION, spec)
    await eventually(lambda: agent.runs, what="the guest starts")
    form = {"action": "quarantine", "reason": HTML, "evict": "on"}
    assert (await web.post("/nodes/n1", data=form)).status_code == 303
    await eventually(
        lambda: any(isinstance(m, StopRun) and m.task == guest.task for m in agent.received),
        what="the guest is evicted",
    )

    form = {"action": "reclaim", "cpu": "1", "deadline": HTML, "reason": HTML}
    refused = await web.post("/reclaims", data=form)
    assert refused.status_code == 400
    assert "Free it within" in refused.text.partition("field-error")[2][:200]
    assert HTML not in refused.text
    assert (await web.post("/reclaims", data=form | {"deadline": "1m"})).status_code == 303
    for url in (*PAGES, f"/nodes?search={HTML}"):
        page = await web.get(url)
        assert page.status_code == 200, url
        assert HTML not in page.text
        assert ("&lt;script" in page.text) == (url in ("/nodes/n1", "/reclaims") or HTML in url)
    assert (await web.get("/nodes/n2")).status_code == 404


async def test_lending_passes_the_gate_and_keeps_what_the_form_lacks(
    harness: RegionHarness, web: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def rehearse(*_: object, **__: object) -> tuple[str, bytes]:
        return "It strands 3 tasks.", b""

    monkeypatch.setattr(gate.ChangeGate, "_rehearse", rehearse)
    pool, hours = harness.pool(), [lending_pb2.Hours(days=[5], start_minute=60, end_minute=120)]
    limit = QUANTITY.to_pb(changed(UNLIMITED, devices=0))
    caps = [lending_pb2.ProjectCap(project="chem", limit=limit)]
    policy = lending_pb2.Lending(lends=True, share_millis=1_000, hours=hours, caps=caps)
    await pool.SetLendingPolicy(
        pb.SetLendingPolicyRequest(policy=policy, reason="nights", request_id=make_request_id(1))
    )
    form = {"action": "lend", "lends": "on", "share": "62.5", "reason": "ours", "revision": "0"}
    assert (await web.post("/lending", data=form)).status_code == 400  # a stale revision

    form |= {"revision": "1", "rehearse": "on", "models": "H100, RTX 4090"}
    refused = await web.post("/lending", data=form)
    assert "It strands 3 tasks." in refused.text
    assert 'value="62.5"' in refused.text
    assert "chem: 0 devices</div>" in refused.text
    assert (await web.post("/lending", data=form | {"force": "urgent"})).status_code == 303
    policy = await pool.GetLendingPolicy(pb.GetLendingPolicyRequest())
    assert (policy.share_millis, list(policy.hours)) == (625, hours)
    assert list(policy.models) == ["H100", "RTX 4090"]
    assert "Sat 01:00" in (await web.get("/lending")).text
    assert HTML not in (await web.post("/lending", data=form | {"models": HTML})).text
