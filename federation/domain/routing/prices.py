"""Price lists by region. A region without its own list uses the federation's.

Grants cite the version of the list that was quoted, so that the bill uses the same one.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from intertie.billing.prices import PriceList

NO_PRICES = PriceList(version="unpriced", currency="XTS", minor_digits=2, rates={})


@dataclass(frozen=True, slots=True)
class Prices:
    """The current price lists. `revision` changes with any list and invalidates candidate sets."""

    common: PriceList = NO_PRICES
    by_region: Mapping[str, PriceList] = field(default_factory=dict)
    revision: str = field(init=False, compare=False)

    def __post_init__(self) -> None:
        lists = (f"{region}={prices.version}" for region, prices in sorted(self.by_region.items()))
        object.__setattr__(self, "revision", ",".join((self.common.version, *lists)))

    def of(self, region: str) -> PriceList:
        """Return the price list of a region."""
        assert region, "the region name is empty"
        return self.by_region.get(region, self.common)
