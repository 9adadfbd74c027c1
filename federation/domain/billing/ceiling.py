"""The highest prices that a federation's administrator allows (docs/billing/tariffs.md)."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from hashlib import sha256

from intertie.base.values import changed
from intertie.billing.metering import canonical
from intertie.billing.pricing.prices import PriceList
from intertie.errors import invalid
from intertie.model.meters import METERS
from intertie.model.money import Money

CAPPED_PREFIX = "capped-"
"""Starts the version of a tariff whose prices were lowered to a ceiling."""

MAX_PERIODS = 48
"""A quote prices each period. Only new tariffs have this limit, so that old invoices verify."""


@dataclass(frozen=True, slots=True)
class PriceCeiling:
    """Limits every rate of a tariff, for all models, priorities and periods.

    Attributes:
        nanos: The highest price per pricing unit, by meter. A meter that is not listed must be
            free, so that no tariff can move its price there. Empty means no ceiling at all.
        max_egress_gib_per_hour: The highest cap on egress. A region can claim all of its cap.
    """

    nanos: Mapping[str, int]
    max_egress_gib_per_hour: int = 0

    def check(self, tariff: PriceList) -> None:
        """Raise INVALID_FIELD, naming the rate, if a tariff exceeds the ceiling."""
        if len(tariff.schedule.names) > MAX_PERIODS:
            raise invalid("periods", f"a tariff has at most {MAX_PERIODS} periods")
        if not self.nanos:
            return
        remedy = "Lower it, or ask the federation's administrator to raise price_ceiling."
        for rule in tariff.all_rules:
            highest, limit = max(rule.nanos), self.nanos.get(rule.meter, 0)
            if highest > limit:
                price, ceiling = (Money.of_nanos(tariff.currency, n) for n in (highest, limit))
                unit = METERS[rule.meter].pricing_unit
                problem = f"{price} per {unit} is above the price ceiling of {ceiling}"
                raise invalid(f"rates.{rule.meter}", problem, remedy=remedy)
        if tariff.max_egress_gib_per_hour > self.max_egress_gib_per_hour:
            problem = f"is above the price ceiling of {self.max_egress_gib_per_hour} GiB"
            raise invalid("max_egress_gib_per_hour", problem, remedy=remedy)

    def apply(self, tariff: PriceList) -> PriceList:
        """Return the tariff, or a copy with a version of its own whose rates are within limits."""
        if not self.nanos:
            return tariff
        capped = replace(
            tariff,
            rates={
                meter: Money.of_nanos(rate.currency, self._limit(meter, rate.total_nanos))
                for meter, rate in tariff.rates.items()
            },
            rules=tuple(
                changed(rule, nanos=tuple(self._limit(rule.meter, n) for n in rule.nanos))
                for rule in tariff.rules
            ),
            max_egress_gib_per_hour=min(
                tariff.max_egress_gib_per_hour, self.max_egress_gib_per_hour
            ),
        )
        if capped == tariff:
            return tariff
        # Without the schedule, whose offsets can change with the time zone database.
        digest = sha256(canonical.encode(capped.to_fields() | {"schedule": ""})).hexdigest()
        return replace(capped, version=f"{CAPPED_PREFIX}{digest[:16]}-{tariff.version[:40]}")

    def _limit(self, meter: str, nanos: int) -> int:
        return min(nanos, self.nanos.get(meter, 0))


NO_CEILING = PriceCeiling({})
