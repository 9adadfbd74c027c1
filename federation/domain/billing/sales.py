"""Divides invoiced amounts between operators and the federation (docs/billing/settlement.md).

Settlement starts from the rounded amounts of invoices, and rounds only the fee. Earnings plus fees
therefore equal the invoices exactly.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from decimal import Decimal

from intertie.base.values import Value
from intertie.billing.reports.settlement import FEDERATION, SettlementTerms
from intertie.billing.reports.table import Row

_ZERO = Decimal(0)


class Sale(Value, frozen=True):
    """An amount that a payer is invoiced for a region, with the currency's decimal places."""

    payer: str
    region: str
    currency: str
    amount: Decimal


def by_region(
    sales: Iterable[Sale], terms: SettlementTerms
) -> dict[tuple[str, str], tuple[Decimal, Decimal]]:
    """Return the amount sold and the fee on it, by region and currency."""
    sold: dict[tuple[str, str], Decimal] = defaultdict(Decimal)
    for sale in sales:
        sold[sale.region, sale.currency] += sale.amount
    return {
        key: (amount, amount if key[0] == FEDERATION else terms.fee(amount))
        for key, amount in sorted(sold.items())
    }


def by_operator(
    sales: Sequence[Sale], due: Iterable[tuple[str, str, Decimal]], terms: SettlementTerms
) -> list[Row]:
    """Return the rows of `BY_OPERATOR`. The federation pays `net`, or collects it if negative.

    Args:
        sales: The lines of a period's invoices and credit notes.
        due: The payer, currency and payable amount of each, after prepaid packages.
        terms: The terms of that period.
    """
    sold: dict[tuple[str, str], Decimal] = defaultdict(lambda: _ZERO)
    fees = sold.copy()
    owed = sold.copy()
    for (region, currency), (amount, fee) in by_region(sales, terms).items():
        sold[terms.operator_of(region), currency] += amount
        fees[terms.operator_of(region), currency] += fee
    for payer, currency, amount in due:
        if payer in terms.payers:
            owed[terms.payers[payer], currency] += amount
    rows: list[Row] = []
    for key in sorted(sold.keys() | owed.keys()):
        earned = sold[key] - fees[key]
        rows.append([*key, *_amounts(sold[key], fees[key], earned, owed[key], earned - owed[key])])
    return rows


def by_payer(sales: Iterable[Sale], terms: SettlementTerms) -> list[Row]:
    """Return the rows of `BY_PAYER`: what each payer is billed for each region, before the fee."""
    sold: dict[tuple[str, str, str, str], Decimal] = defaultdict(Decimal)
    for sale in sales:
        sold[terms.operator_of(sale.region), sale.region, sale.payer, sale.currency] += sale.amount
    return [[*key, *_amounts(amount)] for key, amount in sorted(sold.items())]


def by_pair(sales: Iterable[Sale], terms: SettlementTerms) -> list[Row]:
    """Return the rows of `BY_PAIR`: what two operators bought from each other, before the fee."""
    bought: dict[tuple[str, str, str], Decimal] = defaultdict(Decimal)
    for sale in sales:
        buyer, seller = terms.payers.get(sale.payer), terms.operator_of(sale.region)
        if buyer is not None and seller not in (buyer, FEDERATION):
            bought[buyer, seller, sale.currency] += sale.amount
            bought[seller, buyer, sale.currency] += 0
    rows: list[Row] = []
    for (debtor, creditor, currency), borrowed in sorted(bought.items()):
        lent = bought[creditor, debtor, currency]
        if (borrowed, creditor) > (lent, debtor):  # One row per pair, even if they are equal.
            rows.append([debtor, creditor, currency, *_amounts(borrowed, lent, borrowed - lent)])
    return rows


def _amounts(*amounts: Decimal) -> list[str]:
    """Format amounts with the same number of decimal places."""
    zero = sum(amounts, _ZERO) * 0
    return [format(amount + abs(zero), "f") for amount in amounts]
