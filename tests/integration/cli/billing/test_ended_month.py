"""Close a month that has ended by the real clock, and read it in the console."""

import asyncio
import json
from collections.abc import Iterator
from dataclasses import replace
from decimal import Decimal
from pathlib import Path

import pytest
from playwright.async_api import expect

from intertie.base.clock import SystemClock
from intertie.billing.metering.intervals import month_of
from intertie.billing.metering.observation import RunObservation
from intertie.model.days import month_after
from tests.support import billed_month as support
from tests.support.billed_month import BILLING, BilledMonth, billed_month, last_month
from tests.support.browser import open_browser
from tests.support.cli_harness import BackgroundLoop
from tests.support.month import MINUTE_MS, Month


class OverMidnight(Month):
    """Task 0 runs for two minutes before the end of the month, and for one after it."""

    def observation(self, n: int) -> RunObservation:
        observed = super().observation(n)
        if n:
            return observed
        start_ms = Month(period=month_after(self.period)).start_ms - 2 * MINUTE_MS
        grant = replace(
            observed.grant, assigned_ms=start_ms, not_after_ms=start_ms + 60 * MINUTE_MS
        )
        return replace(observed, grant=grant, until_ms=start_ms + 3 * MINUTE_MS)


@pytest.fixture
def billed(
    tmp_path: Path, background: BackgroundLoop, monkeypatch: pytest.MonkeyPatch
) -> Iterator[BilledMonth]:
    month = OverMidnight(period=last_month().period, payers=("demo",), regions=("eu",), tasks=1)
    if month_of(SystemClock().now().utc_ms - 2 * MINUTE_MS) == month.period:
        pytest.skip("the last minute of the task is still in the future")
    monkeypatch.setitem(support.SETTLEMENT, "console.listen", "127.0.0.1:0")
    with billed_month(month, tmp_path, background) as running:
        yield running


def cost_in(billed: BilledMonth, month: str) -> Decimal:
    report = billed.harness.ok("bill", "usage", "--month", month, "-o", "json", identity=BILLING)
    return sum((Decimal(row["cost"]) for row in json.loads(report)["rows"]), Decimal(0))


def test_a_close_without_arguments_bills_the_ended_month_only(
    billed: BilledMonth, tmp_path: Path
) -> None:
    harness, ended = billed.harness, billed.month.period
    current = month_after(ended)
    assert "has not ended" in harness.cli("bill", "close", current, identity=BILLING).stderr
    for _ in range(2):  # Repeating it changes nothing.
        harness.ok("bill", "close", identity=BILLING)
    (invoice,) = billed.invoices()
    assert (invoice.close.period, invoice.close.is_partial) == (ended, False)
    assert {line.month for line in invoice.lines} == {ended}
    assert Decimal(invoice.exact) == cost_in(billed, ended) > 0
    assert float(cost_in(billed, current)) == pytest.approx(float(invoice.exact) / 2, rel=1e-6)

    document = harness.ok("bill", "invoice", invoice.number, "-o", "json", identity=BILLING)
    (tmp_path / "invoice.json").write_text(document)
    logs = str(tmp_path / "logs")
    harness.ok("bill", "metering", "pull", logs, identity=BILLING)
    harness.ok("bill", "verify", str(tmp_path / "invoice.json"), "--logs", logs, identity=BILLING)

    harness.ok("bill", "close", "--early", identity=BILLING)
    assert [each.close.period for each in billed.invoices()] == [ended, current]
    assert billed.invoices()[0] == invoice


@pytest.mark.heavy
async def test_the_console_has_one_cost_after_a_credit(billed: BilledMonth) -> None:
    def prepare() -> Decimal:
        billed.close_month()
        credit = ("--payer", "demo", "--amount", "0.50 EUR", "--reason", "an outage")
        billed.harness.ok("bill", "credit", *credit, identity=BILLING)
        return cost_in(billed, month_after(billed.month.period))

    cost = f"{await asyncio.to_thread(prepare):.2f} EUR"
    async with open_browser() as browser:
        page = browser.page
        link = await asyncio.to_thread(billed.harness.ok, "ui", "-o", "json", identity="admin/root")
        await browser.follow_link(json.loads(link)["url"])
        await expect(page.locator("#spent .value")).to_have_text(cost)
        await browser.open("/billing")
        await expect(page.locator(".figures .value").first).to_have_text(cost)
        await expect(page.locator("[data-label=Credits]")).to_contain_text(["-0.50 EUR"])
        await browser.check("spending-with-credit")
        await browser.open("/billing/invoices/INV-000001")
        await expect(page.locator("[data-label=Amount]").first).to_contain_text("EUR")
        await browser.check("invoice")
        await browser.use_chinese()
        await browser.check("invoice-zh")
