"""Quote the cost of a task at a region, in whole nanos (billionths of a currency unit).

A quote prices the requested resources for the expected run time. The bill uses the actual run time.
"""

from collections.abc import Sequence

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.fitting import fits
from federation.domain.routing.scheduling_class import SchedulingClass
from intertie.base.values import Value, changed
from intertie.billing.metering.grant import DEFAULT_TERMS, RateTerms, resources_of
from intertie.billing.pricing.prices import MAX_QUOTE_NANOS, PriceList
from intertie.model.meters import CU_METER, EGRESS_METER
from intertie.model.money import Money
from intertie.model.pool import NodeClass, ResourceRequest
from intertie.model.spec import Priority
from intertie.model.units import HOUR_MS
from intertie.rules.capability.devices import data_sheet


class Quote(Value, frozen=True):
    """The highest hourly price, the total, and the mean grid factor. Each is None if unknown."""

    per_hour: Money | None
    total: Money | None
    grid_g_per_kwh: float | None = None

    @property
    def nanos(self) -> int:
        """The total in nanos, or 0 without a price. Comparable within one currency only."""
        return self.total.total_nanos if self.total is not None else 0


NO_QUOTE = Quote(None, None)


def billed_units(request: ResourceRequest, prices: PriceList, classes: Sequence[NodeClass]) -> int:
    """Return the compute units for which a region may bill each device, if they have a price.

    They come from the federation's data sheets and never from a measurement. The region chooses the
    node, so the slowest model that fits the request counts. An unknown model has no units.
    """
    if not request.devices or CU_METER not in prices.meters:
        return 0
    sheets = (data_sheet(c.vendor, c.model) for c in classes if fits(request, c))
    return min((int(sheet.tflops) if sheet else 0 for sheet in sheets), default=0)


def granted(
    request: ResourceRequest, priority: Priority, prices: PriceList, classes: Sequence[NodeClass]
) -> tuple[dict[str, int], RateTerms]:
    """Return the resources and terms of a grant. It has storage and egress if they have a price."""
    resources = resources_of(request, billed_units(request, prices, classes)) | prices.caps(request)
    if not prices.rules:
        return resources, DEFAULT_TERMS
    models = {prices.model_of(c.model) for c in classes if request.devices and fits(request, c)}
    return resources, RateTerms(
        tuple(sorted(models)) or ("",), priority.value, bool(request.sharing)
    )


def quote(
    request: ResourceRequest,
    prices: PriceList,
    run_ms: float,
    classes: Sequence[NodeClass] = (),
    priority: Priority = Priority.NORMAL,
    start_ms: int | None = None,
) -> Quote:
    """Return the price of reserving a resource request for `run_ms` on a region's `classes`.

    With the UTC time `start_ms`, the total follows the tariff's periods and leaves out egress,
    which is not known in advance. Without it, the total is what a budget must reserve.
    """
    assert run_ms >= 0, "the run time cannot be negative"
    assert request.nodes > 0, "a request needs at least one node"
    if not prices.meters and not prices.grid_mg_per_kwh:
        return NO_QUOTE
    resources, terms = granted(request, priority, prices, classes)
    hourly = prices.hourly_nanos(resources, terms)
    total, grid = hourly * int(run_ms), None
    if start_ms is not None:
        resources.pop(EGRESS_METER, None)
        period_ms = prices.schedule.durations(start_ms, start_ms + max(1, int(run_ms))).items()
        total = sum(prices.hourly_nanos(resources, terms, period) * ms for period, ms in period_ms)
        if prices.grid_mg_per_kwh:
            weighted = sum((prices.grid_factor(period) or 0) * ms for period, ms in period_ms)
            grid = weighted / max(1, int(run_ms)) / 1000
    currency, total = prices.currency, min(total // HOUR_MS, MAX_QUOTE_NANOS)
    return Quote(Money.of_nanos(currency, hourly), Money.of_nanos(currency, total), grid)


def quote_class(
    scheduling_class: SchedulingClass,
    variant: int,
    member: FleetMember,
    facts: RoutingInputs,
    run_ms: float,
    start_ms: int = 0,
) -> Quote:
    """Return the expected price of a variant at a region, starting at `start_ms` or else now."""
    request, prices = (
        scheduling_class.requests[max(variant, 0)],
        facts.prices.of(member.hello.region, scheduling_class.price_epoch),
    )
    start_ms = start_ms or facts.now.utc_ms
    price = quote(request, prices, run_ms, member.classes, scheduling_class.priority, start_ms)
    if (grid := member.grid) is None:
        return price
    return changed(price, grid_g_per_kwh=grid.mean_factor(start_ms, start_ms + round(run_ms)))
