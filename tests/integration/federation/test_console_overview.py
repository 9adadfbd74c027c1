"""Overview, Services and Billing over HTTP: what each role sees, and untrusted text."""

import csv
from collections.abc import AsyncIterator
from decimal import Decimal
from unittest.mock import patch

import httpx
import pytest

from intertie.api.federation.v1.account_service_pb2 import (
    AccountSettings,
    UpdateAccountRequest,
)
from intertie.api.federation.v1.account_service_pb2_grpc import AccountServiceStub
from intertie.api.federation.v1.project_service_pb2 import GetActivityRequest
from intertie.api.federation.v1.project_service_pb2_grpc import ProjectServiceStub
from intertie.api.federation.v1.task_service_pb2 import CancelTaskRequest
from intertie.api.metering.v1.dispute_service_pb2 import IssueCreditRequest
from intertie.api.metering.v1.dispute_service_pb2_grpc import DisputeServiceStub
from intertie.api.metering.v1.metering_service_pb2 import ClosePeriodRequest
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.base.values import changed
from intertie.billing.metering.dsse import StatementSigner
from intertie.errors import Reason
from intertie.model.gateway import Gateway
from intertie.model.service_routes import ServiceTraffic
from intertie.model.spec import Kind, ServiceSpec
from intertie.model.states import Outcome
from serverlib.model.service_routes import ServiceLoad, ServiceLoadReport
from serverlib.store.open import open_store
from tests.integration.federation.test_console import HTML, new_link
from tests.support.fakes.region_client import LARGE_POOL
from tests.support.federation_harness import (
    FederationHarness,
    make_create,
    make_request_id,
    reason_of,
    wait_for_state,
)
from tests.support.month import Month
from tests.support.waiting import eventually


@pytest.fixture
async def web(harness: FederationHarness) -> AsyncIterator[httpx.AsyncClient]:
    # The default timing, because a fake region does not reconnect after a stall.
    harness.overrides = {"jurisdiction": "DE/DE-HE", "console.listen": "127.0.0.1:0"}
    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=60) as client:
        yield client


async def sign_in(harness: FederationHarness, web: httpx.AsyncClient, identity: str) -> str:
    """Return the path of the start page."""
    await web.post("/login", data=await new_link(harness, web, identity))
    return (await web.get("/")).headers["location"]


async def test_a_project_sees_only_its_own_tasks_and_services(
    harness: FederationHarness, web: httpx.AsyncClient
) -> None:
    address = (await harness.start()).address
    tasks, eu = harness.tasks(address), harness.region(address)
    gateway = Gateway(address="us:1", trust_pem="-", service_address="us:2")
    nodes = changed(LARGE_POOL, tags={"services": "true", "task_network": "filtered"})
    us = harness.region(address, "us", gateway=gateway, classes=(nodes,))
    await eu.attach()
    name = (await tasks.CreateTask(make_create(name="mover"))).name
    await wait_for_state(tasks, name, "RUNNING")
    await us.attach()
    eu.refusal = "full"
    await eu.end(name, Outcome.RECLAIMED)
    await us.run_of(name)
    await wait_for_state(tasks, name, "RUNNING")
    projects = ProjectServiceStub(harness.channel(address, "project/demo/ann"))
    activity = await projects.GetActivity(GetActivityRequest())
    assert [(each.region, each.count) for each in activity.counts] == [("us", 1)]
    await us.end(name)
    await wait_for_state(tasks, name, "SUCCEEDED")
    assert not (await projects.GetActivity(GetActivityRequest())).counts
    await tasks.CreateTask(make_create(2, name="web", kind=Kind.SERVICE, service=ServiceSpec()))
    traffic = ServiceTraffic(requests=8, p95_ms=1_200, spills={HTML: 2})
    load = ServiceLoad(project="demo", name="web", traffic=traffic)
    await us.send(ServiceLoadReport(services=(load,)))

    async def shows_traffic() -> bool:
        page = (await web.get("/projects/demo/services/web")).text
        assert "1,200 ms" in page, page[-2_000:]
        assert "25%" in page
        return HTML not in page

    for identity in ("project/demo/ann", "admin/root"):
        assert await sign_in(harness, web, identity) == "/overview"
        page = (await web.get("/overview")).text
        assert "eu → us" in page
        assert "no coordinates" in page
        assert "Spent this month" in (await web.get("/overview/spending")).text
        assert "/projects/demo/services/web" in (await web.get("/services")).text
        await eventually(shows_traffic, what="the reported traffic")
        assert HTML not in (await web.get("/services", params={"project": HTML})).text

    await sign_in(harness, web, "project/other/eve")
    assert "mover" not in (await web.get("/overview")).text
    for url in ("/services?project=demo", "/projects/demo/services/web"):
        assert (await web.get(url)).status_code == 403
    refused = projects.GetActivity(GetActivityRequest(name="projects/other"))
    assert await reason_of(refused) is Reason.PERMISSION_DENIED


