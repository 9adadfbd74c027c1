"""The region's console in Chromium: states, forms and their errors."""

import re
from collections.abc import AsyncIterator

import pytest
from playwright.async_api import Page, expect

from intertie.base.values import changed
from intertie.model.health import DeviceError, DeviceReport
from intertie.model.pool import Device
from intertie.model.reservations import NodeReservation
from intertie.model.spec import Accelerators, Resources, TaskSpec
from intertie.model.units import DAY_MS, GIB
from intertie.sdk.connection import Endpoint
from intertie.sdk.pool import PoolClient
from tests.support.browser import Browser, open_browser
from tests.support.fakes.agent import SMALL, FakeAgent
from tests.support.regional_harness import REGION, RegionHarness
from tests.support.waiting import eventually

pytestmark = pytest.mark.heavy

WIDE_COMMA = "\N{FULLWIDTH COMMA}"
DEVICES = tuple(
    Device(index=n, uuid=f"GPU-{n}", vendor="nvidia", model="H100", memory=80 * GIB)
    for n in range(2)
)


@pytest.fixture
async def pool(harness: RegionHarness) -> AsyncIterator[PoolClient]:
    harness.overrides["console.listen"] = "127.0.0.1:0"
    await harness.start()
    endpoint = Endpoint(
        target=harness.address,
        server_name=harness.server_name,
        identity=harness.pki.directory("eu:operator/o1"),
        trust_domain=harness.pki.trust_domain,
    )
    async with PoolClient(endpoint) as client:
        yield client


@pytest.fixture
async def agent(harness: RegionHarness, pool: PoolClient) -> FakeAgent:
    agent = harness.make_agent()
    agent.capability = changed(SMALL, devices=DEVICES)
    agent.start()
    await eventually(lambda: agent.is_attached)
    return agent


@pytest.fixture
async def browser(pool: PoolClient) -> AsyncIterator[Browser]:
    async with open_browser() as opened:
        await opened.follow_link(await pool.create_console_link())
        yield opened


async def submit(page: Page, button: str) -> None:
    control = page.get_by_role("button", name=button, exact=True)
    await page.locator("form", has=control).locator("[name=reason]").fill("repairs")
    async with page.expect_navigation():
        await control.click()


async def assert_state(browser: Browser, state: str) -> None:
    """Check that all three pages have one word for the node."""
    for path, place in (("/overview", "#node-n1"), ("/nodes", "#node-n1"), ("/nodes/n1", "h1")):
        await browser.open(path)
        await expect(browser.page.locator(f"{place} .state")).to_have_text(state)


async def test_releasing_the_whole_node_returns_its_failed_device(
    browser: Browser, agent: FakeAgent, pool: PoolClient
) -> None:
    fault = DeviceError(id="1", device="GPU-1", code="xid 79", message="off the bus", fatal=True)
    agent.send(DeviceReport(errors=(fault,)))
    await assert_state(browser, "A device is out of service")
    await browser.check("node-with-failed-device")
    await expect(browser.page.locator("[id^=release] option:checked")).to_have_text(
        "The whole node"
    )
    await submit(browser.page, "Release")
    await expect(browser.page.locator("#device-1")).to_contain_text("Free")
    assert (await pool.get_node("n1")).free_devices == 2
    await assert_state(browser, "Healthy")


async def test_a_release_says_that_a_device_still_reports_a_fault(
    harness: RegionHarness, browser: Browser, pool: PoolClient
) -> None:
    agent = harness.make_agent()
    agent.capability = changed(SMALL, devices=(changed(DEVICES[0], healthy=False),))
    agent.start()
    await eventually(lambda: agent.is_attached)
    await pool.quarantine_node("n1", "repairs")
    await browser.open("/nodes/n1")
    await submit(browser.page, "Release")
    await expect(browser.page.locator("main")).to_contain_text("still reports a fault")


async def test_maintenance_and_each_reservation_are_shown(
    harness: RegionHarness, browser: Browser, agent: FakeAgent, pool: PoolClient
) -> None:
    now_ms = harness.clock.now().utc_ms
    fans = NodeReservation(
        name="reservations/fans", nodes=(agent.node,), until_ms=now_ms + DAY_MS, reason="fans"
    )
    course = changed(fans, since_ms=now_ms + 2 * DAY_MS, until_ms=0, projects=("demo",))
    for each in (fans, changed(course, name="reservations/course", reason="course")):
        await pool.create_reservation(each)
    await assert_state(browser, "In maintenance")
    for path in ("/nodes/n1", "/nodes", "/overview"):
        await browser.open(path)
        await expect(browser.page.locator("main")).to_contain_text(
            re.compile(r"\(fans\).*\(course\)", re.DOTALL)
        )
        await expect(browser.page.locator("main .status-green")).to_have_count(0)
    await browser.check("overview-in-maintenance")


