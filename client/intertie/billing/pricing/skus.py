"""Apply a tariff to the records of a grant: prices, credits and carbon (docs/billing/tariffs.md).

The caller has verified that the record matches the grant, and that the grant cites the tariff.
"""

from collections.abc import Mapping
from decimal import Decimal
from typing import Any

from intertie.base.values import Value
from intertie.billing.metering.grant import Grant
from intertie.billing.pricing import rating
from intertie.billing.pricing.prices import PriceList, Sku
from intertie.model.grid import MAX_G_PER_KWH, MAX_PUE
from intertie.model.meters import CU_METER, DEVICE_METER, ENERGY_METER, TIME_METERS
from intertie.model.pool import WHOLE

_MAX_CREDIT_MS = 366 * 24 * 3_600_000


class Credit(Value, frozen=True):
    """A quantity of a SKU that is refunded.

    Attributes:
        sku: What the time was billed as.
        reason: A key of `CREDIT_REASONS`.
        start_ms: UTC start of the lost time.
        quantity: In the meter's base unit. It is negative.
    """

    sku: Sku
    reason: str
    start_ms: int
    quantity: int


def sku_of(record: Mapping[str, Any], grant: Grant, prices: PriceList) -> Sku:
    """Return the SKU and price of a usage record or correction. Its start decides the period."""
    period = prices.schedule.period_at(record["start_ms"])
    return _sku(record["meter"], record.get("model", ""), period, grant, prices)


def max_hourly_nanos(grant: Grant, prices: PriceList) -> int:
    """Return the most that one hour of a grant can cost, with egress and storage at their caps."""
    return prices.hourly_nanos(grant.resources, grant.terms)


def lost_times(run_end: Mapping[str, Any]) -> dict[str, int]:
    """Return the milliseconds that one rank has lost, by the reason of their credit."""
    return {
        "mismatch": run_end.get("mismatch_ms", 0),
        "abandoned": run_end.get("abandoned_ms", 0),
        "reclaim": max(0, run_end["reclaimed_ms"] - run_end.get("uncredited_ms", 0)),
        "hardware": run_end.get("hardware_ms", 0),
    }


def credits_of(run_end: Mapping[str, Any], grant: Grant, prices: PriceList) -> list[Credit]:
    """Return the credits for the time that one rank lost through a reclaim or a hardware failure.

    Lost time is credited at the prices that applied just before the loss. Egress, storage and time
    that was never billed (`unbilled_ms`) are not credited, nor is the part of a reclaim that
    exceeds the region's limit (`uncredited_ms`). After a driver mismatch, only the devices are
    credited, because a build has computed on the CPUs.
    """
    found = []
    end_ms, unbilled_ms = (
        run_end.get("lost_end_ms", run_end["end_ms"]),
        run_end.get("unbilled_ms", 0),
    )
    percents = {
        "reclaim": prices.reclaim_credit_percent,
        "hardware": prices.hardware_credit_percent,
    }
    for reason, lost_ms in lost_times(run_end).items():
        percent = percents.get(reason, 100)
        # The limit keeps a forged duration from making this loop long.
        start_ms = end_ms - min(max(0, lost_ms - unbilled_ms), _MAX_CREDIT_MS)
        unbilled_ms = max(0, unbilled_ms - lost_ms)
        for since_ms, until_ms, period in prices.schedule.split(start_ms, end_ms):
            for meter in (DEVICE_METER, CU_METER) if reason == "mismatch" else TIME_METERS:
                rate = grant.resources.get(meter, 0) // grant.nodes
                if meter in (DEVICE_METER, CU_METER):
                    rate = rate * min(run_end.get("share", WHOLE), WHOLE) // WHOLE
                quantity = rate * (until_ms - since_ms) * percent // 100_000
                sku = _sku(meter, run_end.get("model", ""), period, grant, prices)
                if quantity and sku.price:
                    found.append(Credit(sku, reason, since_ms, -quantity))
        end_ms = start_ms
    return found


def carbon_grams(record: Mapping[str, Any], prices: PriceList) -> Decimal | None:
    """Return the grams of CO2e of an energy record, by its own grid factor or the tariff's."""
    assert record["meter"] == ENERGY_METER, "only energy has a carbon footprint"
    factor = record.get("grid_mg_per_kwh")
    if factor is None or factor > 1000 * MAX_G_PER_KWH * MAX_PUE:
        factor = prices.grid_factor(prices.schedule.period_at(record["start_ms"]))
    if factor is None:
        return None
    kwh = rating.pricing_quantity(ENERGY_METER, record["quantity"])
    return rating.cost(kwh, Decimal(f"{factor}E-3"))


def _sku(meter: str, device: str, period: int, grant: Grant, prices: PriceList) -> Sku:
    """A device model that the grant does not list is billed as the cheapest one that it lists."""
    terms, model = grant.terms, prices.model_of(device) if meter == DEVICE_METER else ""
    if meter != DEVICE_METER or model in terms.models:
        return prices.sku(meter, model, terms, period)
    return min((prices.sku(meter, m, terms, period) for m in terms.models), key=lambda s: s.price)
