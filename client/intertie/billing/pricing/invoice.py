"""Invoices, credit notes, and the close of a billing period (docs/billing/invoices.md)."""

import re
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from enum import StrEnum
from typing import Self

from msgspec.json import Decoder

from intertie.base.values import Value, changed, field
from intertie.billing.pricing import rating
from intertie.billing.pricing.charges import Charge, ChargeKind
from intertie.billing.pricing.packages import Draw
from intertie.model.account import Package
from intertie.model.days import month_after
from intertie.model.money import Money, minor_digits

PAYLOAD_TYPE = "application/vnd.intertie.invoice+json"
SERIES_SIZE = 1_000_000
"""A serial number is the series times this, plus the position in the series."""
_NUMBER = re.compile(r"[A-Z]+-(?:([0-9]{1,11})-)?([0-9]{6})")


class LogRoot(Value, frozen=True):
    """The size of a log, and its root hash in hex."""

    size: int
    root: str


class PeriodClose(Value, frozen=True, kw_only=True, omit_defaults=False):
    """The close of a period. It covers the usage up to `period` that was in the logs at the time.

    Attributes:
        period: The month, `YYYY-MM`.
        part: Counts from 1. It is higher if the period was closed early before. It is negative in
            a credit note of `bill credit`, which closes nothing.
        early: Whether the month had not ended. Later usage then belongs to the next part.
        closed_ms: The UTC time of the close.
        logs: The entries that had been rated, by region.
        limits: The billable time in ms by grant, for the running tasks that had exceeded it.
    """

    period: str
    part: int
    early: bool
    closed_ms: int
    logs: Mapping[str, LogRoot]
    limits: Mapping[str, int] = field(default_factory=dict)

    @property
    def is_partial(self) -> bool:
        """Whether it is one of several closes of its period."""
        return self.part > 1 or (self.early and self.part == 1)

    @property
    def next_open(self) -> tuple[str, int]:
        """The period and part that take the usage that arrives after this close."""
        return (self.period, self.part + 1) if self.early else (month_after(self.period), 1)


class Line(Value, frozen=True, kw_only=True):
    """A sum of charges. `cost` is exact, `amount` is rounded, and the rest is as in `Charge`."""

    project: str
    region: str
    month: str
    kind: ChargeKind
    meter: str
    sku: str
    price_version: str
    quantity: int
    pricing_quantity: str
    pricing_unit: str
    price: str
    cost: str
    amount: str
    records: int
    first_seq: int
    last_seq: int


class CreditBearer(StrEnum):
    """Who pays for a credit: the operator of each line's region, or the federation from its fee."""

    OPERATOR = "operator"
    FEDERATION = "federation"


class CreditOrder(Value, frozen=True, kw_only=True, omit_defaults=False):
    """What `bill credit` was asked to credit.

    Attributes:
        task: The ID of a task or an array. It is empty for a goodwill credit.
        region: Only the charges of this region, if it is not empty.
        start_ms: Only the charges from this UTC hour on.
        end_ms: Only the charges before this UTC hour, if it is not 0.
        amount: If it is not set, all that was left of those charges.
        request_id: The issuer's reference.
    """

    task: str
    region: str
    start_ms: int
    end_ms: int
    amount: Money | None
    borne_by: CreditBearer
    reason: str
    request_id: str


