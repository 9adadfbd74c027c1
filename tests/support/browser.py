"""A real Chromium for tests of the console. Such tests are `heavy`."""

import json
import os
import re
import shutil
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urljoin

from playwright.async_api import ConsoleMessage, Page, async_playwright, expect

from tests.support.cluster import RealCluster
from tests.support.waiting import WAIT_TIMEOUT_S
from tools.environment import install_axe

_VIEWPORTS = {"narrow": (390, 844), "wide": (1360, 900)}
_CHARTS_ARE_DRAWN = "() => [...document.querySelectorAll('data-chart')].every((c) => c.isDrawn)"
_SCROLLING_TABLES = """() => [...document.querySelectorAll(".table-responsive")]
    .filter((table) => table.scrollWidth > table.clientWidth).length"""
# Without `resultTypes`, axe also describes every element that passes, which is slow.
_SERIOUS_FINDINGS = """async () => (await axe.run({resultTypes: ["violations"]})).violations
    .filter((finding) => ["serious", "critical"].includes(finding.impact))
    .flatMap((finding) => finding.nodes.map((node) => `${node.html}: ${node.failureSummary}`))"""


@dataclass
class Browser:
    """One tab. `errors` collects JavaScript errors, failed requests and violations of the CSP."""

    page: Page
    errors: list[str] = field(default_factory=list)

    async def sign_in(self, cluster: RealCluster, context: str = "dev") -> None:
        """Sign in as a user does, with the identity of a context."""
        link = cluster.cli("--context", context, "ui", "-o", "json")
        assert link.returncode == 0, link.stderr
        await self.follow_link(json.loads(link.stdout)["url"])

    async def follow_link(self, url: str) -> None:
        """Sign in with a link of `intertie ui`."""
        await self.page.goto(url)
        await self.page.get_by_role("button", name="Sign in", exact=True).click()
        await expect(self.page.get_by_role("button", name="Sign out")).to_be_visible()

    async def open(self, path: str) -> None:
        """Go to a page of the console that the tab shows."""
        await self.page.goto(urljoin(self.page.url, path))

    async def check(self, name: str) -> None:
        """Check the page in both themes and widths for errors, overflow and accessibility.

        If INTERTIE_TEST_SCREENSHOTS names a directory, screenshots are saved there.
        """
        page = self.page
        await expect(page.locator(".spinner-border")).to_have_count(0)
        await page.evaluate(install_axe().read_text())
        for theme, size in (("dark", "narrow"), ("light", "wide")):
            width, height = _VIEWPORTS[size]
            await page.set_viewport_size({"width": width, "height": height})
            await page.evaluate(f"document.documentElement.dataset.bsTheme = '{theme}'")
            await page.wait_for_function("() => document.getAnimations().length === 0")
            await page.wait_for_function(_CHARTS_ARE_DRAWN)
            if directory := os.environ.get("INTERTIE_TEST_SCREENSHOTS"):
                path = Path(directory, f"{name}-{size}.png")
                await page.screenshot(path=path, full_page=True, caret="initial")
            assert await page.evaluate("document.documentElement.scrollWidth") <= width, name
            assert size == "wide" or not await page.evaluate(_SCROLLING_TABLES), name
            findings = await page.evaluate(_SERIOUS_FINDINGS)
            assert not findings, f"{name}, {theme}: {findings}"
        assert not self.errors, self.errors

    async def use_chinese(self) -> None:
        """Switch the language, as a user does."""
        async with self.page.expect_navigation():
            await self.page.get_by_role("button", name="简体中文").click()

    async def check_chinese_error(self, form_id: str, fields: Mapping[str, str]) -> None:
        """Send the form whose ID starts with `form_id`, which must fail without any English."""
        form = self.page.locator(f"form[id^={form_id}]")
        for name, text in fields.items():
            await form.locator(f"[name={name}]").fill(text)
        async with self.page.expect_navigation():
            await form.get_by_role("button").click()
        self.errors.clear()  # the status of the refusal
        shown = await form.get_by_role("alert").inner_text()
        assert not await form.locator("[lang=en]").count(), shown
        assert not re.search(rf"\b({'|'.join(fields)}): ", shown), shown
        for name, text in fields.items():
            await expect(form.locator(f"[name={name}]")).to_have_value(text)

    async def check_table_fits(self, name: str) -> None:
        """Check that the page's table needs no scrolling in the window of a small laptop."""
        await self.page.set_viewport_size({"width": 1200, "height": 800})
        if directory := os.environ.get("INTERTIE_TEST_SCREENSHOTS"):
            await self.page.screenshot(path=Path(directory, f"{name}-laptop.png"), caret="initial")
        table = self.page.locator(".table-responsive")
        assert await table.evaluate("(table) => table.scrollWidth - table.clientWidth") == 0, name


@asynccontextmanager
async def open_browser(
    program: Path | None = None, trusted_key: str = ""
) -> AsyncIterator[Browser]:
    """Start Debian's Chromium, or a `program` that wraps it, without a window.

    It accepts any certificate for `trusted_key`, which is the SHA-256 of a public key in Base64.
    """
    expect.set_options(timeout=WAIT_TIMEOUT_S * 1000)
    async with async_playwright() as playwright:
        chromium = await playwright.chromium.launch(
            executable_path=program or shutil.which("chromium"),
            args=[f"--ignore-certificate-errors-spki-list={trusted_key}"] if trusted_key else [],
        )
        browser = Browser(await chromium.new_page(locale="en-US", reduced_motion="reduce"))

        def on_message(message: ConsoleMessage) -> None:
            if message.type == "error":
                browser.errors.append(message.text)

        browser.page.set_default_timeout(WAIT_TIMEOUT_S * 1000)
        browser.page.on("console", on_message)
        browser.page.on("pageerror", lambda exc: browser.errors.append(str(exc)))
        browser.page.on("dialog", lambda dialog: dialog.accept())
        try:
            yield browser
        finally:
            await chromium.close()
