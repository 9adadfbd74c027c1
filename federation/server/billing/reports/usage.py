"""Stream the usage report and the FOCUS export from the charge tables."""

from collections import defaultdict
from collections.abc import AsyncIterator
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.billing.charges.store import DAY_LABEL, ChargeStore
from intertie.billing.pricing.charges import BILLED, Charge, ChargeKind
from intertie.billing.pricing.invoice import Invoice
from intertie.billing.reports.focus import Exporter
from intertie.billing.reports.table import Row
from intertie.billing.reports.usage import SUM_COLUMNS, Sums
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
    label = GROUP_LABELS.get(group_by, group_by.partition(":")[2])
    if label:
        async for charge in store.totals(scope.period, scope.payer, label=label, kinds=USAGE_KINDS):
            if scope.includes(charge):
                groups[charge.payer, charge.labels[label], charge.currency].add(charge)
                groups[charge.payer, "", charge.currency].add(charge, -1)
    read, task = store.charges if group_by == "task" else store.totals, ""
    async for charge in read(scope.period, scope.payer, kinds=USAGE_KINDS):
        if charge.task != task:  # Charges are ordered by task, so the previous one is complete.
            for row in _rows(scope.period, groups):
                yield row
            groups, task = defaultdict(Sums), charge.task
        if scope.includes(charge):
            group = "" if label else getattr(charge, group_by)
            groups[charge.payer, group, charge.currency].add(charge)
    for row in _rows(scope.period, groups):
        yield row


def _rows(period: str, groups: _Groups) -> list[Row]:
    return [
        [period, *key, *(sums.cell(column) for column in SUM_COLUMNS.split())]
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
