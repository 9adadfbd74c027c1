"""Apply published tariffs, and notify live tasks of prices that have changed."""

from collections.abc import Callable, Mapping
from contextlib import suppress

from federation.domain.effects import EffectBuffer
from federation.domain.events import PublishTariff
from federation.domain.routing.prices import NO_PRICES
from federation.domain.routing.router import Router
from federation.domain.tasks.lifecycle import spec_of
from federation.domain.tasks.store import TaskStore
from intertie.billing.prices import PriceList
from intertie.errors import IntertieError, Reason, error
from intertie.metering.grant import Terms, resources_of
from intertie.model.meters import CU_METER
from intertie.model.money import Money
from intertie.model.pool import ResourceRequest
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from intertie.model.validate import resource_requests
from intertie.values import Value, field

ANNOUNCED = "announced_prices"
"""Row kind of `AnnouncedPrices`, in the global shard."""
PUBLISHED, SIGNED_TARIFF = "published_tariff", "signed_tariff"
"""Row kinds in the global shard: `PublishedTariff` by region, and envelopes by version."""
_MAX_LISTED = 5


class AnnouncedPrices(Value, frozen=True):
    """The price lists that every live task was submitted under, or has been notified of."""

    common: PriceList = NO_PRICES
    by_region: Mapping[str, PriceList] = field(default_factory=dict)


class PublishedTariff(Value, frozen=True):
    """A tariff that overrides the configuration, as long as that has the version `replaces`."""

    region: str
    prices: PriceList
    replaces: str


class Tariffs:
    """Sets the router's prices. Records PRICE_CHANGED events before any run gets new prices.

    `is_region` returns whether a region exists. `requeue` makes routing reconsider a task's wait.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        tasks: TaskStore,
        router: Router,
        is_region: Callable[[str], bool],
        requeue: Callable[[Task], None],
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._router = router
        self._is_region = is_region
        self._requeue = requeue
        self._configured = router.prices
        self._announced = AnnouncedPrices()
        self.is_pending = True

    def load(self, row: AnnouncedPrices | PublishedTariff) -> None:
        """Load a stored row."""
        if isinstance(row, AnnouncedPrices):
            self._announced = row
        elif row.replaces == self._configured_version(row.region):
            with suppress(IntertieError):  # The configuration may have changed the currency.
                self._router.prices.check_currency(row.prices)
                self._router.prices = self._router.prices.with_tariff(row.region, row.prices)

    def _configured_version(self, region: str) -> str:
        own = self._configured.by_region.get(region) if region else self._configured.common
        return own.version if own is not None else ""

    def publish(self, event: PublishTariff) -> None:
        """Store a signed tariff and apply it to new runs."""
        region, prices = event.region, event.signed.prices
        try:
            if region and not self._is_region(region):
                raise error(Reason.NOT_FOUND, f"There is no region {region[:80]!r}.")
            self._router.prices.check_currency(prices)
        except IntertieError as exc:
            self._effects.fail(event.correlation_id, exc)
            return
        row = PublishedTariff(region, prices, self._configured_version(region))
        self._effects.write_global(SIGNED_TARIFF, prices.version, event.signed.envelope)
        self._effects.write_global(PUBLISHED, region or "*", row)
        self.load(row)
        self.announce()
        for task in self._tasks.live.values():
            self._requeue(task)
        self._effects.reply(event.correlation_id, prices.version)

    def announce(self) -> None:
        """Record an event for each live task whose price has changed, and store the new prices."""
        current = AnnouncedPrices(self._router.prices.common, self._router.prices.by_region)
        if current != self._announced:
            for task in self._tasks.live.values():
                if message := describe_change(spec_of(task), self._announced, current):
                    self._tasks.record_event(task, task, "PRICE_CHANGED", message)
            self._effects.write_global(ANNOUNCED, "only", current)
        self._announced, self.is_pending = current, False


def _highest_price(spec: TaskSpec, request: ResourceRequest, prices: PriceList) -> Money:
    models = tuple(map(prices.model_of, request.device_models)) or ("", *prices.models)
    terms = Terms(models, spec.priority.value, bool(request.sharing))
    resources = resources_of(request) | prices.caps(request)
    return Money.of_nanos(prices.currency, prices.hourly_nanos(resources, terms))


def describe_change(spec: TaskSpec, old: AnnouncedPrices, new: AnnouncedPrices) -> str:
    """Return the message of a PRICE_CHANGED event, or "" if the task costs the same everywhere."""
    changes: dict[str, None] = {}
    for region in ("", *sorted({*old.by_region, *new.by_region})):
        lists = old.by_region.get(region, old.common), new.by_region.get(region, new.common)
        for request in resource_requests(spec):
            before, after = (_highest_price(spec, request, prices) for prices in lists)
            if before != after:
                where = f"in {region}" if region else "by default"
                changes[f"{after} instead of {before} {where} (list {lists[1].version})"] = None
        rates = [each.price(CU_METER) for each in lists]
        if rates[0] != rates[1] and any(request.devices for request in resource_requests(spec)):
            changes[f"{rates[1]} instead of {rates[0]} for each compute unit"] = None
    if not changes:
        return ""
    listed = list(changes)[:_MAX_LISTED]
    if len(changes) > _MAX_LISTED:
        listed.append(f"{len(changes) - _MAX_LISTED} more changes, see `intertie tariff show`")
    return f"prices changed: an hour of any new run costs {'; '.join(listed)}"
