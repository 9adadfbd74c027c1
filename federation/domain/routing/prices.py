"""Price lists by region. A region without its own list uses the federation's.

Grants cite the version of the list that was quoted, so that the bill uses the same one. After a
price increase, earlier tasks keep the list that was in force when they were submitted.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from intertie.base.values import Value
from intertie.billing.pricing.prices import PriceList
from intertie.errors import invalid

NO_PRICES = PriceList(version="unpriced", currency="XTS", minor_digits=2, rates={})


class HeldPrices(Value, frozen=True):
    """A replaced list that applies to tasks up to a `Task.price_epoch`, until a UTC time."""

    epoch: int
    until_ms: int
    prices: PriceList


@dataclass(frozen=True, slots=True)
class Prices:
    """The current price lists. `revision` changes with any list and invalidates candidate sets.

    `epoch` counts the price increases. `held` has the replaced lists, oldest first, by region and
    under "" for all other regions.
    """

    common: PriceList = NO_PRICES
    by_region: Mapping[str, PriceList] = field(default_factory=dict)
    epoch: int = 0
    held: Mapping[str, tuple[HeldPrices, ...]] = field(default_factory=dict)
    revision: str = field(init=False, compare=False)
    has_periods: bool = field(init=False, compare=False)

    def __post_init__(self) -> None:
        lists = (f"{region}={prices.version}" for region, prices in sorted(self.by_region.items()))
        held = [each.prices for entries in self.held.values() for each in entries]
        versions = (self.common.version, *lists, *(f"held {each.version}" for each in held))
        object.__setattr__(self, "revision", ",".join(versions))
        tariffs = (self.common, *self.by_region.values(), *held)
        object.__setattr__(self, "has_periods", any(len(t.schedule.names) > 1 for t in tariffs))

    def of(self, region: str, epoch: int | None = None) -> PriceList:
        """Return a region's price list for a task with this `price_epoch`, or for a new task."""
        assert region, "the region name is empty"
        if self.held and epoch is not None:
            for each in self.held_in(region):
                if epoch <= each.epoch:
                    return each.prices
        return self.by_region.get(region, self.common)

    def held_in(self, region: str) -> tuple[HeldPrices, ...]:
        """Return the replaced lists that still apply in a region."""
        if region in self.held or region in self.by_region:
            return self.held.get(region, ())
        return self.held.get("", ())

    def with_tariff(self, region: str, tariff: PriceList) -> Prices:
        """Return the prices with a new tariff for a region, or a new default if it is empty."""
        if region:
            return replace(self, by_region={**self.by_region, region: tariff})
        return replace(self, common=tariff)

    def check_currency(self, tariff: PriceList) -> None:
        """Raise INVALID_FIELD unless a tariff is in the currency of the current ones."""
        for other in (self.common, *self.by_region.values()):
            if other != NO_PRICES and other.currency != tariff.currency:
                problem = f"is {tariff.currency}, but this federation uses {other.currency}"
                raise invalid("currency", f"{problem}. Give the prices in {other.currency}")
