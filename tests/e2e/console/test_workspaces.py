"""The columns of the task list, the usage history and the page of workspaces, in Chromium."""

import re
from urllib.parse import urljoin

import pytest
from playwright.async_api import expect

from intertie.model.spec import RunSpec, TaskSpec
from tests.support.browser import Browser
from tests.support.cluster import SMALL, RealCluster, User
from tests.support.waiting import eventually

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]


async def test_a_user_finds_stops_and_starts_a_workspace(
    cluster: RealCluster, user: User, browser: Browser
) -> None:
    page = browser.page
    spec = TaskSpec(name="lab-long", run=RunSpec(), resources=SMALL)
    name = str((await user.client.create_workspace(spec)).task.name)
    await user.wait(await user.submit("true", name="lab-short"))
    await user.wait(await user.submit("true", name="other"))
    await browser.sign_in(cluster)

    # No page was open when the node took this sample.
    history = await eventually(lambda: user.client.task_stats_history(name), 60, 1)
    usage = await page.request.get(urljoin(page.url, f"/{name}/usage"))
    assert str(history[0][0].measured_ms) in await usage.text()

    await page.get_by_role("link", name="Workspaces").click()
    await expect(page.get_by_text("intertie workspace open lab-long")).to_be_visible()
    await page.get_by_role("button", name="Stop workspace").click()
    await expect(page.get_by_text("Kept until")).to_be_visible()
    await browser.check("workspaces")
    await page.get_by_role("button", name="Start workspace").click()
    await expect(page.get_by_text("Running")).to_be_visible()

    await page.get_by_role("link", name="Tasks", exact=True).click()
    await page.get_by_label("Name", exact=True).fill("lab")
    await page.get_by_role("combobox", name="User", exact=True).select_option(label="Mine")
    await page.get_by_role("button", name="Filter").click()
    names = page.locator("tbody .name a")
    await expect(names).to_have_text(["lab-short", "lab-long"])
    await expect(page.locator("tbody tr").last).to_contain_text(re.compile(r"\d [A-Z]{3}"))
    for column in ("Duration", "Cost"):
        await page.get_by_role("link", name=column).click()
        await expect(names).to_have_text(["lab-long", "lab-short"])
        await page.get_by_role("link", name=column).click()
        await expect(names).to_have_text(["lab-short", "lab-long"])
    await browser.check("sorted")
    await user.client.delete_workspace("lab-long")
