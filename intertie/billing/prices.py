"""Versioned price lists with one rate per meter. Each grant selects the version to use.

A list is signed as a DSSE payload in canonical JSON. The caller verifies the signature.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Self

from intertie.errors import IntertieError, invalid
from intertie.model.meters import METERS
from intertie.model.money import Money

TYPE = "intertie.prices/v1"
PAYLOAD_TYPE = "application/vnd.intertie.prices+json"
MAX_MINOR_DIGITS = 9

_VERSION = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


@dataclass(frozen=True, slots=True)
class PriceList:
    """Prices in one currency.

    Attributes:
        version: Unique version. It must never be reused for different prices.
        currency: ISO 4217 code.
        minor_digits: Decimal places of a payable amount (2 for EUR, 0 for JPY).
        rates: Price per `Meter.pricing_unit`, by meter. Other meters are free.
    """

    version: str
    currency: str
    minor_digits: int
    rates: Mapping[str, Money]

    def __post_init__(self) -> None:
        if _VERSION.fullmatch(self.version) is None:
            raise invalid("version", f"{self.version[:80]!r} is not allowed")
        if not 0 <= self.minor_digits <= MAX_MINOR_DIGITS:
            raise invalid("minor_digits", f"expected 0 to {MAX_MINOR_DIGITS}")
        for meter, rate in self.rates.items():
            if meter not in METERS or not METERS[meter].billable:
                raise invalid(f"rates.{meter}", "is not a billable meter")
            if rate.currency != self.currency or rate.total_nanos < 0:
                raise invalid(f"rates.{meter}", f"expected a price in {self.currency}, got {rate}")

    def price(self, meter: str) -> Decimal:
        """Return the price of one pricing unit of a meter."""
        rate = self.rates.get(meter)
        return Decimal(0) if rate is None else rate.to_decimal()

    def hourly_nanos(self, resources: Mapping[str, int]) -> int:
        """Return the hourly price of a grant's resources in nanos, rounded up."""
        return sum(
            -(-rate.total_nanos * resources[meter] * 3600 // METERS[meter].per_pricing_unit)
            for meter, rate in self.rates.items()
            if meter in resources
        )

    def to_fields(self) -> dict[str, Any]:
        """Return the list as an object for canonical encoding and signing."""
        meters = sorted(self.rates)
        return {
            "type": TYPE,
            "version": self.version,
            "currency": self.currency,
            "minor_digits": self.minor_digits,
            "meters": meters,
            "units": [self.rates[meter].units for meter in meters],
            "nanos": [self.rates[meter].nanos for meter in meters],
        }

    @classmethod
    def from_fields(cls, fields: Mapping[str, Any]) -> Self:
        """Parse the result of `to_fields`. Raises INVALID_FIELD if it is malformed."""
        try:
            currency, meters = fields["currency"], fields["meters"]
            amounts = zip(meters, fields["units"], fields["nanos"], strict=True)
            rates = {m: Money(currency, units, nanos) for m, units, nanos in amounts}
            if fields["type"] != TYPE or len(rates) != len(meters):
                raise ValueError(f"expected type {TYPE} and one rate per meter")
            prices = cls(fields["version"], currency, fields["minor_digits"], rates)
            if prices.to_fields() != dict(fields):
                raise ValueError("unknown fields, or meters that are not sorted")
        except (KeyError, TypeError, ValueError, IntertieError) as exc:
            raise invalid("prices", f"not a price list: {exc}") from None
        return prices


@dataclass(frozen=True, slots=True)
class SignedPrices:
    """A price list, and the federation's envelope over its canonical bytes."""

    prices: PriceList
    envelope: bytes


def prices_schema() -> dict[str, Any]:
    """Return the JSON Schema of a price list, as printed by `intertie schema prices`."""
    billable = sorted(name for name, meter in METERS.items() if meter.billable)
    whole = {"type": "integer", "minimum": 0}
    properties = {
        "type": {"const": TYPE},
        "version": {"type": "string", "pattern": f"^{_VERSION.pattern}$"},
        "currency": {"type": "string", "pattern": "^[A-Z]{3}$"},
        "minor_digits": whole | {"maximum": MAX_MINOR_DIGITS},
        "meters": {
            "description": "Priced meters, sorted. units and nanos use the same order.",
            "type": "array",
            "items": {"enum": billable},
            "uniqueItems": True,
        },
        "units": {"description": "Whole units of a price.", "type": "array", "items": whole},
        "nanos": {
            "description": "Fractional part of a price, in billionths.",
            "type": "array",
            "items": whole | {"maximum": 999_999_999},
        },
    }
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "$id": "urn:intertie:schema:prices",
        "title": "Intertie price list",
        "type": "object",
        "additionalProperties": False,
        "properties": properties,
        "required": list(properties),
    }
