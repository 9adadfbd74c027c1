"""The cost of a sweep in the CLI and the console, and the task list in a narrow window."""

import asyncio
import json

import pytest
from playwright.async_api import expect

from intertie.base.values import changed
from intertie.cli.tasks.cost import _min_ranks, read_cost
from intertie.formats.text import format_money
from intertie.model.spec import Accelerators, Kind, Resources, ServiceSpec, Tolerance
from tests.support.browser import Browser
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually, eventually_sync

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
    assert cluster.cli("task", "logs", NAME, "--follow").stderr.endswith(f"cost: {cost}\n")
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


async def test_the_cost_of_a_sweep_waits_for_every_attempt(user: User) -> None:
    twice = Tolerance(retry_on_exit_codes=(75,), max_attempts=2)
    sweep = await user.create(changed(user.spec("exit 75"), array=2, tolerance=twice))
    sweep = await user.wait(sweep)
    assert _min_ranks(sweep) == 4

    async def is_complete() -> bool:
        return (await read_cost(user.client, [sweep])).complete

    await eventually(is_complete)
