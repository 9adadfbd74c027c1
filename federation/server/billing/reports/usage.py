"""Stream the usage report and the FOCUS export from the charge tables."""

from collections import defaultdict
from collections.abc import AsyncIterator
from dataclasses import dataclass

from federation.domain.billing.focus import Exporter
from federation.domain.billing.usage_report import SUM_COLUMNS, Sums
from intertie.base.values import changed
from intertie.billing.charges.store import DAY_LABEL, ChargeStore
from intertie.billing.pricing.charges import BILLED, Charge, ChargeKind
from intertie.billing.pricing.invoice import Invoice
from intertie.billing.reports.table import Row
from intertie.model.days import day_of, month_after
from intertie.model.names import NAME_LABEL

GROUP_LABELS = {"name": NAME_LABEL, "day": DAY_LABEL}
"""The groups whose totals are stored like those of a label."""
USAGE_KINDS = (*BILLED, ChargeKind.INFO)
_Groups = dict[tuple[str, str, str], Sums]
"""Sums by payer, group and currency."""


@dataclass(frozen=True, slots=True)
class ReportScope:
    """The charges that a report covers. An empty payer or project matches all."""

    period: str
    payer: str = ""
    project: str = ""

    def includes(self, charge: Charge) -> bool:
        """Return whether a charge of the period and payer is in this scope."""
        return self.project in ("", charge.project)


async def usage_rows(store: ChargeStore, scope: ReportScope, group_by: str) -> AsyncIterator[Row]:
    """Yield the month, payer, group, currency and `SUM_COLUMNS` of each group.

    Only `task` reads hourly charges. The other groups read totals, so their cost does not depend
    on the number of records. Usage without the label has an empty group.
    """
    groups: _Groups = defaultdict(Sums)
    label = _label_of(group_by)
    if label:
        async for charge in store.totals(scope.period, scope.payer, label=label, kinds=USAGE_KINDS):
            if scope.includes(charge):
                groups[charge.payer, charge.labels[label], charge.currency].add(charge)
                groups[charge.payer, "", charge.currency].add(charge, -1)
    read, task = store.charges if group_by == "task" else store.totals, ""
    async for charge in read(scope.period, scope.payer, kinds=USAGE_KINDS):
        if charge.task != task:  # Charges are ordered by task, so the previous one is complete.
            for row in _rows(groups, scope.period):
                yield row
            groups, task = defaultdict(Sums), charge.task
        if scope.includes(charge):
            group = "" if label else getattr(charge, group_by)
            groups[charge.payer, group, charge.currency].add(charge)
    for row in _rows(groups, scope.period):
        yield row


async def usage_rows_of_days(
    store: ChargeStore, scope: ReportScope, group_by: str, since: str, until: str
) -> AsyncIterator[Row]:
    """Like `usage_rows`, for the usage of the days from `since` up to, but without, `until`.

    The rows start with these two dates. Call it in a snapshot of the charges.
    """
    groups: _Groups = defaultdict(Sums)
    days = _Days(store, scope.payer, group_by, since, until)
    # Usage that arrives after its month is closed is in a later period.
    for period in await store.periods_since(since[:7]):
        async for charge, group, sign in days.read(period):
            if scope.includes(charge):
                groups[charge.payer, group, charge.currency].add(charge, sign)
    for row in _rows(groups, since, until):
        yield row


@dataclass(frozen=True, slots=True)
class _Days:
    """Reads whole months from the totals, and only the other days from the hourly charges."""

    store: ChargeStore
    payer: str
    group_by: str
    since: str
    until: str

    async def read(self, period: str) -> AsyncIterator[tuple[Charge, str, int]]:
        """Yield a billing period's charges for the days, each with its group and its sign."""
        label = _label_of(self.group_by)
        needs_hours = False
        async for total in self.store.totals(period, self.payer, kinds=USAGE_KINDS):
            if self._has_totals(total.month):
                yield total, "" if label else getattr(total, self.group_by), 1
            elif self.since[:7] <= total.month and f"{total.month}-01" < self.until:
                needs_hours = True
        if label:
            async for total in self.store.totals(
                period, self.payer, label=label, kinds=USAGE_KINDS
            ):
                if self._has_totals(total.month):
                    yield total, total.labels[label], 1
                    yield total, "", -1
        if not needs_hours:
            return
        async for charge in self.store.charges(period, self.payer, kinds=USAGE_KINDS):
            day = day_of(charge.hour_ms)
            if self.since <= day < self.until and not self._has_totals(charge.month):
                labels = {**charge.labels, DAY_LABEL: day}
                yield charge, labels.get(label, "") if label else getattr(charge, self.group_by), 1

    def _has_totals(self, month: str) -> bool:
        is_whole = self.since <= f"{month}-01" and f"{month_after(month)}-01" <= self.until
        return is_whole and self.group_by != "task"


def _label_of(group_by: str) -> str:
    return GROUP_LABELS.get(group_by, group_by.partition(":")[2])


def _rows(groups: _Groups, *period: str) -> list[Row]:
    return [
        [*period, *key, *(sums.cell(column) for column in SUM_COLUMNS.split())]
        for key, sums in sorted(groups.items())
        if any(sums.values.values())
    ]


async def focus_rows(
    store: ChargeStore, scope: ReportScope, exporter: Exporter
) -> AsyncIterator[Row]:
    """Yield the rows of the period's invoices, and then its hourly charges."""
    invoices: dict[tuple[str, int, str], Invoice] = {}
    async for invoice, _ in store.invoices(scope.period, scope.payer):
        invoices[invoice.payer, invoice.close.part, invoice.currency] = changed(invoice, lines=())
        for row in exporter.invoice_rows(invoice, scope.project):
            yield row
    async for charge in store.charges(scope.period, scope.payer):
        if scope.includes(charge):
            billed_on = invoices.get((charge.payer, charge.part, charge.currency))
            yield exporter.charge_row(charge, billed_on)