async def test_the_overview_leads_with_what_is_wrong(
    harness: FederationHarness, web: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    await harness.region((await harness.start()).address).attach()
    await sign_in(harness, web, "admin/root")
    monkeypatch.setattr("federation.console.pages.overview.DEGRADED_BELOW", 2)

    async def leads_with_problems() -> bool:
        top = (await web.get("/overview")).text.partition("Healthy regions")[0]
        assert "eu: Degraded" in top
        assert "No recent backup" in top
        return True

    await eventually(leads_with_problems)


async def test_bills_are_limited_to_their_payer_and_escaped(
    harness: FederationHarness, web: httpx.AsyncClient
) -> None:
    await (await harness.start()).stop()  # Creates the keys.
    seed = bytes.fromhex((harness.state / "keys/grant.key").read_text())
    month = Month(regions=("eu",), tasks=6, signer=StatementSigner.from_seed(seed), team=HTML)
    store = open_store(f"sqlite:///{harness.state}/store.sqlite")
    await month.load(store)
    await store.close()
    address = (await harness.start()).address
    await harness.region(address, log_vkey=month.log_signer("eu").key.vkey).attach()
    await month.publish("eu", MeteringServiceStub(harness.channel(address, "eu:scheduler")))
    await harness.tasks(address).CreateTask(make_create())
    admin = harness.channel(address, "admin/root")
    settings = AccountSettings(display_name=HTML, address=HTML)
    await AccountServiceStub(admin).UpdateAccount(
        UpdateAccountRequest(name="accounts/demo", settings=settings)
    )
    await MeteringServiceStub(admin).ClosePeriod(ClosePeriodRequest(period="2026-01"))

    assert await sign_in(harness, web, "billing/books") == "/billing"
    assert (await web.get("/billing/invoices")).text.count("Signature valid") == 3
    assert "acme" in (await web.get("/billing?month=2026-01")).text
    assert (await web.get("/overview")).status_code == 403

    await sign_in(harness, web, "project/demo/ann")
    own, by_team = "/billing/invoices/INV-000003", "month=2026-01&by=label&label=team"
    for url in (f"/billing?{by_team}", "/billing/accounts", own, f"{own}?format=html"):
        page = (await web.get(url)).text
        assert "&lt;script" in page, url
        assert HTML not in page
        assert "acme" not in page
    assert "INV-000001" not in (await web.get("/billing/invoices")).text
    assert (await web.get("/billing/invoices/INV-000001")).status_code == 404
    assert "is not a month" in (await web.get("/billing?month=May")).text
    assert (await web.get('/billing/focus.csv?month="')).status_code == 400

    invoice = (await web.get(f"{own}?format=json")).json()["invoice"]
    for file, column, field in (("usage", "cost", "exact"), ("focus", "BilledCost", "due")):
        rows = csv.DictReader((await web.get(f"/billing/{file}.csv?{by_team}")).text.splitlines())
        assert sum(Decimal(row[column]) for row in rows) == Decimal(invoice[field])

    goodwill = IssueCreditRequest(payer="demo", amount="5 EUR", reason=HTML)
    note = await DisputeServiceStub(admin).IssueCredit(goodwill)
    assert "Goodwill" in (await web.get(f"/billing/invoices/{note.number}")).text

    page = (await web.get(own)).text
    assert "core hours" in page
    assert ">0.0053 EUR<" in page

    other_key = StatementSigner.from_seed(bytes(32)).key
    with patch("federation.console.pages.billing.parse_keys", return_value=[other_key]):
        assert "Signature not valid" in (await web.get(own)).text


async def test_an_array_counts_as_its_members(harness: FederationHarness) -> None:
    address = (await harness.start()).address
    tasks, eu = harness.tasks(address), harness.region(address, refusal="full")
    projects = ProjectServiceStub(harness.channel(address, "project/demo/ann"))
    await eu.attach()
    name = (await tasks.CreateTask(make_create(array=2_000, max_parallel=3))).name

    async def has_total(expected: int) -> bool:
        counts = (await projects.GetActivity(GetActivityRequest())).counts
        assert sum(each.count for each in counts) == expected, counts
        return True

    await eventually(lambda: has_total(2_000))
    await tasks.CancelTask(CancelTaskRequest(name=name, request_id=make_request_id(2)))
    await eventually(lambda: has_total(0))
