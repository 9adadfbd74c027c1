"""The federation's ReportService: validates a request, checks access and pages the rows."""

import re
from calendar import timegm
from collections.abc import AsyncIterator
from decimal import Decimal

from federation.domain.billing import focus
from federation.domain.billing.usage_report import PAYBACK, SUM_COLUMNS
from federation.domain.membership.registry import region_not_found
from federation.server.billing.metering.billing import Billing
from federation.server.billing.metering.logs import LogCatalog
from federation.server.billing.reports.homes import check_days, home_rows, read_lent, sums_for
from federation.server.billing.reports.reconcile import Reconciler
from federation.server.billing.reports.settlement import credit_rows, read_payback, read_period
from federation.server.billing.reports.usage import (
    GROUP_LABELS,
    ReportScope,
    focus_rows,
    usage_rows,
    usage_rows_of_days,
)
from federation.server.billing.reports.users import UserReport
from federation.server.task.files import RegionReader
from federation.server.task.reader import TaskReader
from intertie.api.metering.v1 import report_service_pb2 as pb
from intertie.api.metering.v1 import report_service_pb2_grpc as pb_grpc
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.billing.metering.intervals import month_of
from intertie.billing.reports import settlement
from intertie.billing.reports.homes import BY_HOME
from intertie.billing.reports.table import Columns, Page, Row, columns_of
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.spiffe import BILLING_READ_ROLES, Role
from intertie.model import money
from intertie.model.days import day_of, month_after
from intertie.model.names import LABEL_KEY
from intertie.model.units import DAY_MS
from serverlib.rpc.call import Context, caller

PAGE_CHARACTERS = 250_000
_MONTH = re.compile(r"2[0-9]{3}-(0[1-9]|1[0-2])")
_ALSO_READ_BY = {
    pb.REPORT_KIND_USAGE: Role.PROJECT,
    pb.REPORT_KIND_FOCUS: Role.PROJECT,
    pb.REPORT_KIND_SETTLEMENT: Role.OPERATOR,
    pb.REPORT_KIND_PAYBACK: Role.OPERATOR,
}
"""The role that may read its own part of a report. Billing and administrators read everything."""


class ReportServicer(pb_grpc.ReportServiceServicer):
    """Implements ReportService. See docs/reference/protocol.md for the method."""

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
        if (request.since or request.until) and request.kind != pb.REPORT_KIND_USAGE:
            raise invalid("since", "applies only to usage reports", remedy="Use --month.")
        if usage_by == "user":
            report = self._users
        if usage_by == "home":
            report = self._homes  # Every role may read its own part.
        elif caller().role not in (*BILLING_READ_ROLES, _ALSO_READ_BY.get(request.kind)):
            raise _denied("this report")
        month = request.month or month_of(self._clock.now().utc_ms)
        if not _MONTH.fullmatch(month):
            raise invalid("month", f"{month[:20]!r} is not a month", remedy="Write it as 2026-11.")
        await self._billing.catch_up()
        notice = await self._notice(month)
        async for page in report(request, month):
            yield pb.ReadReportResponse(
                columns=[pb.ReportColumn(name=n, type=t) for n, t in page.columns.items()],
                rows=[pb.ReportRow(cells=row) for row in page.rows],
                notice="\n".join(filter(None, (notice, page.notice))),
            )
            notice = ""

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
        by = request.group_by or "project"
        is_label = by.startswith("label:") and LABEL_KEY.fullmatch(by.partition(":")[2])
        if by not in ("project", "task", "region", *GROUP_LABELS) and not is_label:
            remedy = (
                "Use project, user, name, task, region, day, home or label:KEY, such as label:team."
            )
            raise invalid("group_by", f"cannot group by {by[:80]!r}", remedy=remedy)
        scope = self._scope(request.payer, month)
        has_days = bool(request.since or request.until)
        period = "since until" if has_days else "month"
        columns = columns_of(text=f"{period} payer {by} currency", decimal=SUM_COLUMNS)
        if has_days:
            rows = usage_rows_of_days(self._store, scope, by, *self._days(request, month))
        else:
            rows = usage_rows(self._store, scope, by)
        pages = _pages(columns, rows)
        if has_days or is_label or by in GROUP_LABELS:
            # It subtracts one query from another, so both must see the same charges.
            async with self._billing.snapshot():
                complete = [page async for page in pages]
            for page in complete:
                yield page
        else:
            async for page in pages:
                yield page

    async def _homes(self, request: pb.ReadReportRequest, month: str) -> AsyncIterator[Page]:
        if request.payer:
            raise invalid("payer", "does not apply to usage by home", remedy="Omit it.")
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
        async for page in _pages(focus.COLUMNS, focus_rows(self._store, scope, exporter)):
            yield page

    async def _settlement(self, request: pb.ReadReportRequest, month: str) -> AsyncIterator[Page]:
        if request.group_by == "credit":
            notes = credit_rows(self._store, month, caller().region or "")
            async for page in _pages(settlement.BY_CREDIT, notes):
                yield page
            return
        if request.group_by not in ("", "operator", "pair"):
            raise invalid(
                "group_by", f"expected operator, pair or credit, got {request.group_by[:80]!r}"
            )
        period = await read_period(self._store, month)
        own = period.terms.operator_of(caller().region or "")
        if request.group_by == "pair":
            rows = settlement.by_pair(period.sales, period.terms)
            yield Page(settlement.BY_PAIR, [row for row in rows if not own or own in row[:2]])
        else:
            rows = settlement.by_operator(period.sales, period.due, period.terms)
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
