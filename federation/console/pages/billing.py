"""Spending, balances, invoices and exports. The API decides which payers a user may read."""

import json
from calendar import monthrange
from collections import defaultdict
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from decimal import Decimal

from starlette.responses import Response, StreamingResponse

from federation.console.pages.labels import check_label_key
from federation.console.pages.sharing import show_sharing
from intertie.billing.metering.dsse import StatementKey, open_envelope
from intertie.billing.metering.intervals import month_of
from intertie.billing.pricing.invoice import PAYLOAD_TYPE, Invoice
from intertie.billing.reports.table import BYTE_ORDER_MARK
from intertie.errors import IntertieError, invalid
from intertie.formats.invoice import document_of, render_html
from intertie.identity.spiffe import BILLING_READ_ROLES, Role
from intertie.model.account import format_amount
from intertie.sdk.metering.client import MeteringClient
from intertie.sdk.metering.grants import parse_keys
from intertie.sdk.metering.reports import ReportClient, ReportKind, to_csv
from intertie.sdk.projects import ProjectClient
from serverlib.console.rendering import translatable
from serverlib.console.visit import NavigationSection, Visit, filter_problem

MAX_ROWS = 200
INVOICES_PER_PAGE = 50

_Row = dict[str, str]


def _usage_query(visit: Visit) -> dict[str, str]:
    """Return the report's request. Grouping by task reads every charge, so only the CLI does it."""
    by = _grouping(visit)
    if by not in ("project", "user", "name", "region", "model", "label"):
        raise invalid("by", "must be project, user, name, region, model or label")
    if by == "label":
        check_label_key(visit.query("label"))
    group_by = f"label:{visit.query('label')}" if by == "label" else by
    return {"month": _month(visit), "payer": visit.query("payer"), "group_by": group_by}


def _grouping(visit: Visit) -> str:
    return visit.query("by", "user" if visit.request.state.is_one_free_region else "project")


def _month(visit: Visit) -> str:
    return visit.query("month", month_of(visit.connection.clock.now().utc_ms))


async def show_spending(visit: Visit) -> Response:
    """Show a month's cost by day, and by one other key, highest first."""
    rows = list[_Row]()
    notices = list[str]()
    problem = None
    try:
        rows, notices = await _read_usage(visit, _usage_query(visit))
    except IntertieError as exc:
        problem = filter_problem(exc)
    rows.sort(key=lambda row: (-Decimal(row["cost"]), -Decimal(row["device_hours"] or 0)))
    costs = defaultdict[str, defaultdict[str, Decimal]](lambda: defaultdict(Decimal))
    for row in rows:  # Several payers can have the same group. Currencies are never added up.
        costs[row["currency"]][row["group"]] += Decimal(row["cost"])
    values = {"rows": rows, "costs": costs, "notices": notices, "problem": problem}
    daily = await _daily_costs(visit) if rows else {}
    return visit.render(
        "billing/spending.html",
        month=_month(visit),
        by=_grouping(visit),
        limit=MAX_ROWS,
        totals=_totals(rows),
        daily=daily,
        **values,
    )


async def show_month_cost(visit: Visit) -> Response:
    """Show this month's cost for the overview. Reading it is expensive, so it loads separately."""
    rows, _ = await _read_usage(visit, {"month": _month(visit), "group_by": "project"})
    return visit.render("overview/spending.html", totals=_totals(rows))


async def _read_usage(visit: Visit, query: dict[str, str]) -> tuple[list[_Row], list[str]]:
    """Return the rows of the usage report, with its grouping as `group`, and its notices."""
    rows = list[_Row]()
    notices = list[str]()
    async for page in ReportClient(visit.connection).read("usage", **query):
        names = ["group" if name == query["group_by"] else name for name in page.columns]
        rows += (dict(zip(names, row, strict=True)) for row in page.rows)
        notices += page.notice.splitlines()
    return rows, notices


def _totals(rows: Sequence[_Row]) -> dict[str, Decimal]:
    """Return the cost after credits, by currency."""
    totals = defaultdict[str, Decimal](Decimal)
    for row in rows:
        totals[row["currency"]] += Decimal(row["cost"])
    return totals


async def _daily_costs(visit: Visit) -> dict[str, dict[str, Decimal]]:
    """Return the cost by currency and day. Late usage adds days of earlier months."""
    month = _month(visit)
    _, length = monthrange(int(month[:4]), int(month[5:]))
    days = [f"{month}-{day:02}" for day in range(1, length + 1)]
    costs = defaultdict[str, dict[str, Decimal]](lambda: dict.fromkeys(days, Decimal(0)))
    query = _usage_query(visit) | {"group_by": "day"}
    async for page in ReportClient(visit.connection).read("usage", **query):
        for _month_name, _payer, day, currency, cost, *_quantities in page.rows:
            costs[currency][day] = costs[currency].get(day, 0) + Decimal(cost)
    return costs