async def test_no_device_of_an_unreachable_node_is_healthy(
    browser: Browser, agent: FakeAgent
) -> None:
    await agent.stop()
    await assert_state(browser, "Unreachable")
    await expect(browser.page.locator("#device-0 .state")).to_have_text("Unreachable")


async def test_a_phone_shows_why_a_run_waits(
    harness: RegionHarness, browser: Browser, agent: FakeAgent, spec: TaskSpec
) -> None:
    await harness.wait_connected()
    whole_node = Resources(accelerators=Accelerators(count=len(agent.capability.devices)))
    for _ in range(2):
        harness.federation.assign(REGION, changed(spec, resources=whole_node))
    for path in ("/overview", "/queue"):
        await browser.open(path)
        await expect(browser.page.locator("[data-label='Why it waits']")).not_to_be_empty()
        await browser.check(f"waiting-on-{path[1:]}")


async def test_a_conflict_keeps_the_changes_of_both_operators(
    browser: Browser, pool: PoolClient
) -> None:
    page = browser.page
    await browser.open("/lending")
    await page.get_by_label("Cores never lent").fill("3")
    await page.get_by_label("Guests may open a shell").uncheck()
    theirs = changed(await pool.get_lending_policy(), longest_run=DAY_MS, protect_guests=True)
    await pool.set_lending_policy(theirs, "a colleague", replace_home=True)
    await submit(page, "Apply")
    await expect(page.locator("main [role=alert]")).to_contain_text("submit the form again")
    await submit(page, "Apply")
    policy = await pool.get_lending_policy()
    assert (policy.floor.cpu, policy.allow_exec) == (3_000, False)
    assert (policy.longest_run, policy.protect_guests) == (DAY_MS, True)


async def test_a_doubtful_value_changes_no_policy(
    browser: Browser, agent: FakeAgent, pool: PoolClient
) -> None:
    page, before = browser.page, await pool.get_lending_policy()
    for name, text, advice in (
        ("projects", f"demo{WIDE_COMMA}vision", "FULLWIDTH COMMA"),
        ("projects", "demo vision", "separate names with commas: demo, vision"),
        ("memory", "64", "write 64MiB or 64GiB"),
        ("models", "B200", "The devices are H100"),
    ):
        await browser.open("/lending")
        await page.locator(f"[name={name}]").fill(text)
        await submit(page, "Apply")
        await expect(page.locator(".field-error")).to_contain_text(advice)
        await expect(page.locator("[aria-invalid]")).to_have_value(text)
    assert await pool.get_lending_policy() == before
    await page.get_by_label("Continue anyway").check()
    await submit(page, "Apply")
    assert (await pool.get_lending_policy()).models == ("B200",)


async def test_the_card_shows_the_whole_policy(browser: Browser, pool: PoolClient) -> None:
    policy = changed(
        await pool.get_lending_policy(),
        projects=("demo", "vision"),
        models=("H100",),
        kinds=("training",),
        data_classes=("public",),
        longest_run=DAY_MS,
        network="none",
    )
    await pool.set_lending_policy(policy, "ours")
    await browser.open("/lending")
    await expect(browser.page.locator("h1")).to_contain_text("Open to the listed projects")
    card = await browser.page.locator("dl.datagrid").inner_text()
    for text in ("demo, vision", "H100", "training", "public", "1d", "internet\nNo"):
        assert text in card
    await browser.check("lending")


async def test_a_chinese_page_has_chinese_errors(browser: Browser, agent: FakeAgent) -> None:
    await browser.use_chinese()
    for path, action, fields in (
        ("/lending", "lend", {"memory": "64 Gigs"}),
        ("/lending", "lend", {"memory": "64"}),
        ("/lending", "lend", {"cpu": "many"}),
        ("/lending", "lend", {"cpu": "0,5"}),
        ("/lending", "lend", {"projects": f"demo{WIDE_COMMA}vision"}),
        ("/lending", "lend", {"projects": "demo vision"}),
        ("/lending", "lend", {"projects": "demo,"}),
        ("/lending", "lend", {"models": f"H100{WIDE_COMMA}A100"}),
        ("/lending", "lend", {"models": "H1OO"}),
        ("/lending", "lend", {"notice": "5"}),
        ("/lending", "lend", {"longest_run": "400d"}),
        ("/lending", "lend", {"kinds": "trainig"}),
        ("/lending", "lend", {"home_projects": "Vision"}),
        ("/reclaims", "reclaim", {}),
        ("/reclaims", "reclaim", {"devices": "99"}),
        ("/reclaims", "reclaim", {"devices": "1", "deadline": "1ms"}),
        (f"/nodes/{agent.node}", "quarantine", {"reason": "x" * 2_000}),
        ("/lending", "lend", {"memory": "-1GiB"}),
    ):
        await browser.open(path)
        await browser.check_chinese_error(action, {"reason": "ours", **fields})
    await browser.check("lending-error-zh")
