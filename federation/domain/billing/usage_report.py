"""Sums of charges for the usage and payback reports.

See docs/billing/reports.md and docs/billing/settlement.md.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from decimal import Decimal

from intertie.billing.pricing.charges import Charge, ChargeKind
from intertie.billing.pricing.rating import pricing_nanos
from intertie.billing.reports.table import Row, columns_of, number
from intertie.model.meters import ENERGY_METER

QUANTITIES = {
    "accelerator.held_device_ms": "device_hours",
    "cu.held_ms": "cu_hours",
    "cpu.held_core_ms": "core_hours",
    "mem.held_mib_ms": "memory_gib_hours",
    "storage.held_mib_ms": "storage_gib_hours",
    "net.egress_bytes": "egress_gib",
}
"""The column of each meter."""
SUM_COLUMNS = " ".join(("cost", "credits", *QUANTITIES.values(), "energy_kwh", "co2e_kg"))
_SOLD = ("device_hours", "cu_hours", "core_hours")
PAYBACK = columns_of(
    text="region month currency",
    decimal=" ".join((*_SOLD, "earnings", "recovered", "payback_months")),
)


@dataclass(slots=True)
class Sums:
    """Exact sums by column, in units of 1e-18. `cost` includes `credits`, which are negative."""

    values: Counter[str] = field(default_factory=Counter)

    def add(self, charge: Charge, sign: int = 1) -> None:
        """Add a charge, or subtract it if `sign` is -1."""
        if charge.kind is not ChargeKind.INFO:
            cost = sign * charge.pricing_nanos * charge.price_nanos
            self.values["cost"] += cost
            if charge.kind is ChargeKind.CREDIT:
                self.values["credits"] += cost
            else:
                self.values[QUANTITIES[charge.meter]] += sign * charge.pricing_nanos * 10**9
        elif charge.sku == "energy_mj":
            self.values["energy_kwh"] += sign * charge.quantity
        elif charge.sku == "carbon_ug":
            self.values["co2e_kg"] += sign * charge.quantity * 10**9

    def cell(self, column: str) -> str:
        """Format one sum. It is empty if it is 0, except for the cost."""
        value = self.values[column]
        if column == "energy_kwh":  # Summed in mJ, so that it is rounded only once.
            value = pricing_nanos(ENERGY_METER, value) * 10**9
        return number(Decimal(f"{value}E-18")) if value or column == "cost" else ""


@dataclass(frozen=True, slots=True)
class Sold:
    """What a region sold in a month. `elapsed` is the part of the month that is over, up to 1."""

    sums: Sums
    earnings: Decimal
    elapsed: Decimal


def payback_rows(
    region: str, currency: str, months: Mapping[str, Sold], hardware: Decimal, monthly: Decimal
) -> Iterator[Row]:
    """Yield the rows of `PAYBACK` for the consecutive months from a region's first sale.

    Until `hardware` is recovered, the payback time extrapolates the average of earnings minus
    `monthly`. It is empty if that average is not positive.
    """
    recovered = Decimal(0)
    elapsed = Decimal(0)
    paid_back = None
    for month, sold in months.items():
        gain = (sold.earnings - monthly * sold.elapsed).quantize(sold.earnings)
        if paid_back is None and recovered < hardware <= recovered + gain:
            paid_back = elapsed + sold.elapsed * (hardware - recovered) / gain
        recovered, elapsed = recovered + gain, elapsed + sold.elapsed
        estimate = paid_back or (hardware * elapsed / recovered if recovered > 0 else None)
        yield [
            *(region, month, currency),
            *(sold.sums.cell(column) for column in _SOLD),
            *(f"{sold.earnings:f}", f"{recovered:f}", f"{estimate:.1f}" if estimate else ""),
        ]
