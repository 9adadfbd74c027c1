"""The cost of a sweep in the CLI and the console, and the task list in a narrow window."""

import asyncio
import json

import pytest
from playwright.async_api import expect

from intertie.base.values import changed
from intertie.formats.text import format_money
from intertie.model.spec import Accelerators, Kind, Resources, ServiceSpec
from tests.support.browser import Browser
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.heavy

NAME = "sweep-of-learning-rates-for-the-large-model"


def follow_a_sweep(cluster: RealCluster) -> str:
    """Return its cost, on which all commands agree."""
    done = cluster.cli("submit", "--name", NAME, "--set", "array=3", "--follow", "--", "sleep", "1")
    assert done.returncode == 0, done.stderr
    show = ("task", "show", NAME, "-o", "json")
    eventually_sync(lambda: json.loads(cluster.cli(*show).stdout)["cost"]["complete"])
    rows = json.loads(cluster.cli("bill", "usage", "--by", "name", "-o", "json").stdout)["rows"]
    (row,) = [row for row in rows if NAME in str(row["name"])]
    assert float(row["cost"]) > 0
    cost = format_money(row["cost"], row["currency"])
    assert cluster.cli("task", "show", NAME).stdout.endswith(f" {cost}\n")
    last_line = done.stderr.splitlines()[-1]
    assert last_line == f"cost: {cost}" or last_line.endswith(" so far")
    return cost


async def test_a_sweep_has_one_cost_and_its_row_fits_the_window(
    cluster: RealCluster, user: User, browser: Browser
) -> None:
    cost = await asyncio.to_thread(follow_a_sweep, cluster)
    service = await user.submit("sleep 600", name="chat", kind=Kind.SERVICE, service=ServiceSpec())
    devices = Accelerators(count=8, model=("H100", "A100", "L40S"))
    spec = changed(user.spec("true", name="finetune"), resources=Resources(accelerators=devices))
    waiting = await user.create(spec)
    page = browser.page
    try:
        await browser.sign_in(cluster)
        await page.get_by_role("link", name="Tasks", exact=True).click()
        await expect(page.get_by_role("row", name=NAME)).to_contain_text(cost)
        await expect(page.locator(f"#task-{service.id}")).to_contain_text("Replicas · Running")
        await browser.check("tasks-with-cost")
        await browser.check_table_fits("tasks-with-cost")
    finally:
        await user.client.cancel_task(str(waiting.name), "the test is over")
        await user.client.delete_service("chat")

    await page.get_by_role("link", name="Billing").click()
    await page.get_by_role("combobox", name="Group by").select_option("name")
    await page.get_by_role("button", name="Show").click()
    await expect(page.get_by_role("row", name=NAME)).to_contain_text(cost)
    await expect(page.get_by_role("img", name="Cost by day")).to_be_visible()
    await browser.check("spending-by-name")
