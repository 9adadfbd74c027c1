"""Reports on packages, credit notes, mixed currencies and energy, from a real charge store."""

from collections import defaultdict
from collections.abc import AsyncIterator
from dataclasses import replace
from decimal import Decimal

import pytest

from federation.domain.billing import focus
from federation.domain.billing.sales import by_operator
from federation.domain.billing.usage_query import UsageQuery
from federation.domain.billing.usage_report import SUM_COLUMNS, Sold, Sums, payback_rows
from federation.server.billing.closing import close_period
from federation.server.billing.reports.settlement import read_payback, read_period
from federation.server.billing.reports.usage import (
    ReportScope,
    UsageReport,
    focus_rows,
)
from intertie.billing.charges.store import ChargeStore
from intertie.billing.reports.settlement import SettlementTerms
from intertie.billing.reports.table import Row
from intertie.model.account import BillingAccount, Package
from serverlib.store.charges import open_charge_store
from tests.support.metering import void_record
from tests.support.month import CPU, DAY_MS, DOMAIN, Month

TERMS = SettlementTerms(Decimal("12.5"), payers={"acme": "eu"})


def usage_rows(store: ChargeStore, scope: ReportScope, by: str) -> AsyncIterator[Row]:
    return UsageReport(store, scope, UsageQuery.parse(by)).month_rows()


@pytest.fixture
async def store() -> AsyncIterator[ChargeStore]:
    """January is partly prepaid. February has only a correction. Region `eu` measures energy."""
    month = Month(minutes=20, currencies={"asia": "JPY"})
    first = next(month.bodies(0))
    rid = first["rid"].replace(CPU, "energy.used_mj")
    energy = first | {"rid": rid, "meter": "energy.used_mj", "quantity": 1_800_000_000}
    void = void_record(next(month.leaves("eu")), n=1, reason="stalled")
    packages = (Package(id="p", unit="EUR", amount=3 * 10**9),)
    issuer = replace(month.issuer, account_of=lambda id_: BillingAccount(id=id_, packages=packages))
    store = await open_charge_store("memory:")
    await store.set_terms(TERMS)
    for period, days, added in (("2026-01", 32, [energy]), ("2026-02", 62, [energy, void])):
        extra = {"eu": added}
        month.tamper = lambda region, bodies: [*bodies, *extra.get(region, ())]  # noqa: B023 - used in this iteration
        await month.rate(store)
        await close_period(store, period, issuer, month.start_ms + days * DAY_MS)
    yield store
    await store.close()


@pytest.mark.parametrize("period", ["2026-01", "2026-02"])
async def test_export_and_settlement_match_invoices_and_credit_notes(
    store: ChargeStore, period: str
) -> None:
    exporter = focus.Exporter(period, DOMAIN, TERMS, Month().issuer.account_of)
    exported = focus_rows(store, ReportScope(period), exporter)
    rows = [dict(zip(focus.COLUMNS, row, strict=True)) async for row in exported]
    invoices = [invoice async for invoice, _ in store.invoices(period)]
    assert any(Decimal(invoice.prepaid) for invoice in invoices)
    for invoice in invoices:
        own = [row for row in rows if row["InvoiceId"] == invoice.number]
        assert sum(Decimal(row["BilledCost"]) for row in own) == Decimal(invoice.due)
        assert sum(Decimal(row["EffectiveCost"]) for row in own) == Decimal(invoice.total)
    classes = {row["ChargeClass"] for row in rows if row["ChargeCategory"] == "Usage"}
    assert classes == {"" if period == "2026-01" else "Correction"}
    sales = await read_period(store, period)
    operators = by_operator(sales.sales, sales.due, sales.terms)
    for currency in {invoice.currency for invoice in invoices}:
        amounts = [cell for row in operators if row[1] == currency for cell in row[3:5]]
        assert all(("." in amount) == (currency == "EUR") for amount in amounts)
        billed = sum(Decimal(each.total) for each in invoices if each.currency == currency)
        assert sum(map(Decimal, amounts)) == billed


async def test_energy_is_reported_without_a_cost(store: ChargeStore) -> None:
    rows = [row async for row in usage_rows(store, ReportScope("2026-01"), "task")]
    assert {row[4 + SUM_COLUMNS.split().index("energy_kwh")] for row in rows} == {"", "0.5"}


@pytest.mark.parametrize(
    "by",
    [
        "project",
        "region",
        "task",
        "day",
        "name",
        "label:team",
        "model,label:team",
        "day,label:team",
    ],
)
async def test_days_add_up_to_the_billing_periods_with_late_corrections(
    store: ChargeStore, by: str
) -> None:
    async def costs(*reports: AsyncIterator[Row]) -> dict[tuple[str, ...], Decimal]:
        sums: dict[tuple[str, ...], Decimal] = defaultdict(Decimal)
        width = len(SUM_COLUMNS.split())
        for report in reports:
            async for row in report:
                sums[tuple(row[-width - 3 - by.count(",") : -width])] += Decimal(row[-width])
        return sums

    def days(since: str, until: str) -> AsyncIterator[Row]:
        return UsageReport(store, ReportScope(""), UsageQuery.parse(by)).day_rows(since, until)

    billed = await costs(*(usage_rows(store, ReportScope(f"2026-0{n}"), by) for n in (1, 2)))
    assert billed
    assert await costs(days("2025-03-15", "2026-03-15")) == billed
    halves = days("2025-12-31", "2026-01-15"), days("2026-01-15", "2026-02-02")
    assert await costs(*halves) == billed
    assert 0 < sum((await costs(days("2026-01-01", "2026-01-15"))).values()) < sum(billed.values())
    assert await costs(days("2025-01-01", "2026-01-01")) == {}


async def test_payback_includes_months_without_sales(store: ChargeStore) -> None:
    rows = await read_payback(store, "eu", (None, None), "2026-03", lambda _: Decimal(1))
    assert [row[1] for row in rows] == ["2026-01", "2026-02", "2026-03"]
    assert [row[6] for row in rows[1:]] == ["-0.02", "0.00"]


def test_payback_time_is_estimated_until_it_is_reached() -> None:
    earnings = {
        "01": ("5.00", "1"),
        "02": ("45.00", "1"),
        "03": ("150.00", "1"),
        "04": ("5.00", "0.5"),
    }
    months = {m: Sold(Sums(), Decimal(e), Decimal(part)) for m, (e, part) in earnings.items()}
    rows = payback_rows("eu", "EUR", months, hardware=Decimal(100), monthly=Decimal(10))
    assert [tuple(row[-2:]) for row in rows] == [
        ("-5.00", ""),
        ("30.00", "6.7"),
        ("170.00", "2.5"),
        ("170.00", "2.5"),
    ]
