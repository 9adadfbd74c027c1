"""The device time that each home has used, lent, borrowed and lost (docs/operate/home.md)."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field

from intertie.billing.pricing.charges import LOST_DEVICE_TIME, Charge, ChargeKind
from intertie.billing.pricing.rating import pricing_quantity
from intertie.billing.reports.table import Row, columns_of, number
from intertie.model.meters import DEVICE_METER

_HOURS = ("home_hours", "lent_hours", "borrowed_hours", "lost_hours", "unclassified_hours")
BY_HOME = columns_of(text="home since until", decimal=" ".join(_HOURS))


def is_device_time(charge: Charge) -> bool:
    """Return whether the report counts a charge. A credit refunds money, but no time."""
    if charge.kind is ChargeKind.INFO:
        return charge.sku == LOST_DEVICE_TIME
    return charge.meter == DEVICE_METER and charge.kind in (ChargeKind.USAGE, ChargeKind.CORRECTION)


@dataclass(slots=True)
class HomeSums:
    """Sums in device-milliseconds, for one reader.

    Attributes:
        regions: The regions whose whole row the reader may see, or None for all.
        project: The reader's project. The other rows have only its usage.
    """

    regions: frozenset[str] | None = None
    project: str = ""
    _sums: defaultdict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))

    def add_total(self, charge: Charge) -> None:
        """Count device time, whether or not its run has recorded a home."""
        if charge.kind is not ChargeKind.INFO:
            self._add(charge.region, "unclassified_hours", charge)

    def classify(self, charge: Charge, home: str) -> None:
        """Classify a part of the totals by the home that its project had, or "" for none."""
        is_at_home = home == charge.region
        if charge.kind is ChargeKind.INFO:
            if not is_at_home:
                self._add(home, "lost_hours", charge)
            return
        self._add(charge.region, "unclassified_hours", charge, sign=-1)
        if is_at_home:
            self._add(home, "home_hours", charge)
            return
        self._add(home, "borrowed_hours", charge)
        if self._is_visible(charge.region):
            self._add(charge.region, "lent_hours", charge)

    def rows(self, since: str, until: str) -> list[Row]:
        """Return the rows of `BY_HOME`. A cell is empty if the reader may not see it."""
        rows: list[Row] = []
        for home, sums in sorted(self._sums.items()):
            cells = {name: number(pricing_quantity(DEVICE_METER, sums[name])) for name in _HOURS}
            if not self._is_visible(home):
                cells["lent_hours"] = ""
            if not sums["unclassified_hours"]:  # Tables then omit the column.
                cells["unclassified_hours"] = ""
            if any(sums.values()):
                rows.append([home, since, until, *cells.values()])
        return rows

    def _is_visible(self, region: str) -> bool:
        return self.regions is None or region in self.regions

    def _add(self, home: str, column: str, charge: Charge, sign: int = 1) -> None:
        if self._is_visible(home) or charge.project == self.project:
            self._sums[home][column] += sign * charge.quantity
