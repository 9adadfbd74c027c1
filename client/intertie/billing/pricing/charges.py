"""Charges: rated usage, from which statements, reports and invoices are summed.

Charges add up exactly. The sum of any set of charges does not depend on their order or grouping,
and `cost` is `pricing_quantity` times `price` for every sum.
"""

from collections.abc import Iterable, Mapping
from decimal import Decimal
from enum import StrEnum

from intertie.base.values import Value, changed, field
from intertie.model.meters import CU_METER, DEVICE_METER, METERS


class ChargeKind(StrEnum):
    """The class of a charge. Only the classes in `BILLED` have a price."""

    USAGE = "usage"
    CORRECTION = "correction"
    CREDIT = "credit"
    REFUSED = "refused"
    """Recorded by a region, but not billed. The SKU is the reason, such as `over_grant`."""
    INFO = "info"
    """A measurement that is never billed, such as energy or lost time."""


BILLED = (ChargeKind.USAGE, ChargeKind.CORRECTION, ChargeKind.CREDIT)
LOST_DEVICE_TIME = "lost_device_ms"
"""The SKU of class INFO for the device time whose work was lost through an interruption."""
DAY_LABEL = "intertie:day"
"""Splits the totals by the day of the usage in UTC, as `YYYY-MM-DD`. No charge has this label."""
MODEL_METERS = (DEVICE_METER, CU_METER)
"""The meters that count the time of a device."""
CREDIT_REASONS = {
    "reclaim": "the owner took the machine back",
    "hardware": "the hardware failed",
    "mismatch": "the device's driver did not fit the task",
    "abandoned": "the run left for a better region before it started",
}
"""Why lost time is credited, by `Charge.reason`."""


class Charge(Value, frozen=True, kw_only=True, omit_defaults=False):
    """The usage of one task and SKU in one hour, or a total without `task` and `hour_ms`.

    Attributes:
        period: The billing period, `YYYY-MM`. It is later than `month` for late usage.
        part: Counts from 1. Each early close of a period starts its next part. The charges of
            `bill credit` are a part of their own: minus the serial number of their credit note.
        payer: The account that is billed. A refused record may name any payer, or none.
        month: The UTC month of the usage.
        price_nanos: The price of one pricing unit of the meter, in 1e-9 of the currency.
        hour_ms: The start of the UTC hour of the usage.
        quantity: In the meter's base unit. Negative for credits and most corrections.
        pricing_nanos: The quantity in 1e-9 of the pricing unit.
        records: The number of records. It is 0 if only the limit of a grant has changed.
        first_seq: The index of the first record in the region's log, or -1 without records.
        last_seq: The index of the last record, or -1 without records.
        model: The device model that the records of a meter in `MODEL_METERS` name.
        reason: A key of `CREDIT_REASONS` in a credit for lost time.
        labels: The task's labels. A total has only the label that it was grouped by.
    """

    period: str
    part: int = 1
    payer: str
    project: str
    region: str
    month: str
    kind: ChargeKind = ChargeKind.USAGE
    meter: str
    sku: str
    price_version: str = ""
    currency: str = ""
    price_nanos: int = 0
    task: str = ""
    hour_ms: int = 0
    quantity: int = 0
    pricing_nanos: int = 0
    records: int = 0
    first_seq: int = -1
    last_seq: int = -1
    model: str = ""
    reason: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)

    @property
    def price(self) -> Decimal:
        """The price of one pricing unit."""
        return Decimal(f"{self.price_nanos}E-9")

    @property
    def pricing_quantity(self) -> Decimal:
        """The quantity in pricing units."""
        return Decimal(f"{self.pricing_nanos}E-9")

    @property
    def pricing_unit(self) -> str:
        """The unit of `pricing_quantity`. A goodwill credit has no meter, and counts money."""
        return METERS[self.meter].pricing_unit if self.meter else self.currency

    @property
    def cost(self) -> Decimal:
        """The exact cost, with 18 decimal places. Add costs with `rating.total`."""
        return Decimal(f"{self.pricing_nanos * self.price_nanos}E-18")

    @property
    def line(self) -> tuple[str, str, str, str, str, str, str, int]:
        """The key of the invoice line that includes this charge."""
        where = (self.project, self.region, self.month)
        return (*where, self.meter, self.sku, self.kind, self.price_version, self.price_nanos)

    def plus(self, other: "Charge") -> "Charge":
        """Return this charge with the quantities and records of another one added."""
        return changed(
            self,
            quantity=self.quantity + other.quantity,
            pricing_nanos=self.pricing_nanos + other.pricing_nanos,
            records=self.records + other.records,
            first_seq=min((c.first_seq for c in (self, other) if c.records), default=-1),
            last_seq=max(self.last_seq, other.last_seq),
        )


def sum_by_line(charges: Iterable[Charge]) -> list[Charge]:
    """Sum the charges of one payer by `Charge.line`, in that order. Empty sums are left out."""
    sums: dict[tuple[str | int, ...], Charge] = {}
    for charge in charges:
        known = sums.get(charge.line)
        if known is None:
            sums[charge.line] = changed(charge, task="", hour_ms=0, model="", reason="")
        else:
            sums[charge.line] = known.plus(charge)
    return [c for _, c in sorted(sums.items()) if c.records or c.quantity or c.pricing_nanos]
