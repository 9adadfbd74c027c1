"""Compare tariffs by the hourly price of the same resources (docs/billing/tariffs.md)."""

from collections.abc import Mapping
from itertools import product

from intertie.billing.metering.grant import RateTerms, resources_of
from intertie.billing.pricing.prices import PriceList
from intertie.model.meters import EGRESS_METER
from intertie.model.money import Money
from intertie.model.pool import ResourceRequest
from intertie.model.spec import Priority
from intertie.model.units import GIB, MIB

LARGE_CHANGE = 3
"""A price that rises or falls by more than this factor is often a typing error."""
_EGRESS_BYTES_PER_S = 100 * MIB // 3600
_CORE = ResourceRequest(cpu=1000, memory=4 * GIB, disk=10 * GIB)
_DEVICE = ResourceRequest(cpu=1000, memory=4 * GIB, disk=10 * GIB, devices=1)
_COMPUTE_UNITS = 312
"""Those of an A100."""


def typical_hourly_nanos(prices: PriceList, resources: Mapping[str, int], terms: RateTerms) -> int:
    """Return `PriceList.hourly_nanos` with little egress. At its cap, egress would dominate."""
    cap = resources.get(EGRESS_METER, 0)
    # A region can claim all of its cap, so a very high cap must count as a higher price.
    egress = max(min(cap, _EGRESS_BYTES_PER_S), cap // 1024)
    return prices.hourly_nanos({**resources, EGRESS_METER: egress}, terms)


def large_change(before: PriceList, after: PriceList) -> str:
    """Describe a price that differs by more than `LARGE_CHANGE`, or return "" if none does."""
    samples = [("one core with 4 GiB", _CORE, "")]
    models = dict.fromkeys(("", *before.models, *after.models))
    samples += [(f"one {model or 'device'}", _DEVICE, model) for model in models]
    priorities = sorted(Priority, key=lambda each: each is not Priority.NORMAL)
    for priority, is_shared, (name, request, model) in product(priorities, (False, True), samples):
        old, new = (
            typical_hourly_nanos(
                prices,
                resources_of(request, _COMPUTE_UNITS) | prices.caps(request),
                RateTerms((prices.model_of(model),), priority.value, is_shared),
            )
            for prices in (before, after)
        )
        if max(old, new) > LARGE_CHANGE * min(old, new):
            return (
                f"An hour of {name}{' in shares' if is_shared else ''} at {priority} priority "
                f"would cost up to {Money.of_nanos(after.currency, new)} "
                f"instead of {Money.of_nanos(after.currency, old)}."
            )
    return ""
