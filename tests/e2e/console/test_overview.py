"""Overview, Services and Billing in Chromium, with the four regions of the examples."""

import asyncio
import json
import ssl
from collections.abc import Iterator

import httpx
import pytest
from playwright.async_api import expect

from devcluster.plan import read_plan
from intertie.base.values import changed
from intertie.model.spec import (
    Accelerators,
    Kind,
    Placement,
    RegionReplicas,
    Replicas,
    ServiceSpec,
    TaskSpec,
)
from intertie.sdk.client import Client
from tests.support.browser import Browser
from tests.support.cluster import SMALL, RealCluster, User, make_cluster
from tests.support.examples import EXAMPLES
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]

TASKS = (
    ("finetune-llm", "cn-guian", 8, "language"),
    ("rank-search", "suzhou-core", 1, "language"),
    ("embed-corpus", "cn-guian", 2, "language"),
    ("train-detector", "suzhou-core", 4, "vision"),
    ("segment-scans", "eu-frankfurt", 4, "vision"),
    ("fold-proteins", "eu-frankfurt", 2, "biology"),
    ("calibrate", "suzhou-edge", 1, "vision"),
)
"""The name, preferred region, accelerators and team of each task."""
SERVER = """
import http.server, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.05); self.send_response(200); self.end_headers()
http.server.ThreadingHTTPServer(("127.0.0.1", 8000), Handler).serve_forever()
"""


@pytest.fixture
def four_regions() -> Iterator[RealCluster]:
    cluster, plan = make_cluster(), read_plan(EXAMPLES / "regions.toml")
    cluster.changes = {}
    cluster.change("federation", "timing", unknown_after="10s")  # The test kills a region.
    try:
        cluster.describe(None, plan, None)
        cluster.simulate_gpus("L40S:2,L40S:2,A100:4,A100:4,H100:8,H100:8,H100:4,H100:4")
        cluster.up(plan=plan)
        yield cluster
    finally:
        cluster.end()


def run_as(cluster: RealCluster, context: str, *arguments: str) -> str:
    done = cluster.cli("--context", context, *arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def training(user: User, name: str, placement: Placement, devices: int, team: str) -> TaskSpec:
    spec = user.spec("sleep 3600", name=name, placement=placement, labels={"team": team})
    resources = changed(SMALL, cpu=500, accelerators=Accelerators(count=devices))
    return changed(spec, resources=resources)


async def run_and_move_tasks(cluster: RealCluster, user: User) -> None:
    """Start tasks everywhere. A drain moves one of them to Gui'an."""
    either = Placement(
        only=("suzhou-edge", "cn-guian"), prefer=("suzhou-edge",), spill_after=10_000
    )
    spec = training(user, "sweep", either, 2, "vision")
    spec = changed(spec, tolerance=changed(spec.tolerance, interruptible=True))
    moved = await user.create(spec)
    assert (await user.wait_running(moved)).region == "suzhou-edge"
    run_as(cluster, "dev-admin", "region", "drain", "suzhou-edge", "--reason", "maintenance")
    await user.wait_until(moved, lambda task: task.region not in ("", "suzhou-edge"), "a move")
    run_as(cluster, "dev-admin", "region", "uncordon", "suzhou-edge", "--reason", "done")
    specs = [training(user, name, Placement(only=(at,)), n, team) for name, at, n, team in TASKS]
    for task in [moved, *[await user.create(each) for each in specs]]:
        await user.wait_running(task)
    await user.create(training(user, "retrain", Placement(only=("suzhou-core",)), 4, "vision"))


async def deploy_service(user: User) -> str:
    """Deploy one small replica at the edge and one beside it. Return an API key."""
    regions = tuple(RegionReplicas(name=n, min=1, max=1) for n in ("suzhou-edge", "suzhou-core"))
    settings = ServiceSpec(concurrency=1, replicas=Replicas(regions=regions))
    command = ("/usr/bin/python3", "-c", SERVER)
    spec = user.spec("", command=command, name="classify", kind=Kind.SERVICE, service=settings)
    task = await user.create(spec)
    key = await user.client.create_service_key("classify")
    await user.client.wait_for_service("classify", task.id)
    return key


async def overload_the_edge(client: Client, key: str) -> None:
    """Send requests until the federation reports that some of them have spilled."""
    edge = (await client.get_service("classify")).regions[-1]
    trust, headers = (
        ssl.create_default_context(cadata=edge.trust_pem),
        {"authorization": f"Bearer {key}"},
    )
    async with httpx.AsyncClient(
        verify=trust, headers=headers, trust_env=False, timeout=WAIT_TIMEOUT_S
    ) as web:

        async def has_spilled() -> bool:
            await asyncio.gather(*(web.get(edge.url) for _ in range(3)))
            traffic = (await client.get_service("classify")).regions[-1].traffic
            return traffic is not None and traffic.p50_ms >= 50 and "suzhou-core" in traffic.spills

        await eventually(has_spilled, what="spilled requests")


async def test_regions_services_and_bills(four_regions: RealCluster, browser: Browser) -> None:
    cluster, page = four_regions, browser.page
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        await run_and_move_tasks(cluster, User(client))
        key = await deploy_service(User(client))
        await browser.sign_in(cluster)
        await expect(page.locator("#region-eu-frankfurt")).to_contain_text("2 of 8")
        await expect(page.get_by_text("Not measured")).to_have_count(0)
        await expect(page.get_by_role("row", name="sweep")).to_contain_text("suzhou-edge →")
        await browser.check("overview")

        await page.get_by_role("link", name="Services").click()
        await overload_the_edge(client, key)
    await browser.check("services")
    await page.get_by_role("link", name="classify").click()
    await expect(page.get_by_text("→ suzhou-core")).to_be_visible()
    await browser.check("service")

    await page.get_by_role("link", name="Billing").click()
    await page.get_by_role("combobox", name="Group by").select_option("label")
    await page.get_by_label("Label key").fill("team")
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("cell", name="vision")).to_be_visible(timeout=180_000)
    await browser.check("spending")

    run_as(
        cluster,
        "dev-billing",
        "bill",
        "account",
        "add-package",
        "demo",
        "500 EUR",
        "--expires",
        "365d",
    )
    run_as(cluster, "dev-billing", "bill", "close", "--early")
    await browser.sign_in(cluster, "dev-billing")
    await page.get_by_role("link", name="Balance").click()
    await expect(page.get_by_text("of 500.00 EUR")).to_be_visible()
    await browser.check("balance")
    await page.get_by_role("link", name="Invoices").click()
    await browser.check("invoices")
    await page.get_by_role("link", name="INV-000001").click()
    await expect(page.get_by_text("Signature valid")).to_be_visible()
    await browser.check("invoice")
    async with page.expect_download() as download:
        await page.get_by_role("link", name="Download signed JSON").click()
    file, logs = str(await (await download.value).path()), str(cluster.layout.root / "pulled")
    run_as(cluster, "dev", "bill", "metering", "pull", logs)
    assert json.loads(run_as(cluster, "dev", "bill", "verify", file, "--logs", logs, "-o", "json"))[
        "ok"
    ]

    cluster.stop_region("eu-frankfurt", kill=True)
    await browser.sign_in(cluster, "dev-admin")
    await expect(page.locator("#region-eu-frankfurt")).to_contain_text("Unreachable")
    await page.get_by_role("button", name="简体中文").click()
    await expect(page.get_by_role("heading", name="概览")).to_be_visible()
    await browser.check("overview-chinese")
