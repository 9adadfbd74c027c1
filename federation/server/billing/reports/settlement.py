"""Read a period's sales from its invoices, for settlement and payback."""

from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass, field
from decimal import Decimal

from federation.domain.billing.sales import Sale, by_region
from federation.domain.billing.usage_report import Sold, Sums, payback_rows
from intertie.billing.charges.store import ChargeStore
from intertie.billing.pricing.charges import Charge, sum_by_line
from intertie.billing.pricing.invoice import Line, to_lines
from intertie.billing.reports.settlement import FEDERATION, SettlementTerms
from intertie.billing.reports.table import Row
from intertie.errors import invalid
from intertie.model.days import month_after
from intertie.model.money import Money, minor_digits


@dataclass(slots=True)
class Period:
    """The sales of a billing period, and the payer, currency and amount due of each invoice."""

    terms: SettlementTerms
    sales: list[Sale] = field(default_factory=list)
    due: list[tuple[str, str, Decimal]] = field(default_factory=list)

    def add(
        self, payer: str, currency: str, lines: Iterable[Line], due: str, seller: str = ""
    ) -> None:
        """Add an invoice. `seller` replaces the region of each line."""
        self.sales += [
            Sale(payer, seller or line.region, currency, Decimal(line.amount)) for line in lines
        ]
        self.due.append((payer, currency, Decimal(due)))


async def read_period(store: ChargeStore, month: str) -> Period:
    """Read a month's invoices. Charges that are not invoiced are rounded as a close would."""
    period, invoiced = Period(await store.terms(month)), set[tuple[str, str, int]]()
    async for invoice, _ in store.invoices(month):
        seller = FEDERATION if invoice.is_borne_by_federation else ""
        period.add(invoice.payer, invoice.currency, invoice.lines, invoice.due, seller)
        invoiced.add((invoice.payer, invoice.currency, invoice.close.part))
    drafts: dict[tuple[str, str], list[Charge]] = defaultdict(list)
    async for charge in store.totals(month):
        if (charge.payer, charge.currency, charge.part) not in invoiced:
            drafts[charge.payer, charge.currency].append(charge)
    for (payer, currency), charges in drafts.items():
        lines, _, total = to_lines(sum_by_line(charges), minor_digits(currency))
        period.add(payer, currency, lines, total)
    return period


async def credit_rows(store: ChargeStore, month: str, own_region: str) -> AsyncIterator[Row]:
    """Yield the rows of `BY_CREDIT`: all, or those that the operator of `own_region` bears."""
    terms = await store.terms(month)
    async for note, _ in store.invoices(month):
        if (order := note.credit) is None:
            continue
        for region in sorted({line.region for line in note.lines}):
            bearer = FEDERATION if note.is_borne_by_federation else terms.operator_of(region)
            if terms.operator_of(own_region) in ("", bearer):
                sold = sum(Decimal(line.amount) for line in note.lines if line.region == region)
                yield [
                    bearer,
                    region,
                    note.number,
                    order.task,
                    order.reason,
                    note.currency,
                    str(sold),
                ]


async def read_payback(
    store: ChargeStore,
    region: str,
    costs: tuple[Money | None, Money | None],
    last_month: str,
    elapsed: Callable[[str], Decimal],
) -> list[Row]:
    """Return the payback rows of a region or, if `region` is empty, of all regions.

    Args:
        store: The charge tables.
        region: The region.
        costs: Its hardware cost and its monthly cost, if they are known.
        last_month: The last month to include.
        elapsed: Returns the part of a month that is over.
    """
    hours: dict[tuple[str, str], dict[str, Sums]] = defaultdict(lambda: defaultdict(Sums))
    async for charge in store.totals():
        if charge.region and region in ("", charge.region) and charge.period <= last_month:
            hours[charge.region, charge.currency][charge.period].add(charge)
    currencies = {currency for _, currency in hours}
    for cost in filter(None, costs):
        if currencies and cost.currency not in currencies:
            raise invalid("cost", f"{cost}: {region} earns {' and '.join(sorted(currencies))}")
        currencies &= {cost.currency}
    months: dict[tuple[str, str], dict[str, Sold]] = defaultdict(dict)
    month = min((min(periods) for periods in hours.values()), default=month_after(last_month))
    while month <= last_month:
        period = await read_period(store, month)
        sold = by_region(period.sales, period.terms)
        for key, periods in hours.items():
            if key in months or month in periods:
                zero = Decimal(0).scaleb(-minor_digits(key[1]))
                amount, fee = sold.get(key, (zero, zero))
                months[key][month] = Sold(periods[month], amount - fee, elapsed(month))
        month = month_after(month)
    rows: list[Row] = []
    for key in sorted(months):
        amounts = [c.to_decimal() if c and c.currency == key[1] else Decimal(0) for c in costs]
        rows += payback_rows(*key, months[key], *amounts)
    return rows
