"""An administrator's forms in Chromium, and the console of a region that has joined."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from playwright.async_api import Page, expect

from tests.support.browser import Browser, open_browser
from tests.support.joining_harness import JoinHarness

pytestmark = pytest.mark.heavy


@pytest.fixture
def federation_flags() -> list[str]:
    return ["console.listen=127.0.0.1:0", "currency=EUR"]


@pytest.fixture
async def browser(harness: JoinHarness) -> AsyncIterator[Browser]:
    await asyncio.to_thread(harness.cli, "project", "create", "vision")
    async with open_browser() as opened:
        await opened.follow_link((await asyncio.to_thread(harness.json, "ui"))["url"])
        yield opened


async def send(page: Page, button: str, **fields: str) -> None:
    form = page.locator("form", has=page.get_by_role("button", name=button))
    for name, text in fields.items():
        await form.locator(f"[name={name}]").fill(text)
    async with page.expect_navigation():
        await form.get_by_role("button").click()


async def test_a_typo_shows_the_form_again(browser: Browser) -> None:
    page = browser.page
    await browser.open("/admin/projects/new")
    await send(page, "Save", name="speech", payer="visoin", monthly_budget="500 EUR")
    await expect(page.get_by_role("alert")).to_contain_text("Payer: There is no billing account")
    await expect(page.get_by_label("Payer")).to_be_focused()
    await expect(page.get_by_label("Monthly budget")).to_have_value("500 EUR")
    browser.errors.clear()  # the status of the refusal
    await browser.check("project-with-typo")
    await send(page, "Save", payer="vision")
    await expect(page.locator("#project-speech")).to_contain_text("500.00 EUR")

    await browser.open("/admin/joins/token")
    await send(page, "Create a user token", member="Ann Lee", project="vision", location="DE")
    await expect(page.get_by_role("alert")).to_contain_text("Name: 'Ann Lee' is not a valid name")
    await expect(page.get_by_label("Location")).to_have_value("DE")
    await send(page, "Create a user token", member="ann-lee")
    await expect(page.locator("code")).to_contain_text("intertie join")


async def test_a_doubtful_token_is_asked_about_and_a_reload_creates_none(
    harness: JoinHarness, browser: Browser
) -> None:
    page = browser.page
    token = await asyncio.to_thread(harness.token, "region", "--region", "eu", "--pre-approved")
    await asyncio.to_thread(harness.join_region, token, harness.path / "eu")
    token = await asyncio.to_thread(harness.token, "client", "--project", "vision", "--name", "bob")
    await asyncio.to_thread(harness.join, token)
    for button, fields, question in (
        ("Create a user token", {"member": "bob", "project": "vision"}, "already a member"),
        ("Create a region token", {"region": "eu"}, "has already joined"),
        ("Create a user token", {"member": "ann", "project": "visoin"}, "vision"),
    ):
        await browser.open("/admin/joins/token")
        for _ in range(2):  # Sending it again is no answer.
            await send(page, button, **fields)
            await expect(page.get_by_role("alert")).to_contain_text(question)
        browser.errors.clear()
        await browser.check("token-question")
        await page.get_by_label("Continue anyway").check()
        await send(page, button)
        await expect(page.locator("code")).to_contain_text("intertie join")
        await page.reload()
        await expect(page.get_by_role("alert")).to_contain_text("was already created")
        await expect(page.locator("code")).to_have_count(0)


async def test_a_confirmation_holds_only_for_the_name_that_was_asked_about(
    browser: Browser,
) -> None:
    page = browser.page
    await browser.open("/admin/joins/token")
    await send(page, "Create a user token", member="ann", project="visoin")
    await page.get_by_label("Continue anyway").check()
    await send(page, "Create a user token", project="vison")
    await expect(page.get_by_role("alert")).to_contain_text("vison")


async def test_the_overview_has_a_waiting_region_whose_console_then_opens(
    harness: JoinHarness, browser: Browser
) -> None:
    page, directory = browser.page, harness.path / "eu"
    token = await asyncio.to_thread(harness.token, "region", "--region", "eu")
    await asyncio.to_thread(harness.join_region, token, directory, "--no-wait")
    await browser.open("/overview")
    await browser.check("overview-with-join")
    await page.get_by_role("link", name="Region eu asks to join").click()
    await send(page, "Reject", reason="x" * 2_000)
    await expect(page.get_by_role("alert")).to_contain_text("Reason for rejecting: is required")
    browser.errors.clear()
    await browser.check("joins-with-error")
    for box in await page.get_by_role("checkbox").all():
        await box.check()
    await send(page, "Approve")

    await asyncio.to_thread(harness.join_region, token, directory)
    harness.use_region_address("eu", await asyncio.to_thread(harness.serve_region, directory))
    link = await asyncio.to_thread(harness.json, "ui", "--pool", config="eu.toml")
    await browser.follow_link(link["url"])
    await expect(page.get_by_role("link", name="Lending")).to_be_visible()


async def test_a_chinese_page_has_chinese_errors(browser: Browser) -> None:
    project, token = "/admin/projects/new", "/admin/joins/token"
    await browser.use_chinese()
    for path, action, fields in (
        (project, "save", {"name": "My Project"}),
        (project, "save", {"name": "vision", "weight": "2"}),
        (project, "save", {"name": "ab", "payer": "visoin"}),
        (project, "save", {"name": "ab", "weight": "many"}),
        (project, "save", {"name": "ab", "monthly_budget": "1,000 EUR"}),
        (project, "save", {"name": "ab", "monthly_budget": "500"}),
        (project, "save", {"name": "ab", "monthly_budget": "500 USD"}),
        (project, "save", {"name": "ab", "device_millis": "-1"}),
        (project, "save", {"name": "ab", "stored_bytes": "10 TiBs"}),
        (project, "save", {"name": "ab", "requests_per_second": "0"}),
        (token, "invite-region", {"region": "EU West"}),
        (token, "invite-person", {"member": "Ann Lee", "project": "vision"}),
        (token, "invite-person", {"member": "ann"}),
        (token, "invite-person", {"member": "ann", "project": "visoin"}),
        (token, "invite-person", {"member": "ann", "project": "vision", "location": "Germany"}),
    ):
        await browser.open(path)
        await browser.check_chinese_error(action, fields)
    await browser.check("token-error-zh")
    for path in (
        "/tasks?project=vision&region=mars",
        "/tasks?project=vision&label=team",
        "/billing?payer=nobody",
        "/billing?by=label&label=my+team",
        "/billing/invoices?month=May",
        "/billing/sharing?since=2020-02-01&until=2020-01-01",
        "/admin/audit?since=2020-02-01&until=2020-01-01",
        "/admin/projects/nothing/edit",
    ):
        await browser.open(path)
        await expect(browser.page.locator("main :is([role=alert], .empty-header)")).to_have_count(1)
        await expect(browser.page.locator("main [lang=en]")).to_have_count(0)
