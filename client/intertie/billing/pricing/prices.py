"""Tariffs, also called price lists. Each grant selects the version to use.

A tariff is signed as a DSSE payload in canonical JSON. The caller verifies the signature. Operators
write tariffs in the format of `intertie.formats.tariff_file`. See docs/billing/tariffs.md.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import cached_property
from itertools import product
from typing import Any, Self

import msgspec

from intertie.base.values import Value, changed
from intertie.billing.metering import canonical
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.grant import DEFAULT_TERMS, RateTerms
from intertie.billing.pricing.schedule import Schedule
from intertie.errors import IntertieError, invalid
from intertie.model.meters import DEVICE_METER, EGRESS_METER, METERS, STORAGE_METER
from intertie.model.money import Money
from intertie.model.pool import ResourceRequest
from intertie.model.spec import Priority
from intertie.rules.capability.matching import model_matches

TYPE = "intertie.prices/v1"
PAYLOAD_TYPE = "application/vnd.intertie.prices+json"
MAX_MINOR_DIGITS = 9
MAX_RULES = 200
DEFAULT_CREDIT_PERCENT = 100
"""Both credits of a new tariff. In the signed form, a missing credit is 0."""
MAX_QUOTE_NANOS = 10**26
"""Higher quotes are shown as this amount, so that no tariff can overflow `Money`."""

_VERSION = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_NAME = re.compile(r"(?:[A-Za-z0-9][A-Za-z0-9 ._-]{0,63})?")
_FLAT = Schedule()
_LIMITS = {
    "reclaim_credit_percent": 100,
    "hardware_credit_percent": 100,
    "max_egress_gib_per_hour": 100_000,
}
"""The optional integer fields of a tariff, and their maxima."""


class PriceRule(Value, frozen=True):
    """The price of a meter under conditions. An empty condition always holds.

    Attributes:
        meter: A billable meter.
        nanos: The price per pricing unit: one for all times, or one for each period.
        model: A device model, matched like `accelerators.model` of a task.
        priority: A priority class.
        device: `whole` or `fraction`.
    """

    meter: str
    nanos: tuple[int, ...]
    model: str = ""
    priority: str = ""
    device: str = ""

    @property
    def conditions(self) -> dict[str, str]:
        """The conditions that are set, by name."""
        named = {"model": self.model, "priority": self.priority, "device": self.device}
        return {name: value for name, value in named.items() if value}


_FREE = PriceRule("", (0,))


class Sku(Value, frozen=True):
    """One price of a tariff, per `Meter.pricing_unit`.

    `id` is the meter and the conditions of the price, such as
    `accelerator.held_device_ms/model=H100/period=peak`. It is unique within a tariff version.
    """

    id: str
    meter: str
    price: Decimal


@dataclass(frozen=True)
class PriceList:
    """A tariff: prices in one currency. Construction raises INVALID_FIELD for gaps and overlaps.

    Attributes:
        version: Unique version. It must never be reused for different prices.
        currency: ISO 4217 code.
        minor_digits: Decimal places of a payable amount (2 for EUR, 0 for JPY).
        rates: Unconditional price per `Meter.pricing_unit`, by meter.
        rules: Prices with conditions or periods. Of the prices that match, the one that has all
            the conditions of the others applies. A meter without any price is free.
        schedule: The periods of the week.
        reclaim_credit_percent: The part of the time lost to a reclaim that is refunded.
        hardware_credit_percent: The same for hardware failures.
        max_egress_gib_per_hour: The most egress that is billed per node and hour of a run.
        grid_mg_per_kwh: Milligrams of CO2e per kWh: unknown, constant, or one for each period.
    """

    version: str
    currency: str
    minor_digits: int
    rates: Mapping[str, Money]
    rules: tuple[PriceRule, ...] = ()
    schedule: Schedule = _FLAT
    reclaim_credit_percent: int = 0
    hardware_credit_percent: int = 0
    max_egress_gib_per_hour: int = 0
    grid_mg_per_kwh: tuple[int, ...] = ()

    def __post_init__(self) -> None:
        if _VERSION.fullmatch(self.version) is None:
            raise invalid("version", f"{self.version[:80]!r} is not allowed")
        Money(self.currency, 0)  # Validates the currency code.
        for name, limit in (_LIMITS | {"minor_digits": MAX_MINOR_DIGITS}).items():
            if type(getattr(self, name)) is not int or not 0 <= getattr(self, name) <= limit:
                raise invalid(name, f"expected 0 to {limit}")
        for meter, rate in self.rates.items():
            if rate.currency != self.currency or rate.total_nanos < 0:
                raise invalid(f"rates.{meter}", f"expected a price in {self.currency}, got {rate}")
        if len(self.rules) > MAX_RULES:
            raise invalid("rates", f"a tariff has at most {MAX_RULES} rates")
        for name in (*self.schedule.names, *self.models):
            if _NAME.fullmatch(name) is None:
                raise invalid("name", f"{name[:80]!r}: use up to 64 letters, digits and ' ._-'")
        factors = self.grid_mg_per_kwh
        if factors and not self._is_per_period(factors, 10**7):
            raise invalid("grid_g_per_kwh", "expected 0 to 10000 g, once or for each period")
        for rule in self.all_rules:
            self._check_rule(rule)
        assert self.rule_by_case is not None  # Building the table finds gaps and overlaps.

    def _is_per_period(self, values: tuple[int, ...], limit: int) -> bool:
        is_complete = len(values) in (1, len(self.schedule.names))
        return is_complete and all(0 <= value <= limit for value in values)

    def _check_rule(self, rule: PriceRule) -> None:
        field = f"rates.{rule.meter[:40]}"
        if rule.meter not in METERS or not METERS[rule.meter].billable:
            raise invalid(field, "is not a billable meter")
        if not self._is_per_period(rule.nanos, 10**18):
            raise invalid(field, "expected a price from 0 to 10^9, once or for each period")
        if rule.priority not in ("", *Priority) or rule.device not in ("", "whole", "fraction"):
            raise invalid(field, "unknown priority or device")
        if rule.model and rule.meter != DEVICE_METER:
            raise invalid(field, "only devices are priced by model")
        for other in self.models:
            names = (rule.model, other)
            if other != rule.model and all(model_matches([a], b) for a, b in (names, names[::-1])):
                raise invalid(field, f"overlap: {other} and {rule.model} are the same model")

    @cached_property
    def all_rules(self) -> tuple[PriceRule, ...]:
        """The unconditional rates as rules, followed by `rules`."""
        plain = (
            PriceRule(meter, (rate.total_nanos,)) for meter, rate in sorted(self.rates.items())
        )
        return (*plain, *self.rules)

    @cached_property
    def meters(self) -> frozenset[str]:
        """The meters that have a price."""
        return frozenset(rule.meter for rule in self.all_rules)

    @cached_property
    def models(self) -> tuple[str, ...]:
        """The device models that have their own price, longest name first."""
        return tuple(sorted({r.model for r in self.rules if r.model}, key=lambda m: (-len(m), m)))

    @cached_property
    def rule_by_case(self) -> dict[tuple[str, str, str, bool], PriceRule]:
        """The rule for each meter, model, priority and sharing."""
        table = {}
        for meter in sorted(self.meters):
            rules = [(r, r.conditions.items()) for r in self.all_rules if r.meter == meter]
            models = ("", *self.models) if meter == DEVICE_METER else ("",)
            for model, priority, device in product(models, Priority, ("whole", "fraction")):
                case = PriceRule(meter, (), model, priority.value, device)
                facts = case.conditions.items()
                matching = [rule for rule, conditions in rules if conditions <= facts]
                table[meter, model, priority.value, device == "fraction"] = _select(case, matching)
        return table

    def model_of(self, device: str) -> str:
        """Return the tariff's name for the model that a driver reports, or "" if it has none."""
        return next((model for model in self.models if model_matches([model], device)), "")

    def sku(self, meter: str, model: str, terms: RateTerms, period: int) -> Sku:
        """Return the price of a meter in a period. `model` is a result of `model_of`."""
        rule = self._rule(meter, model, terms)
        parts = [meter, *(f"{name}={value}" for name, value in rule.conditions.items())]
        if len(rule.nanos) > 1:
            parts.append(f"period={self.schedule.names[period]}")
        return Sku("/".join(parts), meter, Decimal(f"{_at(rule.nanos, period)}E-9"))

    def _rule(self, meter: str, model: str, terms: RateTerms) -> PriceRule:
        key = (meter, model if meter == DEVICE_METER else "", terms.priority, terms.shared)
        return self.rule_by_case.get(key, _FREE)

    def price(self, meter: str) -> Decimal:
        """Return the price of a meter under the default terms, in the first period."""
        return self.sku(meter, "", DEFAULT_TERMS, 0).price

    def hourly_nanos(
        self,
        resources: Mapping[str, int],
        terms: RateTerms = DEFAULT_TERMS,
        period: int | None = None,
    ) -> int:
        """Return the highest hourly price of a grant's resources in nanos, rounded up.

        The result covers all models of `terms`, and all periods unless one is given.
        """
        total = 0
        for meter in self.meters & resources.keys():
            prices = (self._rule(meter, model, terms).nanos for model in terms.models)
            nanos = max(max(each) if period is None else _at(each, period) for each in prices)
            total += -(-nanos * resources[meter] * 3600 // METERS[meter].per_pricing_unit)
        return min(total, MAX_QUOTE_NANOS)

    def grid_factor(self, period: int) -> int | None:
        """Return the milligrams of CO2e per kWh in a period, if the tariff states them."""
        return _at(self.grid_mg_per_kwh, period) if self.grid_mg_per_kwh else None

    def caps(self, request: ResourceRequest) -> dict[str, int]:
        """Return a grant's caps on storage and egress per second, if these meters have a price."""
        per_node = {
            STORAGE_METER: 1000 * -(-request.disk // (1 << 20)),
            EGRESS_METER: (self.max_egress_gib_per_hour << 30) // 3600,
        }
        return {m: cap * request.nodes for m, cap in per_node.items() if cap and m in self.meters}

    def costs_no_more_than(self, other: Self) -> bool:
        """Return whether no run can cost more under this tariff than under `other`."""
        has_less_credit = (
            self.reclaim_credit_percent < other.reclaim_credit_percent
            or self.hardware_credit_percent < other.hardware_credit_percent
        )
        has_more_egress = self.max_egress_gib_per_hour > other.max_egress_gib_per_hour
        if self.meters and (has_less_credit or has_more_egress):
            return False
        if (self.models, self.schedule) == (other.models, other.schedule):
            return all(
                _at(rule.nanos, period) <= _at(other.rule_by_case.get(case, _FREE).nanos, period)
                for case, rule in self.rule_by_case.items()
                for period in range(len(self.schedule.names))
            )
        lowest = {
            meter: min(min(rule.nanos) for rule in other.all_rules if rule.meter == meter)
            for meter in other.meters
        }
        return all(max(rule.nanos) <= lowest.get(rule.meter, 0) for rule in self.all_rules)

    def has_same_terms(self, other: Self) -> bool:
        """Compare tariffs, ignoring offsets: they can change with the time zone database."""
        zone = {"changes_ms": self.schedule.changes_ms, "offsets": self.schedule.offsets}
        return self == replace(other, schedule=changed(other.schedule, **zone))

    def to_fields(self) -> dict[str, Any]:
        """Return the tariff as an object for canonical encoding. Unused fields are left out."""
        meters = sorted(self.rates)
        optional: dict[str, Any] = {name: getattr(self, name) for name in _LIMITS} | {
            # Canonical JSON has no arrays of objects.
            "rules": [
                "|".join((r.meter, r.model, r.priority, r.device, *map(str, r.nanos)))
                for r in self.rules
            ],
            "schedule": msgspec.json.decode(msgspec.json.encode(self.schedule)),
            "grid_mg_per_kwh": list(self.grid_mg_per_kwh),
        }
        return {
            "type": TYPE,
            "version": self.version,
            "currency": self.currency,
            "minor_digits": self.minor_digits,
            "meters": meters,
            "units": [self.rates[meter].units for meter in meters],
            "nanos": [self.rates[meter].nanos for meter in meters],
        } | {name: value for name, value in optional.items() if value}

    @classmethod
    def from_fields(cls, fields: Mapping[str, Any]) -> Self:
        """Parse the result of `to_fields`. Raises INVALID_FIELD if it is malformed."""
        try:
            currency, meters = fields["currency"], fields["meters"]
            amounts = zip(meters, fields["units"], fields["nanos"], strict=True)
            rates = {m: Money(currency, units, nanos) for m, units, nanos in amounts}
            if fields["type"] != TYPE or len(rates) != len(meters):
                raise ValueError(f"expected type {TYPE} and one rate per meter")
            rows = (str.split(rule, "|") for rule in fields.get("rules", ()))
            prices = cls(
                fields["version"],
                currency,
                fields["minor_digits"],
                rates,
                tuple(PriceRule(row[0], tuple(map(int, row[4:])), *row[1:4]) for row in rows),
                msgspec.convert(fields.get("schedule", {}), Schedule),
                grid_mg_per_kwh=msgspec.convert(fields.get("grid_mg_per_kwh", ()), tuple[int, ...]),
                **{name: fields.get(name, 0) for name in _LIMITS},
            )
            if prices.to_fields() != dict(fields):
                raise ValueError("unknown fields, or meters that are not sorted")
        except (KeyError, TypeError, ValueError, msgspec.ValidationError, IntertieError) as exc:
            raise invalid("prices", f"not a price list: {exc}") from None
        return prices


def _at(values: tuple[int, ...], period: int) -> int:
    return values[period if len(values) > 1 else 0]


def _select(case: PriceRule, matching: list[PriceRule]) -> PriceRule:
    """Return the one matching rule that has the conditions of all the others."""
    names = {name for rule in matching for name in rule.conditions}
    best = [rule for rule in matching if rule.conditions.keys() == names]
    if len(best) == 1 and len({tuple(rule.conditions) for rule in matching}) == len(matching):
        return best[0]
    field = f"rates.{case.meter}"
    if not matching:
        other = "other models, " if case.meter == DEVICE_METER and not case.model else ""
        problem = f"gap: no rate for {other}{_describe(case)}. Add a rate without conditions"
        raise invalid(field, problem)
    found = " and ".join(f"({_describe(rule)})" for rule in matching)
    remedy = "Remove a duplicate, or add one rate that has all of these conditions"
    raise invalid(field, f"overlap: the rates for {found} apply to the same usage. {remedy}")


def _describe(rule: PriceRule) -> str:
    return ", ".join(f"{name} {value}" for name, value in rule.conditions.items()) or "any run"


@dataclass(frozen=True, slots=True)
class SignedPrices:
    """A price list, and the federation's envelope over its canonical bytes."""

    prices: PriceList
    envelope: bytes


def sign_prices(prices: PriceList, signer: StatementSigner) -> SignedPrices:
    """Sign the canonical form of a tariff."""
    return SignedPrices(prices, signer.sign(PAYLOAD_TYPE, canonical.encode(prices.to_fields())))


def prices_schema() -> dict[str, Any]:
    """Return the JSON Schema of a price list, as printed by `intertie task schema tariff`."""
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
        "properties": properties
        | {name: whole | {"maximum": limit} for name, limit in _LIMITS.items()}
        | {
            "rules": {
                "description": "meter|model|priority|device|nanos, with nanos once or by period.",
                "type": "array",
                "items": {"type": "string"},
            },
            "schedule": {"description": "The periods of the week.", "type": "object"},
            "grid_mg_per_kwh": {"type": "array", "items": whole},
        },
        "required": list(properties),
    }
