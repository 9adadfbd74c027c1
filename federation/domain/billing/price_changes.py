"""Apply published tariffs, hold the quoted prices of earlier tasks, and notify those tasks.

A tariff that raises any price applies to earlier tasks only after `HOLD_MS`. A region therefore
gains nothing by evicting a run, and an operator is not bound forever by a long-lived service.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace

from federation.domain.billing.ceiling import PriceCeiling
from federation.domain.effects import EffectBuffer
from federation.domain.events import PublishTariff
from federation.domain.membership.registry import RegionRecord
from federation.domain.routing.prices import NO_PRICES, HeldPrices, Prices
from federation.domain.routing.router import Router
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.store import TaskStore
from intertie.base.values import Value, changed, field
from intertie.billing.metering.grant import RateTerms, resources_of
from intertie.billing.pricing.prices import PriceList
from intertie.errors import IntertieError, Reason, error
from intertie.model.codes import EventReason
from intertie.model.meters import CU_METER
from intertie.model.money import Money
from intertie.model.pool import ResourceRequest
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from intertie.model.units import HOUR_MS
from intertie.model.validate import resource_requests

ANNOUNCED = "announced_prices"
"""Row kind of `AnnouncedPrices`, in the global shard."""
PUBLISHED, SIGNED_TARIFF = "published_tariff", "signed_tariff"
"""Row kinds in the global shard: `PublishedTariff` by region, and envelopes by version."""
HOLD_DAYS = 30
HOLD_MS = HOLD_DAYS * 24 * HOUR_MS
_MAX_LISTED = 5
_MAX_UNUSED = 8
"""Held lists that a region keeps although no live task uses them, for tasks that are retried."""


class AnnouncedPrices(Value, frozen=True):
    """The price lists that every live task was submitted under, or has been notified of.

    The fields are those of `Prices`.
    """

    common: PriceList = NO_PRICES
    by_region: Mapping[str, PriceList] = field(default_factory=dict)
    epoch: int = 0
    held: Mapping[str, tuple[HeldPrices, ...]] = field(default_factory=dict)


class PublishedTariff(Value, frozen=True):
    """A tariff that overrides the configuration, as long as that has the version `replaces`."""

    region: str
    prices: PriceList
    replaces: str


class Tariffs:
    """Sets the router's prices. Records PRICE_CHANGED events before any run gets new prices.

    `regions` has the record of each region. `requeue` makes routing reconsider a task's wait.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        tasks: TaskStore,
        router: Router,
        ceiling: PriceCeiling,
        regions: Mapping[str, RegionRecord],
        requeue: Callable[[Task], None],
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._router = router
        self._ceiling = ceiling
        self._regions = regions
        self._requeue = requeue
        self._configured = router.prices
        self._announced = Prices()
        self._expiry_ms: int | None = None
        self.is_pending = True

    def load(self, row: AnnouncedPrices | PublishedTariff) -> None:
        """Load a stored row."""
        if isinstance(row, AnnouncedPrices):
            self._announced = Prices(row.common, row.by_region, row.epoch, row.held)
        elif row.replaces == self._configured_version(row.region):
            with suppress(IntertieError):  # The configuration may have changed the currency.
                self._router.prices.check_currency(row.prices)
                tariff = self._ceiling.apply(row.prices)
                self._router.prices = self._router.prices.with_tariff(row.region, tariff)

    def _configured_version(self, region: str) -> str:
        own = self._configured.by_region.get(region) if region else self._configured.common
        return own.version if own is not None else ""

    def publish(self, event: PublishTariff) -> None:
        """Store a signed tariff and apply it to new tasks."""
        region, prices = event.region, event.signed.prices
        try:
            if region and region not in self._regions:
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
        old, new = self._announced, self._with_held(self._router.prices)
        if (new.common, new.by_region) != (old.common, old.by_region):
            first = new.by_region.keys() - old.by_region.keys()
            for task in self._tasks.live.values():
                regions = {*old.by_region, *(r for r in first if self._relied_on_default(task, r))}
                if message := describe_change(spec_of(task), old, new, regions):
                    self._tasks.record_event(task, task, EventReason.PRICE_CHANGED, message)
        if new != old:
            row = AnnouncedPrices(new.common, new.by_region, new.epoch, new.held)
            self._effects.write_global(ANNOUNCED, "only", row)
        self._router.prices = self._announced = new
        expiries = (each.until_ms for held in new.held.values() for each in held)
        self._expiry_ms, self.is_pending = min(expiries, default=None), False

    def tick(self) -> None:
        """End the holds that have expired."""
        if self._expiry_ms is not None and self._expiry_ms <= self._effects.now.utc_ms:
            self.announce()

    def _with_held(self, new: Prices) -> Prices:
        """Return the new prices, with the lists that still apply to earlier tasks."""
        old, epoch = self._announced, self._announced.epoch
        held: dict[str, tuple[HeldPrices, ...]] = {}
        for region in sorted({"", *old.held, *old.by_region, *new.by_region}):
            before, after = (each.by_region.get(region, each.common) for each in (old, new))
            entries = old.held_in(region)
            if region and region not in old.by_region and not self._was_quoted(region):
                continue
            if before != after:
                entries = self._after_change(entries, before, after)
            if entries and entries[-1].epoch == old.epoch:
                epoch = old.epoch + 1
            if entries := self._still_needed(entries):
                held[region] = entries
        return replace(new, epoch=epoch, held=held)

    def _was_quoted(self, region: str) -> bool:
        """Return whether a region has ever held a lease, and so may have quoted a price."""
        return region in self._regions and self._regions[region].lease_ms > 0

    def _relied_on_default(self, task: Task, region: str) -> bool:
        """Return whether a region's first tariff concerns a task, which ran or may start there."""
        has_run_there = any(run.region == region for run in task.runs)
        return has_run_there or (not task.region and self._was_quoted(region))

    def _after_change(
        self, entries: tuple[HeldPrices, ...], before: PriceList, after: PriceList
    ) -> tuple[HeldPrices, ...]:
        """Hold the replaced list. Earlier tasks get the new one at once if it costs no more."""
        until_ms = self._effects.now.utc_ms + HOLD_MS
        result = [
            changed(each, prices=after) if after.costs_no_more_than(each.prices) else each
            for each in (*entries, HeldPrices(self._announced.epoch, until_ms, before))
            if each.prices.currency == after.currency
        ]
        while result and result[-1].prices is after:
            result.pop()
        return tuple(result)

    def _still_needed(self, entries: tuple[HeldPrices, ...]) -> tuple[HeldPrices, ...]:
        """Drop the lists that have expired, and limit those that no live task uses."""
        if len(entries) > _MAX_UNUSED:
            epochs = {task.price_epoch for task in self._tasks.live.values()}
            used = {next((e.epoch for e in entries if e.epoch >= n), None) for n in epochs}
            older = tuple(each for each in entries[:-_MAX_UNUSED] if each.epoch in used)
            entries = older + entries[-_MAX_UNUSED:]
        return tuple(
            changed(each, prices=self._ceiling.apply(each.prices))
            for each in entries
            if each.until_ms > self._effects.now.utc_ms
        )


def _highest_price(spec: TaskSpec, request: ResourceRequest, prices: PriceList) -> Money:
    models = tuple(map(prices.model_of, request.device_models)) or ("", *prices.models)
    terms = RateTerms(models, spec.priority.value, bool(request.sharing))
    resources = resources_of(request) | prices.caps(request)
    return Money.of_nanos(prices.currency, prices.hourly_nanos(resources, terms))


def describe_change(spec: TaskSpec, old: Prices, new: Prices, regions: Iterable[str]) -> str:
    """Return the message of a PRICE_CHANGED event, or "" if the task costs the same as before."""
    changes: dict[str, None] = {}
    for region in ("", *sorted(regions)):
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
        listed.append(f"{len(changes) - _MAX_LISTED} more changes, see `intertie bill tariff show`")
    if new.epoch == old.epoch:
        return f"prices changed: an hour of any new run costs {'; '.join(listed)}"
    return (
        f"prices changed: this task keeps its prices for {HOLD_DAYS} days; then an hour of any "
        f"new run costs {'; '.join(listed)}"
    )
