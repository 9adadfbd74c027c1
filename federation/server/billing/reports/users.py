"""The usage report by user: any period of days, with the idle share that the regions sample."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator

from federation.domain.billing.usage_report import SUM_COLUMNS, Sums
from federation.server.billing.reports.usage import USAGE_KINDS, ReportScope
from federation.server.region.overview import device_history
from federation.server.task.files import RegionReader
from intertie.billing.charges.store import ChargeStore
from intertie.billing.charges.sums import SumQuery
from intertie.billing.pricing.charges import Charge
from intertie.billing.reports.table import Row
from intertie.model.days import day_of
from intertie.model.meters import DEVICE_METER
from intertie.model.names import USER_LABEL
from intertie.model.pool_overview import DeviceTime

_Group = tuple[str, str, str]
"""A payer, a user and a currency."""


class UserReport:
    """The usage of each user on the days from `since` up to, but without, `until`."""

    def __init__(self, scope: ReportScope, since: str, until: str) -> None:
        self._scope = scope
        self._since = since
        self._until = until
        self._sums: dict[_Group, Sums] = defaultdict(Sums)
        self._places: dict[_Group, set[tuple[str, str]]] = defaultdict(set)
        """The regions and projects in which a group was charged for devices."""
        self._sampled: dict[tuple[str, str, str], DeviceTime] = {}
        """By region, project and user."""

    async def read_month(self, store: ChargeStore) -> None:
        """Add the totals of the scope's billing period. Call it in a snapshot of the charges."""
        period = self._scope.period
        payer = self._scope.payer
        async for charge in store.totals(period, payer, label=USER_LABEL, kinds=USAGE_KINDS):
            self._add(charge, charge.labels[USER_LABEL])
            self._add(charge, "", -1)
        async for charge in store.totals(period, payer, kinds=USAGE_KINDS):
            self._add(charge, "")

    async def read_days(self, store: ChargeStore) -> None:
        """Add the hourly charges of the days."""
        # Usage that arrives after its month is closed is in a later period.
        for period in await store.periods_since(self._since[:7]):
            query = SumQuery(
                period=period, payer=self._scope.payer, kinds=USAGE_KINDS, by=["hour_ms", "labels"]
            )
            async for charge in store.sums(query):
                if self._since <= day_of(charge.hour_ms) < self._until:
                    self._add(charge, charge.labels.get(USER_LABEL, ""))

    def _add(self, charge: Charge, user: str, sign: int = 1) -> None:
        if self._scope.includes(charge):
            group = (charge.payer, user, charge.currency)
            self._sums[group].add(charge, sign)
            if user and charge.meter == DEVICE_METER:
                self._places[group].add((charge.region, charge.project))

    async def read_samples(self, relay: RegionReader) -> list[str]:
        """Ask the regions that have charged for devices. Return those that give no samples."""
        regions = sorted({region for places in self._places.values() for region, _ in places})
        project = self._scope.project
        answers = await asyncio.gather(
            *(device_history(relay, each, project, self._since, self._until) for each in regions)
        )
        for region, history in zip(regions, answers, strict=True):
            for each in history.users if history else ():
                if 0 <= each.time.idle_ms <= each.time.measured_ms:
                    self._sampled[region, each.project, each.user] = each.time
        return sorted(set(regions) - {region for region, _, _ in self._sampled})

    async def rows(self, *period: str) -> AsyncIterator[Row]:
        """Yield the cells of `period`, the group, `SUM_COLUMNS` and the idle percentage."""
        for group, sums in sorted(self._sums.items()):
            if not any(sums.values.values()):
                continue
            _, user, _ = group
            time = DeviceTime()
            for region, project in self._places[group]:
                time = time.plus(self._sampled.get((region, project, user), DeviceTime()))
            idle = "" if time.idle_percent is None else str(time.idle_percent)
            yield [*period, *group, *map(sums.cell, SUM_COLUMNS.split()), idle]
