"""The highest hourly price that a task without `budget.per_hour` accepts (docs/tasks/budgets.md).

The usual price is the median over the regions, so one region cannot move it far. A median cannot
tell which of two regions is absurd, or whether a single one is. A reference price decides that.
"""

from collections.abc import Iterator, Mapping, Sequence
from statistics import median_high, median_low

from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import RegionRecord
from federation.domain.routing.fitting import first_fit
from federation.domain.routing.history import CACHE_MS
from federation.domain.routing.price_comparison import typical_hourly_nanos
from federation.domain.routing.prices import Prices
from federation.domain.routing.quote import granted
from federation.domain.routing.scheduling_class import SchedulingClass
from intertie.base.interfaces import Now
from intertie.billing.metering.grant import resources_of
from intertie.billing.pricing.prices import MAX_QUOTE_NANOS, PriceList
from intertie.model.meters import CPU_METER, CU_METER, DEVICE_METER, EGRESS_METER
from intertie.model.money import NANOS, Money, minor_digits
from intertie.model.pool import NodeClass, ResourceRequest
from intertie.model.states import RegionState

USUAL_FACTOR = 5
LONE_REGION_FACTOR = 100
"""Limits a region that has no competitor. It is wide, because the reference price is rough."""
_MARKET_CENTS = {CPU_METER: 10, "mem.held_mib_ms": 1, DEVICE_METER: 500}
"""About what public clouds ask per hour, in US cents."""
_USUAL_EGRESS_CENTS = 1_000
"""An hour of egress at the usual cap, 100 GiB, and at the price of public clouds."""
_UNITS_PER_DOLLAR = {
    10: "AED BOB BRL BWP CNY CZK DKK ERN GHS GTQ HKD HNL ILS LSL LYD MAD MDL MOP MVR MXN MYR NAD "
    "NOK PEN PGK PLN QAR RON SAR SBD SCR SEK SLE SZL TJS TMT TTD TWD ZAR ZMW ZWG",
    100: "AFN ALL BDT BTN CUP CVE DJF DOP DZD EGP ETB GMD GYD HTG INR ISK JMD JPY KES KGS LKR LRD "
    "MKD MRU MUR MZN NIO NPR PHP PKR RSD RUB SRD THB TRY UAH UYU VES VUV XPF YER",
    1_000: "AMD AOA ARS BIF CDF CLP CRC HUF IQD KMF KRW KZT MMK MWK NGN RWF SDG SOS TZS XAF XOF",
    10_000: "COP GNF IDR KHR LAK MGA MNT PYG SSP UGX UZS VND",
    100_000: "IRR LBP",
}
"""Exchange rates to the nearest power of ten, which is close enough for a limit. Others have 1."""
_MAX_CACHED = 10_000


class PriceLimits:
    """Computes and caches the limits. `records` has the regions that have joined."""

    def __init__(self, fleet: Fleet, records: Mapping[str, RegionRecord]) -> None:
        self.records = records
        self._fleet = fleet
        self._revision: tuple[object, ...] = ()
        self._cached: dict[tuple[object, ...], int] = {}

    def of(self, single: SchedulingClass, prices: Prices, now: Now) -> int | None:
        """Return the limit of a class with one variant, in nanos per hour, or None."""
        if single.budget.per_hour is not None or not prices.by_region:
            return None
        revision = (prices.revision, self._fleet.hardware_revision, now.utc_ms // CACHE_MS)
        if revision != self._revision or len(self._cached) > _MAX_CACHED:
            self._revision = revision
            self._cached.clear()
        key = (single.requests, single.priority, single.price_epoch)
        if key not in self._cached:
            self._cached[key] = self._compute(single, prices)
        return self._cached[key]

    def _compute(self, single: SchedulingClass, prices: Prices) -> int:
        (request,) = single.requests
        sellers = list(self._sellers(single, prices))
        market = _market_nanos(request, next(iter(prices.by_region.values())))
        classes = [node for _, nodes in sellers for node in nodes] if request.devices else []
        reference = typical_nanos(single, prices.common, classes)
        if not (reference and _has_price(request, prices.common)):
            reference = max(reference, market)
        if len(sellers) < 2:
            return min(LONE_REGION_FACTOR * max(reference, market), MAX_QUOTE_NANOS)
        asked = [typical_nanos(single, tariff, nodes) for tariff, nodes in sellers]
        usual = min(max(median_low(asked), reference), median_high(asked))
        return min(max(USUAL_FACTOR * usual, reference), MAX_QUOTE_NANOS)

    def _sellers(
        self, single: SchedulingClass, prices: Prices
    ) -> Iterator[tuple[PriceList, Sequence[NodeClass]]]:
        """Yield the tariff and the nodes of each region that may have the requested devices.

        Busy and unreachable regions count, or the limit would rise just when it is needed.
        """
        (request,) = single.requests
        for region, record in self.records.items():
            if record.state in (RegionState.LEFT, RegionState.REMOVED):
                continue
            member = self._fleet.members.get(region)
            nodes = member.classes if member is not None else ()
            tariff = prices.of(region, single.price_epoch)
            is_unknown = not nodes and DEVICE_METER in tariff.meters
            if not request.devices or is_unknown or first_fit(request, nodes):
                yield tariff, nodes


def typical_nanos(single: SchedulingClass, prices: PriceList, classes: Sequence[NodeClass]) -> int:
    """Return the hourly price of a class with one variant, for a comparison between regions.

    A region can bill all the egress that its tariff allows. What that costs beyond the usual counts
    in full. The rest does not, because it would dwarf the price of a small task.
    """
    (request,) = single.requests
    resources, terms = granted(request, single.priority, prices, classes)
    at_cap = prices.hourly_nanos({EGRESS_METER: resources.get(EGRESS_METER, 0)}, terms)
    usual = USUAL_FACTOR * request.nodes * _nanos_of(_USUAL_EGRESS_CENTS, prices.currency)
    return typical_hourly_nanos(prices, resources, terms) + max(0, at_cap - usual)


def _nanos_of(us_cents: int, currency: str) -> int:
    scale = next((n for n, codes in _UNITS_PER_DOLLAR.items() if currency in codes), 1)
    return us_cents * scale * NANOS // 100


def _has_price(request: ResourceRequest, tariff: PriceList) -> bool:
    return bool(tariff.meters & ({DEVICE_METER, CU_METER} if request.devices else {CPU_METER}))


def _market_nanos(request: ResourceRequest, tariff: PriceList) -> int:
    """Return a rough hourly price in the currency of `tariff`, for want of a default tariff."""
    digits = minor_digits(tariff.currency)
    rates = {
        meter: Money.of_nanos(tariff.currency, _nanos_of(cents, tariff.currency))
        for meter, cents in _MARKET_CENTS.items()
    }
    return PriceList("market", tariff.currency, digits, rates).hourly_nanos(resources_of(request))