class Invoice(Value, frozen=True, kw_only=True, omit_defaults=False):
    """The bill of one payer, in one currency, for a closed period. Amounts are decimal strings.

    Attributes:
        number: Such as `INV-000007`, or `CN-000008` for a credit note. A restore starts a new
            series, as in `INV-1798694488-000001`. A series has no gaps.
        serial: The digits of `number` as an integer. It always increases, and is the cursor.
        voids_after: Set after a restore. The documents of earlier series with a higher serial
            number are lost and void, and their usage is invoiced again.
        credit: Set in a credit note of `bill credit`.
        issuer: The federation's trust domain.
        bill_to: The name and address of the payer's account, as lines of text.
        previous: The close before this one. What it covered is not billed again.
        exact: The sum of the lines' costs.
        total: The sum of the lines' amounts, which is `exact` rounded to the minor unit.
        packages: The payer's prepaid packages.
        drawn_before: What earlier invoices have used of each package.
        draws: What this invoice uses of each package.
        prepaid: The rounded cost that the packages cover.
        due: `total` minus `prepaid`.
    """

    type: str = "intertie.invoice/v1"
    number: str = ""
    serial: int = 0
    voids_after: int | None = None
    credit: CreditOrder | None = None
    issuer: str
    payer: str
    bill_to: tuple[str, ...] = ()
    currency: str
    close: PeriodClose
    previous: PeriodClose | None
    lines: tuple[Line, ...] = ()
    exact: str = "0"
    total: str = "0"
    packages: tuple[Package, ...] = ()
    drawn_before: Mapping[str, Decimal] = field(default_factory=dict)
    draws: tuple[Draw, ...] = ()
    prepaid: str = "0"
    due: str = "0"

    @property
    def is_credit_note(self) -> bool:
        """Whether corrections and credits outweigh the usage."""
        return Decimal(self.exact) < 0

    @property
    def is_borne_by_federation(self) -> bool:
        """Whether this is a credit note that reduces no operator's earnings."""
        return self.credit is not None and self.credit.borne_by is CreditBearer.FEDERATION

    def sums(self) -> list[Charge]:
        """Return the sum of charges that each line states."""
        names = set(Line.__struct_fields__) & set(Charge.__struct_fields__)
        return [
            Charge(
                period=self.close.period,
                part=self.close.part,
                payer=self.payer,
                currency=self.currency,
                price_nanos=int(Decimal(line.price).scaleb(9)),
                pricing_nanos=int(Decimal(line.pricing_quantity).scaleb(9)),
                **{name: getattr(line, name) for name in names},
            )
            for line in self.lines
        ]

    def with_sums(self, sums: Sequence[Charge], draws: Sequence[Draw]) -> Self:
        """Return it with a line for each sum, these draws, and the totals that follow."""
        digits = minor_digits(self.currency)
        lines, exact, total = to_lines(sums, digits)
        prepaid, due = prepaid_and_due(total, draws, digits)
        return changed(
            self,
            lines=lines,
            exact=exact,
            total=total,
            draws=tuple(draws),
            prepaid=prepaid,
            due=due,
        )

    def numbered(self, serial: int) -> Self:
        """Return it with a serial number, and the `number` that follows from that and its total."""
        prefix = "CN" if self.is_credit_note else "INV"
        series, position = divmod(serial, SERIES_SIZE)
        number = f"{prefix}-{series}-{position:06}" if series else f"{prefix}-{position:06}"
        return changed(self, serial=serial, number=number)


decode_invoice: Callable[[bytes], Invoice] = Decoder(Invoice).decode


def serial_of(number: str) -> int:
    """Return the serial number of an invoice's number, or 0 if that is malformed."""
    match = _NUMBER.fullmatch(number)
    return int(match[1] or 0) * SERIES_SIZE + int(match[2]) if match else 0


def to_lines(sums: Sequence[Charge], digits: int) -> tuple[tuple[Line, ...], str, str]:
    """Round sums in one currency to `digits` places. Return the lines, exact total and total."""
    costs = [charge.cost for charge in sums]
    amounts, total = rating.round_lines(costs, digits)
    lines = tuple(
        Line(
            project=charge.project,
            region=charge.region,
            month=charge.month,
            kind=charge.kind,
            meter=charge.meter,
            sku=charge.sku,
            price_version=charge.price_version,
            quantity=charge.quantity,
            pricing_quantity=f"{charge.pricing_quantity:f}",
            pricing_unit=charge.pricing_unit,
            price=f"{charge.price:f}",
            cost=f"{charge.cost:f}",
            amount=_amount(amount, digits),
            records=charge.records,
            first_seq=charge.first_seq,
            last_seq=charge.last_seq,
        )
        for charge, amount in zip(sums, amounts, strict=True)
    )
    return lines, f"{rating.total(costs):f}", _amount(total, digits)


def prepaid_and_due(total: str, draws: Sequence[Draw], digits: int) -> tuple[str, str]:
    """Return the rounded cost that packages cover, and the rest of the total."""
    _, prepaid = rating.round_lines([draw.cost for draw in draws], digits)
    return _amount(prepaid, digits), _amount(int(total.replace(".", "")) - prepaid, digits)


def _amount(minor_units: int, digits: int) -> str:
    return f"{Decimal(f'{minor_units}E-{digits}'):f}"
