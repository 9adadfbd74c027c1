"""Statements: what a payer owes for a period, with a breakdown of run time.

An `Account` receives verified records (`intertie.metering.verify`) one at a time and keeps only
sums. Corrections are applied to the line of the corrected record, and no grant is billed above its
limit (`allowance`). Each currency has its own rounded total. Useful, lost and reclaimed time is
reported from the run_end records, but this version bills all allocated time at the same price.
"""

from collections.abc import Mapping
from dataclasses import dataclass, fields
from decimal import Decimal
from typing import Any

from intertie.billing import rating
from intertie.billing.allowance import Allowances
from intertie.billing.prices import PriceList
from intertie.errors import invalid
from intertie.model.meters import METERS
from intertie.model.money import NANOS, Money


@dataclass(frozen=True, slots=True)
class Line:
    """Charges for one combination of project, region, meter and price version."""

    project: str
    region: str
    meter: str
    price_version: str
    quantity: int
    pricing_quantity: Decimal
    pricing_unit: str
    price: Decimal
    cost: Decimal
    """Exact cost, before rounding."""
    amount: Money
    """Rounded, so that the lines of a currency add up to its total."""
    records: int
    first_seq: int
    last_seq: int


@dataclass(frozen=True, slots=True)
class Total:
    """The amount owed in one currency, rounded to `minor_digits` decimal places."""

    amount: Money
    exact: Decimal
    minor_digits: int


@dataclass(frozen=True, slots=True)
class Times:
    """Breakdown of a project's run time. `reclaimed_ms` is part of `lost_ms`."""

    project: str
    ranks: int = 0
    useful_ms: int = 0
    lost_ms: int = 0
    reclaimed_ms: int = 0


@dataclass(frozen=True, slots=True)
class Increase:
    """An upward adjustment as the region recorded it, at index `seq` of its log."""

    region: str
    seq: int
    task: str
    meter: str
    quantity: int
    reason: str


@dataclass(frozen=True, slots=True)
class Statement:
    """What a payer owes for [start_ms, end_ms).

    `totals` has one entry per billed currency. By meter, `over_grant` is usage recorded above the
    grants' limits and `below_zero` is the excess of negative corrections. The lines include
    neither. They include `upward_adjustments` up to the limits.
    """

    payer: str
    start_ms: int
    end_ms: int
    lines: tuple[Line, ...]
    totals: tuple[Total, ...]
    times: tuple[Times, ...]
    over_grant: Mapping[str, int]
    below_zero: Mapping[str, int]
    upward_adjustments: tuple[Increase, ...]


@dataclass(slots=True)
class _Sum:
    quantity: int = 0
    records: int = 0
    first_seq: int = 0
    last_seq: int = 0

    def add(self, record: Mapping[str, Any]) -> None:
        self.first_seq = min(self.first_seq, record["seq"]) if self.records else record["seq"]
        self.last_seq = max(self.last_seq, record["seq"])
        self.quantity += record["quantity"]
        self.records += 1


_Key = tuple[str, str, str, str]
"""Project, region, meter and price version."""


