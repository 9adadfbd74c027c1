"""An administrator's main path in Chromium, from single sign-on to the audit log."""

import asyncio
import re
from collections.abc import Iterator

import pytest
from playwright.async_api import expect

from tests.support.browser import Browser
from tests.support.cluster import RealCluster, User, make_cluster
from tests.support.oidc import GROUPS, running_provider

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(600),
    pytest.mark.filterwarnings("ignore::authlib.deprecate.AuthlibDeprecationWarning"),
]


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[RealCluster]:
    """A federation of its own, because it has a provider and gets more projects and regions."""
    with pytest.MonkeyPatch.context() as patch, running_provider(patch) as provider:
        cluster = make_cluster(agents=1)
        del cluster.changes["federation"]["console"]
        cluster.change(
            "federation", "oidc", issuer=provider.url, client_secret="public", groups=GROUPS
        )
        try:
            cluster.up(cluster.agents)
            yield cluster
        finally:
            cluster.end()


async def sign_in(cluster: RealCluster, browser: Browser, path: str) -> None:
    page, url = browser.page, f"http://127.0.0.1:{cluster.description.consoles['federation']}{path}"
    # The provider's own page loads a style sheet from the internet, and has no icon.
    await page.route(re.compile(r"^https:|favicon"), lambda route: route.fulfill(body=""))
    await page.goto(url)
    await browser.check("login")
    await page.get_by_role("link", name="Continue with single sign-on").click()
    await page.get_by_role("button", name="u1").click()
    await expect(page.get_by_role("button", name="Project vision")).to_be_visible()
    browser.errors.clear()
    await browser.check("roles")
    await page.get_by_role("button", name="Administrator").click()
    await page.wait_for_url(url)  # and until it has loaded


async def test_an_administrator_approves_a_region(cluster: RealCluster, browser: Browser) -> None:
    page = browser.page
    await sign_in(cluster, browser, "/admin/joins?from=mail")
    await page.keyboard.press("Tab")
    await expect(page.get_by_role("link", name="Skip to content")).to_be_in_viewport()
    await page.keyboard.press("Enter")
    await expect(page.locator("main")).to_be_focused()
    await page.locator("main").evaluate(
        "e => e.appendChild(document.createElement('input')).focus()"
    )
    await expect(page.locator("main")).to_be_focused()  # after an update removed that input
    await browser.check("joins-empty")

    await page.get_by_role("link", name="Create a join token").click()
    await browser.check("token-form")
    await page.get_by_label("Region ID").fill("eu-west")
    await page.get_by_role("button", name="Create a region token").click()
    _, *join = (await page.locator("code").inner_text()).split()[:5]
    await browser.check("token")
    await page.get_by_role("link", name="Done").click()
    options = ("--jurisdiction", "DE/DE-HE/fra1", "--host", "eu.example.net", "--no-wait")
    asked = await asyncio.to_thread(
        cluster.cli, *join, *options, "--dir", cluster.layout.root / "eu"
    )
    await expect(page.get_by_text(re.findall(r"\b\w{64}\b", asked.stderr)[0])).to_be_visible()

    await page.get_by_role("button", name="Approve").click()  # Nothing is checked yet.
    for box in await page.get_by_role("checkbox").all():
        await box.check()
    reason = page.get_by_label("Reason for approving")
    await reason.fill("campus contract 7")
    for _ in range(2):  # Updates keep the input and the focus.
        await page.wait_for_event("response")
    await expect(reason).to_be_focused()
    await browser.check("joins")
    await reason.press("Enter")
    await expect(page.get_by_role("row", name=re.compile("Approved.*contract 7"))).to_be_visible()
    await browser.check("joins-decided")

    await page.goto(page.url.replace("joins", "nothing"))
    browser.errors.clear()  # Chromium reports the status 404.
    await browser.check("not-found")


async def test_an_administrator_sets_quotas_and_reads_reports(
    cluster: RealCluster, user: User, browser: Browser
) -> None:
    page = browser.page
    task = await user.submit("sleep 600", name="train")
    await user.wait_running(task)
    await sign_in(cluster, browser, "/admin/projects")
    await page.get_by_role("link", name="Create a project").click()
    await page.get_by_label("Project ID").fill("vision")
    await page.get_by_label("Accelerators").fill("16")
    await page.get_by_role("button", name="Save").click()
    await page.get_by_role("link", name=task.project, exact=True).click()
    await page.get_by_label("Monthly budget").fill("lots")
    await page.get_by_label("Size of unfinished specs").fill("1KiB")
    await page.get_by_role("button", name="Save").click()
    await expect(page.get_by_role("alert")).to_contain_text("Monthly budget")
    browser.errors.clear()  # Chromium reports the status 400.
    await browser.check("project")
    await page.get_by_label("Monthly budget").fill("500 EUR")
    await page.get_by_role("button", name="Save").click()
    await expect(page.get_by_role("row", name="of 1.0KiB")).to_contain_text("500.00")
    await browser.check("projects")

    await page.get_by_role("link", name="Rehearsals").click()
    drain = ("region", "drain", (await user.wait_running(task)).region, "--reason", "repairs")
    await asyncio.to_thread(
        cluster.cli, "--context", "dev-admin", *drain, "--dry-run", timeout_s=300
    )
    await expect(page.get_by_text("Dry run")).to_be_visible()
    await browser.check("rehearsals")
    await page.get_by_role("link", name="Drain of a region").click()
    await expect(page.get_by_text("Expected effect")).to_be_visible()
    await browser.check("rehearsal")

    await page.get_by_role("link", name="Audit log").click()
    await browser.check("audit")
    await page.get_by_label("Action", exact=True).fill("UpdateProject")
    await page.keyboard.press("Enter")
    await expect(page).to_have_url(re.compile("action=UpdateProject"))
    await expect(page.locator("tbody tr")).to_have_count(1)
    await page.get_by_role("button", name="简体中文").click()
    await expect(page.get_by_role("link", name="审计日志")).to_be_visible()
    await browser.check("audit-zh")
