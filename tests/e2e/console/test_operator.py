"""An operator's main path through the region's console and the federation's, in Chromium."""

import json
import re
from collections.abc import Iterator

import pytest
from playwright.async_api import Page, expect

from devcluster.layout import REGION
from intertie.base.values import changed
from intertie.model.spec import Accelerators, Placement
from tests.support.browser import Browser
from tests.support.cluster import SMALL, RealCluster, User, make_cluster

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[RealCluster]:
    """Return a federation with both consoles, two nodes with devices and one without."""
    cluster = make_cluster(agents=3)
    del cluster.changes["federation"]["console"], cluster.changes["region"]["console"]
    cluster.change("region", "timing", forecast_step="2s")
    cluster.change("agent-3", "", fake_gpus="")
    try:
        cluster.describe(3)
        cluster.simulate_gpus("H100:8")
        cluster.up()
        yield cluster
    finally:
        cluster.end()


def fault(cluster: RealCluster, *arguments: str) -> None:
    done = cluster.cli("dev", "fault", *arguments, "--state", cluster.layout.root)
    assert done.returncode == 0, done.stderr


async def follow(page: Page, link: str) -> None:
    await page.get_by_role("link", name=link, exact=True).click()


async def submit(page: Page, button: str) -> None:
    """Enter a reason in the form that has the button, and submit it."""
    control = page.get_by_role("button", name=button, exact=True)
    reason = page.locator("form", has=control).get_by_label(re.compile(r"^\s*Reason(?! to)"))
    await reason.fill("<b>fan</b> replacement")
    async with page.expect_navigation():
        await control.click()


async def repair_a_device(cluster: RealCluster, browser: Browser) -> None:
    page = browser.page
    fault(cluster, "agent-1", "set", "utilization_percent=85")
    fault(cluster, "agent-2", "xid", "79", "--device", "3")
    first = page.locator(".heat-map > li").first
    await expect(first).to_contain_text("agent-2")
    await expect(first.locator(".out")).to_have_count(1)
    await expect(page.locator("#node-agent-1 .heat-3").first).to_be_visible()
    await expect(page.locator("#node-agent-3")).to_contain_text("CPU")
    await browser.check("operator-nodes")

    await follow(page, "agent-2")
    await expect(page.locator("#device-3")).to_contain_text("79")
    await page.get_by_label("Also evict").check()
    await submit(page, "Quarantine")
    await expect(page.get_by_role("heading", level=1)).to_contain_text("Quarantined")
    await expect(page.get_by_text("Nothing runs on this node")).to_be_visible()
    await browser.check("operator-node")
    await submit(page, "Release")
    await expect(page.get_by_role("heading", level=1)).to_contain_text("Healthy")
    await expect(page.locator("#device-3")).to_contain_text("Healthy")


async def lend_and_reclaim(browser: Browser) -> None:
    page = browser.page
    await follow(page, "Lending")
    await page.get_by_label("Lend to guests").uncheck()
    await page.get_by_label("Rehearse first").check()
    await submit(page, "Apply")
    await expect(page.locator("main [role=alert]")).to_contain_text("strands")
    browser.errors.clear()  # the status of the refusal
    await browser.check("operator-lending")
    await page.get_by_label("Lend to guests").check()
    await page.get_by_label("Rehearse first").uncheck()
    await page.get_by_label("Notice").fill("1s")
    await submit(page, "Apply")
    await expect(page.locator("main [role=alert]")).to_have_count(0)

    await follow(page, "Reclaims")
    await page.get_by_label("Devices", exact=True).fill("12")
    await page.get_by_label("Free it within").fill("10s")
    await submit(page, "Reclaim")
    await expect(page.locator("tbody")).to_contain_text("Reclaimed")
    await browser.check("operator-reclaims")
    await page.get_by_role("button", name="Give back").click()
    await expect(page.locator("tbody")).to_contain_text("Given back")


async def test_an_operator_runs_a_region(
    cluster: RealCluster, user: User, browser: Browser
) -> None:
    page = browser.page
    page.set_default_navigation_timeout(180_000)  # A form waits for its rehearsal.
    links = json.loads(cluster.cli("--context", f"{REGION}-operator", "ui", "-o", "json").stdout)
    for console in ("federation", "region"):
        await page.goto(links[f"{console}_url"])
        await page.get_by_role("button", name="Sign in", exact=True).click()
        await expect(page.get_by_role("button", name="Sign out")).to_be_visible()

    await follow(page, "Nodes")
    resources = changed(SMALL, accelerators=Accelerators(count=6))
    for _ in range(3):
        await user.create(
            changed(
                user.spec("sleep 600"), resources=resources, placement=Placement(only=(REGION,))
            )
        )
    await expect(page.locator(".heat-map .held")).to_have_count(12)
    await follow(page, "Queue")
    await expect(page.get_by_role("group", name="Queued runs")).to_contain_text("6 devices")
    await browser.check("operator-queue")
    await follow(page, "Nodes")
    await repair_a_device(cluster, browser)
    await lend_and_reclaim(browser)
    await follow(page, "Forecast")
    await expect(page.get_by_text("Not enough history")).to_have_count(0)
    await browser.check("operator-forecast")

    # Both consoles are on one host, and the first session must still be valid.
    await page.goto(links["federation_url"].partition("/login")[0] + "/region")
    await browser.check("operator-region")
    await submit(page, "Drain")
    await expect(page.get_by_role("group", name="Drains")).to_contain_text("<b>fan</b>")
    await browser.check("operator-drain")
    await user.clear()
    await expect(page.get_by_role("group", name="Drains")).to_contain_text("Done")
    await submit(page, "Uncordon")
    await expect(page.locator("#region-state")).to_contain_text("Active")
    await follow(page, "Earnings")
    await expect(page.locator(".figures")).to_contain_text("EUR")
    await browser.check("operator-earnings")
    await follow(page, "Sharing")
    await browser.check("operator-sharing")
