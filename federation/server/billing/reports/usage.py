"""Stream the usage report and the FOCUS export from the charge tables."""

from collections import defaultdict
from collections.abc import AsyncIterator
from dataclasses import dataclass

from federation.domain.billing.focus import Exporter
from federation.domain.billing.usage_query import UnusedTerms, UsageQuery
from federation.domain.billing.usage_report import SUM_COLUMNS, Sums
from intertie.base.values import changed
from intertie.billing.charges.store import ChargeStore
from intertie.billing.charges.sums import Detail, SumQuery
from intertie.billing.pricing.charges import BILLED, Charge, ChargeKind
from intertie.billing.pricing.invoice import Invoice
from intertie.billing.reports.table import Row
from intertie.model.days import day_of, month_after

USAGE_KINDS = (*BILLED, ChargeKind.INFO)
_Groups = dict[tuple[str, ...], Sums]
"""Sums by payer, the value of each key, and currency."""


@dataclass(frozen=True, slots=True)
class ReportScope:
    """The charges that a report covers. An empty field matches all.

    `part` and `currency` select one invoice of the payer.
    """

    period: str
    payer: str = ""
    project: str = ""
    part: int = 0
    currency: str = ""

    def includes(self, charge: Charge) -> bool:
        """Return whether a charge of the period and payer is in this scope."""
        return (
            self.project in ("", charge.project)
            and self.part in (0, charge.part)
            and self.currency in ("", charge.currency)
        )


class UsageReport:
    """Answers one query. After the last row, `unused` names the terms that matched nothing.

    The cost does not depend on the number of records, unless `UsageQuery.needs_hours`.
    """

    def __init__(self, store: ChargeStore, scope: ReportScope, query: UsageQuery) -> None:
        self.unused = UnusedTerms(query)
        self._store = store
        self._scope = scope
        self._query = query
        self._groups: _Groups = defaultdict(Sums)

    async def month_rows(self) -> AsyncIterator[Row]:
        """Yield the month, payer, keys, currency and `SUM_COLUMNS` of each group.

        Unless the query needs hours, call it in a snapshot of the charges.
        """
        period = self._scope.period
        if self._query.needs_hours:
            task = ""
            async for charge in self._hourly(period):
                # Charges are ordered by task, so the groups of the previous one are complete.
                if charge.task != task and "task" in self._query.keys:
                    for row in self._take_rows(period):
                        yield row
                    task = charge.task
                self._add(charge)
        else:
            async for total, sign in self._totals(period):
                self._add(total, sign)
        for row in self._take_rows(period):
            yield row

    async def day_rows(self, since: str, until: str) -> AsyncIterator[Row]:
        """Like `month_rows`, for the usage of the days from `since` up to, but without, `until`.

        The rows start with these two dates. Call it in a snapshot of the charges.
        """

        def has_totals(month: str) -> bool:
            is_whole = since <= f"{month}-01" and f"{month_after(month)}-01" <= until
            return is_whole and not self._query.needs_hours

        # Usage that arrives after its month is closed is in a later period.
        for period in await self._store.periods_since(since[:7]):
            needs_hours = False
            async for total, sign in self._totals(period):
                if has_totals(total.month):
                    self._add(total, sign)
                elif since[:7] <= total.month and f"{total.month}-01" < until:
                    needs_hours = True
            if not needs_hours:
                continue
            async for charge in self._hourly(period):
                if since <= day_of(charge.hour_ms) < until and not has_totals(charge.month):
                    self._add(charge)
        for row in self._take_rows(since, until):
            yield row

    def _hourly(self, period: str) -> AsyncIterator[Charge]:
        """Return the charges of each hour, summed over the tasks that the query does not name."""
        by: list[Detail] = ["hour_ms", "model", "reason", "labels"]
        if "task" in self._query.keys:
            by.append("task")
        named = [task for task in self._query.filters.get("task", ()) if task.isprintable()]
        payer = self._scope.payer
        return self._store.sums(
            SumQuery(period=period, payer=payer, kinds=USAGE_KINDS, by=by, apart=named)
        )

    async def _totals(self, period: str) -> AsyncIterator[tuple[Charge, int]]:
        """Yield totals and their signs. Usage without the label is all minus that with it."""
        read = self._store.detailed_totals
        payer = self._scope.payer
        async for total in read(period, payer, kinds=USAGE_KINDS):
            yield total, 1
        if self._query.labels and not self._query.needs_hours:
            (label,) = self._query.labels
            async for total in read(period, payer, label=label, kinds=USAGE_KINDS):
                yield total, 1
                yield changed(total, labels={}), -1

    def _add(self, charge: Charge, sign: int = 1) -> None:
        if self._scope.includes(charge):
            self.unused.see(charge)
            if self._query.passes(charge):
                group = (charge.payer, *self._query.group_of(charge), charge.currency)
                self._groups[group].add(charge, sign)

    def _take_rows(self, *period: str) -> list[Row]:
        rows: list[Row] = [
            [*period, *key, *(sums.cell(column) for column in SUM_COLUMNS.split())]
            for key, sums in sorted(self._groups.items())
            if any(sums.values.values())
        ]
        self._groups.clear()
        return rows


async def focus_rows(
    store: ChargeStore, scope: ReportScope, exporter: Exporter, query: UsageQuery | None = None
) -> AsyncIterator[Row]:
    """Yield the rows of the period's invoices, and then its hourly charges.

    The rows of invoices belong to no usage, so they pass no filter of `query`.
    """
    query = query or UsageQuery()
    invoices: dict[tuple[str, int, str], Invoice] = {}
    async for invoice, _ in store.invoices(scope.period, scope.payer):
        invoices[invoice.payer, invoice.close.part, invoice.currency] = changed(invoice, lines=())
        for row in () if query.filters else exporter.invoice_rows(invoice, scope.project):
            yield row
    async for charge in store.charges(scope.period, scope.payer):
        if scope.includes(charge) and query.passes(charge):
            billed_on = invoices.get((charge.payer, charge.part, charge.currency))
            yield exporter.charge_row(charge, billed_on)
