"""The federation's ReportService: validates a request, checks access and pages the rows."""

from calendar import timegm
from collections.abc import AsyncIterator
from decimal import Decimal

from federation.domain.billing import focus
from federation.domain.billing.sales import by_operator, by_pair, by_payer, by_region
from federation.domain.billing.usage_query import UsageQuery
from federation.domain.billing.usage_report import PAYBACK, SUM_COLUMNS
from federation.domain.membership.registry import region_not_found
from federation.server.billing.metering.billing import Billing
from federation.server.billing.metering.logs import LogCatalog
from federation.server.billing.reports.homes import check_days, home_rows, read_lent, sums_for
from federation.server.billing.reports.reconcile import Reconciler
from federation.server.billing.reports.settlement import credit_rows, read_payback, read_period
from federation.server.billing.reports.usage import ReportScope, UsageReport, focus_rows
from federation.server.billing.reports.users import UserReport
from federation.server.task.files import RegionReader
from federation.server.task.reader import TaskReader
from intertie.api.metering.v1 import report_service_pb2 as pb
from intertie.api.metering.v1 import report_service_pb2_grpc as pb_grpc
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.billing.metering.intervals import month_of
from intertie.billing.pricing.invoice import serial_of
from intertie.billing.reports import settlement
from intertie.billing.reports.homes import BY_HOME
from intertie.billing.reports.table import Columns, Page, Row, columns_of
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.spiffe import BILLING_READ_ROLES, Role
from intertie.model import money
from intertie.model.days import check_month, day_of, month_after
from intertie.model.units import DAY_MS
from serverlib.rpc.call import Context, caller

PAGE_CHARACTERS = 250_000
_ALSO_READ_BY = {
    pb.REPORT_KIND_USAGE: Role.PROJECT,
    pb.REPORT_KIND_FOCUS: Role.PROJECT,
    pb.REPORT_KIND_SETTLEMENT: Role.OPERATOR,
    pb.REPORT_KIND_PAYBACK: Role.OPERATOR,
}
"""The role that may read its own part of a report. Billing and administrators read everything."""
_FIELDS = {
    pb.REPORT_KIND_USAGE: ("group_by", "payer", "since", "until", "where", "invoice"),
    pb.REPORT_KIND_FOCUS: ("payer", "where"),
    pb.REPORT_KIND_SETTLEMENT: ("group_by",),
    pb.REPORT_KIND_PAYBACK: ("region", "hardware_cost", "monthly_cost"),
    pb.REPORT_KIND_RECONCILE: (),
}
"""The fields of the request that each report applies, apart from `kind` and `month`."""