class Account:
    """Accumulates the charges of one payer for one period.

    Args:
        payer: The account that is billed.
        start_ms: UTC start of the period, inclusive. Usage belongs to the period it starts in.
        end_ms: UTC end of the period, exclusive.
    """

    def __init__(self, payer: str, start_ms: int, end_ms: int) -> None:
        self._payer = payer
        self._start_ms, self._end_ms = start_ms, end_ms
        self._sums: dict[_Key, _Sum] = {}
        self._times: dict[str, Times] = {}
        self._increases: list[Increase] = []
        self._allowances = Allowances[_Key]()

    def add_usage(self, record: Mapping[str, Any], price_version: str, cap: int) -> None:
        """Add a usage record or correction. Pass each record once, including earlier periods.

        Args:
            record: A record of a billable meter under one of the payer's grants.
            price_version: The price list that the grant cites.
            cap: The grant's limit for this meter.
        """
        assert record["payer"] == self._payer, "a record of another payer"
        if record["start_ms"] >= self._end_ms:
            return
        before = record["start_ms"] < self._start_ms
        meter = record["meter"]
        key = (record["project"], record["region"], meter, price_version)
        self._allowances.add(
            record["grant_sha256"], meter, cap, key, record["quantity"], before=before
        )
        if not before:
            self._sums.setdefault(key, _Sum()).add(record)
            if record["kind"] != "usage" and record["quantity"] > 0:
                self._increases.append(Increase(*(record[f.name] for f in fields(Increase))))

    def add_run_end(self, record: Mapping[str, Any]) -> None:
        """Add a run_end record."""
        assert record["payer"] == self._payer, "a record of another payer"
        if not self._start_ms <= record["end_ms"] < self._end_ms:
            return
        project = record["project"]
        before = self._times.get(project, Times(project))
        self._times[project] = Times(
            project,
            before.ranks + 1,
            before.useful_ms + record["useful_ms"],
            before.lost_ms + record["lost_ms"],
            before.reclaimed_ms + record["reclaimed_ms"],
        )

    def statement(self, prices: Mapping[str, PriceList]) -> Statement:
        """Price the added records. Call this only once. `prices` maps versions to price lists."""
        over, below = self._apply_limits()
        for version in sorted({key[3] for key in self._sums} - prices.keys()):
            raise invalid("prices", f"no price list of version {version!r} was given")
        by_currency: dict[str, list[_Key]] = {}
        for key in sorted(self._sums):
            by_currency.setdefault(prices[key[3]].currency, []).append(key)
        lines: list[Line] = []
        totals: list[Total] = []
        for currency in sorted(by_currency):
            rated, total = _rate(currency, by_currency[currency], self._sums, prices)
            lines += rated
            totals.append(total)
        return Statement(
            self._payer,
            self._start_ms,
            self._end_ms,
            tuple(lines),
            tuple(totals),
            tuple(self._times[project] for project in sorted(self._times)),
            over,
            below,
            tuple(self._increases),
        )

    def _apply_limits(self) -> tuple[dict[str, int], dict[str, int]]:
        over: dict[str, int] = {}
        below: dict[str, int] = {}
        for reduction in self._allowances.reductions():
            self._sums[reduction.line].quantity -= reduction.quantity
            totals = over if reduction.quantity > 0 else below
            totals[reduction.meter] = totals.get(reduction.meter, 0) + abs(reduction.quantity)
        self._allowances = Allowances[_Key]()
        return over, below


def _rate(
    currency: str, keys: list[_Key], sums: Mapping[_Key, _Sum], prices: Mapping[str, PriceList]
) -> tuple[list[Line], Total]:
    """Return the lines and total of one currency, using the largest `minor_digits` of its lists."""
    digits = max(prices[key[3]].minor_digits for key in keys)
    pricing = [rating.pricing_quantity(key[2], sums[key].quantity) for key in keys]
    price = [prices[key[3]].price(key[2]) for key in keys]
    costs = [rating.cost(*pair) for pair in zip(pricing, price, strict=True)]
    amounts, due = rating.round_lines(costs, digits)
    step = NANOS // 10**digits
    lines = [
        Line(
            project=key[0],
            region=key[1],
            meter=key[2],
            price_version=key[3],
            quantity=sums[key].quantity,
            pricing_quantity=pricing[at],
            pricing_unit=METERS[key[2]].pricing_unit,
            price=price[at],
            cost=costs[at],
            amount=Money.of_nanos(currency, amounts[at] * step),
            records=sums[key].records,
            first_seq=sums[key].first_seq,
            last_seq=sums[key].last_seq,
        )
        for at, key in enumerate(keys)
    ]
    return lines, Total(Money.of_nanos(currency, due * step), rating.total(costs), digits)
