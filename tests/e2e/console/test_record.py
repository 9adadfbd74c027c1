"""The plots of a whole task and the table of a sweep, in Chromium."""

from urllib.parse import urljoin

import pytest
from playwright.async_api import expect

from tests.support.browser import Browser
from tests.support.cluster import RealCluster, User
from tests.support.sweeps import HOSTILE_NAME, sweep_spec

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]


async def test_a_sweep_sorts_and_its_ended_member_has_plots(
    cluster: RealCluster, user: User, browser: Browser
) -> None:
    array = await user.wait(await user.create(sweep_spec()))
    page = browser.page
    await browser.sign_in(cluster)
    await page.goto(urljoin(page.url, f"/{array.name}"))
    await page.get_by_role("link", name="loss").click()
    await page.get_by_role("link", name="loss ↑").click()
    names = page.locator(".sweep tbody a")
    await expect(names).to_have_text([f"compare[{index}]" for index in (1, 0, 2, 3)])
    await expect(page.get_by_role("link", name=HOSTILE_NAME)).to_be_visible()
    await expect(page.get_by_text("index 3: metrics.json is not valid JSON")).to_be_visible()
    await browser.check("sweep")
    await names.first.click()
    await expect(page.get_by_role("img", name="Whole task: Memory")).to_be_visible()
    await browser.check("record")
