"""The device time that each home has used, lent, borrowed and lost (docs/operate/home.md)."""

from intertie.billing.pricing.charges import LOST_DEVICE_TIME, Charge, ChargeKind
from intertie.billing.reports.table import columns_of
from intertie.model.meters import DEVICE_METER

HOURS = ("home_hours", "lent_hours", "borrowed_hours", "lost_hours", "unclassified_hours")
BY_HOME = columns_of(text="home partner since until", decimal=" ".join(HOURS))


def is_device_time(charge: Charge) -> bool:
    """Return whether the report counts a charge. A credit refunds money, but no time."""
    if charge.kind is ChargeKind.INFO:
        return charge.sku == LOST_DEVICE_TIME
    return charge.meter == DEVICE_METER and charge.kind in (ChargeKind.USAGE, ChargeKind.CORRECTION)