async def export_usage(visit: Visit) -> Response:
    """Send the table of the spending page, with exact amounts and all columns."""
    return await stream_report(visit, "usage", **_usage_query(visit))


async def export_focus(visit: Visit) -> Response:
    """Send a month's hourly charges in the FOCUS format."""
    return await stream_report(visit, "focus", month=_month(visit), payer=visit.query("payer"))


async def stream_report(visit: Visit, kind: ReportKind, *, month: str, **query: str) -> Response:
    """Send a report as a CSV file, one page at a time."""
    pages = ReportClient(visit.connection).read(kind, month=month, **query)
    texts = to_csv(pages)
    first = await anext(texts)  # A refusal must come before the headers are sent.

    async def body() -> AsyncGenerator[str]:
        async with aclosing(pages):
            yield BYTE_ORDER_MARK + first
            async for text in texts:
                yield text

    headers = _attachment(f"{kind}-{month}.csv")
    return StreamingResponse(body(), media_type="text/csv", headers=headers)


def _attachment(name: str) -> dict[str, str]:
    return {"Content-Disposition": f'attachment; filename="{name}"'}


async def list_accounts(visit: Visit) -> Response:
    """Show the balance and the packages of each billing account."""
    accounts = [each async for each in ProjectClient(visit.connection).accounts()]
    now_ms = visit.connection.clock.now().utc_ms
    return visit.render(
        "billing/accounts.html", accounts=accounts, now_ms=now_ms, format_amount=format_amount
    )


async def list_invoices(visit: Visit) -> Response:
    """Show one page of invoices, oldest first, and whether their signatures are valid."""
    try:
        found, next_page = await _read_invoices(visit)
    except IntertieError as exc:
        return visit.render("billing/invoices.html", problem=filter_problem(exc), next_page="")
    return visit.render("billing/invoices.html", problem=None, invoices=found, next_page=next_page)


async def _read_invoices(visit: Visit) -> tuple[list[tuple[Invoice, bool]], str]:
    client = MeteringClient(visit.connection)
    found = list[tuple[Invoice, bool]]()
    next_page = ""
    keys = await _signing_keys(client)
    stream = client.invoices(
        visit.query("month"), visit.query("payer"), after=visit.number("page", 2**62)
    )
    async with aclosing(stream):
        async for invoice, envelope in stream:
            if len(found) == INVOICES_PER_PAGE:
                next_page = str(found[-1][0].serial)
                break
            found.append((invoice, _is_signed(envelope, keys)))
    return found, next_page


async def show_invoice(visit: Visit) -> Response:
    """Show an invoice, or send it as a file if the URL has a `format`."""
    client, number = MeteringClient(visit.connection), visit.request.path_params["number"]
    ((invoice, envelope),) = [each async for each in client.invoices(number=number)]
    reports = ReportClient(visit.connection)
    match visit.query("format"):
        case "json":
            text = json.dumps(document_of(invoice, envelope), indent=2)
        case "html":
            text = render_html(invoice, envelope, await reports.invoice_usage(invoice.number))
        case "":
            is_signed = _is_signed(envelope, await _signing_keys(client))
            usage = await reports.invoice_usage(invoice.number)
            detail = [row for row in usage if row["model"] or row["reason"]]
            return visit.render(
                "billing/invoice.html", invoice=invoice, is_signed=is_signed, detail=detail
            )
        case _:
            raise invalid("format", "must be json or html")
    headers = _attachment(f"{invoice.number}.{visit.query('format')}")
    return Response(text, media_type="application/octet-stream", headers=headers)


async def _signing_keys(client: MeteringClient) -> Sequence[StatementKey]:
    return parse_keys(await client.grant_keys(), "the federation's signing keys")


def _is_signed(envelope: bytes, keys: Sequence[StatementKey]) -> bool:
    try:
        open_envelope(envelope, PAYLOAD_TYPE, keys, len(envelope))
    except IntertieError:
        return False
    return True


SECTION = NavigationSection(
    title=translatable("Billing"),
    free_title=translatable("Usage"),
    path="/billing",
    roles={Role.PROJECT, *BILLING_READ_ROLES},
    pages={
        "GET /billing": show_spending,
        "GET /billing/usage.csv": export_usage,
        "GET /billing/focus.csv": export_focus,
        "GET /billing/sharing": show_sharing,
        "GET /billing/accounts": list_accounts,
        "GET /billing/invoices": list_invoices,
        "GET /billing/invoices/{number}": show_invoice,
    },
)
