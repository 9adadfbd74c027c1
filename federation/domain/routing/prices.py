"""Price lists by region. A region without its own list uses the federation's.

Grants cite the version of the list that was quoted, so that the bill uses the same one.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from intertie.billing.prices import PriceList
from intertie.errors import invalid

NO_PRICES = PriceList(version="unpriced", currency="XTS", minor_digits=2, rates={})


@dataclass(frozen=True, slots=True)
class Prices:
    """The current price lists. `revision` changes with any list and invalidates candidate sets."""

    common: PriceList = NO_PRICES
    by_region: Mapping[str, PriceList] = field(default_factory=dict)
    revision: str = field(init=False, compare=False)
    has_periods: bool = field(init=False, compare=False)

    def __post_init__(self) -> None:
        lists = (f"{region}={prices.version}" for region, prices in sorted(self.by_region.items()))
        object.__setattr__(self, "revision", ",".join((self.common.version, *lists)))
        tariffs = (self.common, *self.by_region.values())
        object.__setattr__(self, "has_periods", any(len(t.schedule.names) > 1 for t in tariffs))

    def of(self, region: str) -> PriceList:
        """Return the price list of a region."""
        assert region, "the region name is empty"
        return self.by_region.get(region, self.common)

    def with_tariff(self, region: str, tariff: PriceList) -> "Prices":
        """Return the prices with a new tariff for a region, or a new default if it is empty."""
        if region:
            return Prices(self.common, {**self.by_region, region: tariff})
        return Prices(tariff, self.by_region)

    def check_currency(self, tariff: PriceList) -> None:
        """Raise INVALID_FIELD unless a tariff is in the currency of the current ones."""
        for other in (self.common, *self.by_region.values()):
            if other != NO_PRICES and other.currency != tariff.currency:
                problem = f"is {tariff.currency}, but this federation uses {other.currency}"
                raise invalid("currency", f"{problem}. Give the prices in {other.currency}")