class ReportServicer(pb_grpc.ReportServiceServicer):
    """Implements ReportService. See docs/reference/protocol.md for the methods."""

    def __init__(
        self,
        billing: Billing,
        tasks: TaskReader,
        reconciler: Reconciler,
        clock: Clock,
        origins: LogCatalog,
        relay: RegionReader,
    ) -> None:
        self._relay = relay
        self._billing = billing
        self._store = billing.store
        self._tasks = tasks
        self._reconciler = reconciler
        self._clock = clock
        self._origins = origins

    async def ReadReport(
        self, request: pb.ReadReportRequest, context: Context
    ) -> AsyncIterator[pb.ReadReportResponse]:
        report = {
            pb.REPORT_KIND_USAGE: self._usage,
            pb.REPORT_KIND_FOCUS: self._focus,
            pb.REPORT_KIND_SETTLEMENT: self._settlement,
            pb.REPORT_KIND_PAYBACK: self._payback,
            pb.REPORT_KIND_RECONCILE: self._reconcile,
        }.get(request.kind)
        if report is None:
            raise invalid("kind", "must be given")
        usage_by = request.group_by if request.kind == pb.REPORT_KIND_USAGE else ""
        name = pb.ReportKind.Name(request.kind).removeprefix("REPORT_KIND_").lower()
        _allow_only(request, f"the {name} report", "month", *_FIELDS[request.kind])
        if usage_by == "user" and not (request.where or request.invoice):
            report = self._users
        if usage_by == "home":
            report = self._homes  # Every role may read its own part.
        elif caller().role not in (*BILLING_READ_ROLES, _ALSO_READ_BY.get(request.kind)):
            raise _denied("this report")
        month = request.month or month_of(self._clock.now().utc_ms)
        check_month(month)
        await self._billing.catch_up()
        notice = "" if request.invoice else await self._notice(month)
        async for page in report(request, month):
            yield pb.ReadReportResponse(
                columns=[pb.ReportColumn(name=n, type=t) for n, t in page.columns.items()],
                rows=[pb.ReportRow(cells=row) for row in page.rows],
                notice="\n".join(filter(None, (notice, page.notice))),
            )
            notice = ""

    async def GetEarnings(
        self, request: pb.GetEarningsRequest, context: Context
    ) -> pb.GetEarningsResponse:
        check_month(request.month)
        await self._billing.catch_up()
        period = await read_period(self._store, request.month)
        sales = [sale for sale in period.sales if sale.region == caller().region]
        earned = by_region(sales, period.terms).items()
        amounts = [f"{sold - fee:f} {currency}" for (_, currency), (sold, fee) in earned]
        return pb.GetEarningsResponse(amounts=amounts)

    async def _notice(self, month: str) -> str:
        last = next(iter(await self._store.closes(1)), None)
        is_closed = last is not None and month < last.next_open[0]
        if is_closed:
            return ""
        lines = [f"{month} is not closed, so its amounts can still change."]
        lines += [
            f"Recent usage in {region} is missing, because its log cannot be rated."
            for region in sorted(self._billing.errors)
            if caller().region in (None, region)
        ]
        return "\n".join(lines)

    async def _usage(self, request: pb.ReadReportRequest, month: str) -> AsyncIterator[Page]:
        query = UsageQuery.parse(request.group_by, request.where)
        if request.invoice:
            _allow_only(request, "the usage of an invoice", "group_by", "where", "invoice")
            scope = await self._invoice_scope(request.invoice)
        else:
            scope = self._scope(request.payer, month)
        notice = await self._attribute(query)
        has_days = bool(request.since or request.until)
        names = ("since until" if has_days else "month", "payer", *query.keys, "currency")
        columns = columns_of(text=" ".join(names), decimal=SUM_COLUMNS)
        report = UsageReport(self._store, scope, query)
        rows = report.day_rows(*self._days(request, month)) if has_days else report.month_rows()
        pages = _pages(columns, rows)
        if has_days or (query.labels and not query.needs_hours):
            # It subtracts one query from another, so both must see the same charges.
            async with self._billing.snapshot():
                complete = [page async for page in pages]
            for page in complete:
                yield page
        else:
            async for page in pages:
                yield page
        if notices := [*filter(None, [notice]), *report.unused.notices()]:
            yield Page(columns, notice="\n".join(notices))

    async def _attribute(self, query: UsageQuery | None = None) -> str:
        """Return a notice if the query needs device models that some older charges still lack."""
        if query is not None and {"model", "reason"}.isdisjoint((*query.keys, *query.filters)):
            return ""
        await self._billing.attribute(max_pages=2)
        if not await self._store.unattributed("", 1):
            return ""
        return (
            "Some older charges have no device model or reason yet. The federation is reading them "
            "from the metering logs and their archive."
        )

    async def _invoice_scope(self, number: str) -> ReportScope:
        """Return the scope of an invoice. Its readers may see the usage of all its projects."""
        own = caller().project if caller().role is Role.PROJECT else ""
        async for invoice, _ in self._store.invoices("", own or "", after=serial_of(number) - 1):
            if invoice.number == number:
                close = invoice.close
                return ReportScope(close.period, invoice.payer, "", close.part, invoice.currency)
            break
        message = f"There is no invoice {number[:40]}."
        raise error(Reason.NOT_FOUND, message, remedy="List them: intertie bill invoice")

    async def _homes(self, request: pb.ReadReportRequest, month: str) -> AsyncIterator[Page]:
        _allow_only(request, "usage by home", "month", "group_by", "since", "until")
        since, until = self._days(request, month)
        sums = sums_for(caller(), self._tasks.core)
        notice = await read_lent(self._tasks.core, self._relay, sums, since, until)
        async with self._billing.snapshot():  # It subtracts one query from another.
            rows = await home_rows(self._store, sums, since, until)
        yield Page(BY_HOME, rows, notice)

    async def _users(self, request: pb.ReadReportRequest, month: str) -> AsyncIterator[Page]:
        since, until = self._days(request, month)
        report = UserReport(self._scope(request.payer, month), since, until)
        if request.since:
            period = {"since": since, "until": until}
            await report.read_days(self._store)
        else:
            period = {"month": month}
            async with self._billing.snapshot():
                await report.read_month(self._store)
        notice = ""
        if missing := await report.read_samples(self._relay):
            notice = (
                f"The idle share leaves out {', '.join(missing)}, which gave no samples by user."
            )
        names = " ".join((*period, "payer user currency"))
        columns = columns_of(text=names, decimal=SUM_COLUMNS, integer="idle_percent")
        async for page in _pages(columns, report.rows(*period.values())):
            yield changed(page, notice=notice)
            notice = ""

    def _days(self, request: pb.ReadReportRequest, month: str) -> tuple[str, str]:
        """Return the first day of the report, and the day after its last."""
        if request.since and request.month:
            raise invalid("month", "cannot be combined with since", remedy="Omit one of them.")
        if request.until and not request.since:
            raise invalid("since", "is required with until")
        since = f"{month}-01"
        until = f"{month_after(month)}-01"
        if request.since:
            since = request.since
            until = request.until or day_of(self._clock.now().utc_ms + DAY_MS)
        check_days(since, until)
        return since, until

    async def _focus(self, request: pb.ReadReportRequest, month: str) -> AsyncIterator[Page]:
        scope, terms = self._scope(request.payer, month), await self._store.terms(month)
        exporter = focus.Exporter(
            month, self._origins.trust_domain, terms, self._tasks.core.accounts.get
        )
        query = UsageQuery.parse("", request.where)
        notice = await self._attribute()
        async for page in _pages(focus.COLUMNS, focus_rows(self._store, scope, exporter, query)):
            yield changed(page, notice=notice)
            notice = ""

    async def _settlement(self, request: pb.ReadReportRequest, month: str) -> AsyncIterator[Page]:
        if request.group_by == "credit":
            notes = credit_rows(self._store, month, caller().region or "")
            async for page in _pages(settlement.BY_CREDIT, notes):
                yield page
            return
        if request.group_by not in ("", "operator", "pair", "payer"):
            raise invalid(
                "group_by",
                f"expected operator, pair, payer or credit, got {request.group_by[:80]!r}",
            )
        period = await read_period(self._store, month)
        own = period.terms.operator_of(caller().region or "")
        if request.group_by == "pair":
            rows = by_pair(period.sales, period.terms)
            yield Page(settlement.BY_PAIR, [row for row in rows if not own or own in row[:2]])
        elif request.group_by == "payer":
            rows = by_payer(period.sales, period.terms)
            yield Page(settlement.BY_PAYER, [row for row in rows if own in ("", row[0])])
        else:
            rows = by_operator(period.sales, period.due, period.terms)
            yield Page(settlement.BY_OPERATOR, [row for row in rows if own in ("", row[0])])

    async def _payback(self, request: pb.ReadReportRequest, month: str) -> AsyncIterator[Page]:
        region = request.region or caller().region or ""
        if caller().region not in (None, region):
            raise _denied(f"the sales of {region[:80]}")
        if region and region not in self._origins.regions:
            raise region_not_found(region[:80], self._origins.regions)
        costs = (
            parse_amount("hardware_cost", request.hardware_cost),
            parse_amount("monthly_cost", request.monthly_cost),
        )
        if any(costs) and not region:
            raise invalid("region", "is required with a cost", remedy="Add --region REGION.")
        month = min(month, month_of(self._clock.now().utc_ms))
        yield Page(PAYBACK, await read_payback(self._store, region, costs, month, self._elapsed))

    async def _reconcile(self, request: pb.ReadReportRequest, month: str) -> AsyncIterator[Page]:
        del request
        async for page in self._reconciler.run(month):
            yield page

    def _elapsed(self, month: str) -> Decimal:
        start, end = (
            timegm((int(m[:4]), int(m[5:]), 1, 0, 0, 0)) * 1000 for m in (month, month_after(month))
        )
        return Decimal(min(self._clock.now().utc_ms, end) - start) / (end - start)

    def _scope(self, payer: str, month: str) -> ReportScope:
        """A project's user reads that project only, whichever accounts have paid for it."""
        project = caller().project if caller().role is Role.PROJECT else ""
        if payer and not project:
            self._tasks.check_project(payer, caller(), what="payer")
        return ReportScope(month, payer, project or "")


def _allow_only(request: pb.ReadReportRequest, report: str, *names: str) -> None:
    """Raise INVALID_FIELD for a part of a query that the report would ignore."""
    for field, _ in request.ListFields():
        if field.name not in ("kind", *names):
            raise invalid(field.name, f"does not apply to {report}", remedy="Omit it.")


async def _pages(columns: Columns, rows: AsyncIterator[Row]) -> AsyncIterator[Page]:
    page, size = list[Row](), 0
    async for row in rows:
        if size > PAGE_CHARACTERS:
            yield Page(columns, page)
            page, size = [], 0
        page.append(row)
        size += sum(map(len, row))
    yield Page(columns, page)


def parse_amount(field: str, text: str) -> money.Money | None:
    """Parse an optional field such as `2400 EUR`. Raises INVALID_FIELD."""
    match = money.TEXT.fullmatch(text)
    if text and match is None:
        raise invalid(field, f"{text[:40]!r} is not an amount", remedy="Write it as '2400 EUR'.")
    return money.Money.parse(match[2], match[1]) if match else None


def _denied(what: str) -> IntertieError:
    message = f"{caller()} may not read {what}."
    return error(Reason.PERMISSION_DENIED, message, remedy="Use the role billing-reader.")
