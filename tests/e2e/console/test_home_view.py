"""The owner and a colleague see who holds the devices of their home, also when parts fail."""

import asyncio
import json
import re
from collections.abc import Iterator
from dataclasses import replace

import pytest
from playwright.async_api import expect

from devcluster.layout import REGION
from intertie.base.values import changed
from intertie.model.spec import Accelerators
from intertie.model.task import Task
from intertie.sdk.contexts import load_contexts
from tests.e2e.console.test_operator import fault, follow
from tests.support.browser import Browser
from tests.support.cluster import SMALL, RealCluster, User, make_cluster
from tests.support.waiting import eventually, eventually_sync

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[RealCluster]:
    cluster = make_cluster(agents=2)
    del cluster.changes["federation"]["console"], cluster.changes["region"]["console"]
    try:
        cluster.describe(2)
        cluster.simulate_gpus("H100:4")
        cluster.up()
        contexts = load_contexts(cluster.layout.context_file)
        laptop = replace(contexts.get("dev"), name="laptop", region=None)
        contexts.with_context(laptop, use=False).save()
        yield cluster
    finally:
        cluster.end()


def printed(cluster: RealCluster, command: str, status: int = 0) -> str:
    done = cluster.cli(*command.split())
    assert done.returncode == status, done.stderr
    print(done.stdout, done.stderr)
    return done.stdout + done.stderr


async def hold(user: User, name: str, count: int) -> Task:
    resources = changed(SMALL, accelerators=Accelerators(count=count))
    return await user.create(changed(user.spec("sleep 600"), name=name, resources=resources))


async def check_consoles(cluster: RealCluster, browser: Browser, lost: str) -> None:
    page = browser.page
    (link,) = cluster.cli("ui").stdout.split()
    await page.goto(link)
    await page.get_by_role("button", name="Sign in", exact=True).click()
    for console, other in (("federation", "Manage machines"), ("region", "Tasks and usage")):
        await expect(page.get_by_role("link", name=other)).to_be_visible()
        await expect(page.locator(f"#node-{lost}")).to_contain_text("Unreachable")
        await expect(page.locator(".cell.idle")).to_have_count(3)
        await expect(page.get_by_role("group", name="Queued runs")).to_contain_text("sweep")
        await browser.check(f"home-{console}")
        await follow(page, other)
    for section in ("Administration", "Region"):
        await follow(page, section)
        await expect(page.get_by_role("heading", name=section, exact=True)).to_be_visible()
    await follow(page, "Manage machines")
    await expect(page.get_by_role("link", name=lost)).to_be_visible()
    await browser.sign_in(cluster, "laptop")
    await expect(page.get_by_role("link", name="Administration")).to_have_count(0)
    await page.get_by_role("link", name="notebook").first.click()
    await expect(page.get_by_role("heading", name="notebook")).to_be_visible()
    await page.goto("about:blank")


async def test_one_view_of_a_home(cluster: RealCluster, user: User, browser: Browser) -> None:
    project = user.client.project
    await user.wait(await user.submit("true"))
    printed(cluster, f"--context dev-admin project trust {project} --regions {REGION}")
    printed(cluster, f"--context dev-admin project update {project} --home {REGION}")
    assert await user.client.get_home_overview() is None, "the operator has not agreed"
    printed(cluster, f"pool lend --add-home {project} --reason test")
    await eventually(user.client.get_home_overview)

    notebook = await hold(user, "notebook", 3)
    node = (await user.wait_running(notebook)).node
    (lost,) = {"agent-1", "agent-2"} - {node}
    fault(cluster, node, "set", "utilization_percent=0")
    cluster.crash(lost)
    await hold(user, "sweep", 2)

    async def is_idle() -> bool:
        home = await user.client.get_home_overview()
        return home is not None and (home.idle_count, home.waiting_count) == (3, 1)

    await eventually(is_idle)
    name = user.client.connection.user
    for context in ("dev", "laptop"):
        text = printed(cluster, f"--context {context} status")
        assert re.search(rf"{lost} +0,1,2,3 +unreachable", text)
        assert re.search(rf"{node} +[\d,]+ +idle for \w+ +{name} +notebook", text)
        assert re.search(rf"WAITING.*\n{name} +sweep", text)
    assert f"nodes/{lost} node" in printed(cluster, "status --check -o name", 1)
    await check_consoles(cluster, browser, lost)

    await user.client.cancel_task(str(notebook.name))
    await user.wait(notebook)

    def idle_shares(*period: str) -> list[int]:
        done = cluster.cli("bill", "usage", "--by", "user", *period, "-o", "json")
        return [int(row["idle_percent"] or 0) for row in json.loads(done.stdout)["rows"]]

    eventually_sync(lambda: any(idle_shares("--since", "40d")))
    assert not idle_shares("--since", "40d", "--until", "2d")
    cluster.crash("region")
    assert "are unknown" in printed(cluster, "--context laptop status")
    assert f"leaves out {REGION}" in printed(cluster, "bill usage --by user")
    cluster.crash("federation")
    cluster.spawn("region")
    eventually_sync(lambda: re.search(rf"{lost} +unreachable", cluster.cli("status").stdout))
    await asyncio.to_thread(cluster.heal)
    await user.wait(await user.submit("true"))
    assert any(idle_shares())
