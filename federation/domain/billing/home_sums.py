"""Sum the device time that each home has used, lent, borrowed and lost (docs/operate/home.md)."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from intertie.billing.pricing.charges import Charge, ChargeKind
from intertie.billing.pricing.rating import pricing_quantity
from intertie.billing.reports.homes import HOURS
from intertie.billing.reports.table import Row, number
from intertie.model.meters import DEVICE_METER


@dataclass(slots=True)
class HomeSums:
    """Sums in device-milliseconds, for one reader.

    A home has one row for its own federation, and one for each partner. No hour of a home is in
    two of its rows.

    Attributes:
        regions: The regions whose whole rows the reader may see, or None for all.
        project: The reader's project. The other rows have only its usage.
        partners: The regions that belong to another federation, and lend to this one.
    """

    regions: frozenset[str] | None = None
    project: str = ""
    partners: frozenset[str] = frozenset()
    _sums: defaultdict[tuple[str, str], Counter[str]] = field(
        default_factory=lambda: defaultdict(Counter)
    )
    """By home and partner."""
    _reported: set[str] = field(default_factory=set)
    """The homes that have said what they lent to partners."""

    def add_total(self, charge: Charge) -> None:
        """Count device time, whether or not its run has recorded a home."""
        if charge.kind is not ChargeKind.INFO:
            self._add(charge.region, "unclassified_hours", charge)

    def classify(self, charge: Charge, home: str) -> None:
        """Classify a part of the totals by the home that its project had, or "" for none."""
        is_at_home = home == charge.region
        partner = charge.region if charge.region in self.partners else ""
        if charge.kind is ChargeKind.INFO:
            if not is_at_home:
                self._add(home, "lost_hours", charge, partner)
            return
        self._add(charge.region, "unclassified_hours", charge, sign=-1)
        if is_at_home:
            self._add(home, "home_hours", charge)
            return
        self._add(home, "borrowed_hours", charge, partner)
        # The rows of the borrowers name a partner, so only its own operator needs a row for it.
        if self.is_visible(charge.region) and (not partner or self.regions is not None):
            self._add(charge.region, "lent_hours", charge)

    def add_lent(self, home: str, lent_ms: Mapping[str, int]) -> None:
        """Count the device time that a region has lent to its partners, by their names."""
        self._reported.add(home)
        for partner, device_ms in lent_ms.items():
            self._sums[home, partner]["lent_hours"] += device_ms

    def rows(self, since: str, until: str) -> list[Row]:
        """Return the rows of `BY_HOME`. A cell is empty if it is unknown or hidden."""
        rows: list[Row] = []
        for (home, partner), sums in sorted(self._sums.items()):
            cells = {name: number(pricing_quantity(DEVICE_METER, sums[name])) for name in HOURS}
            if not self.is_visible(home) or (partner and home not in self._reported):
                cells["lent_hours"] = ""
            if not sums["unclassified_hours"]:  # Tables then omit the column.
                cells["unclassified_hours"] = ""
            if any(sums.values()):
                rows.append([home, partner, since, until, *cells.values()])
        return rows

    def is_visible(self, region: str) -> bool:
        """Return whether the reader may see the whole rows of a region."""
        return self.regions is None or region in self.regions

    def _add(
        self, home: str, column: str, charge: Charge, partner: str = "", sign: int = 1
    ) -> None:
        if self.is_visible(home) or charge.project == self.project:
            self._sums[home, partner][column] += sign * charge.quantity
