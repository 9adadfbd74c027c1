"""`intertie bill usage|settlement|reconcile` (docs/billing/reports.md)."""

import sys
from collections.abc import AsyncIterator, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Annotated, BinaryIO

import typer

from intertie.base import lookup
from intertie.base.clock import SystemClock
from intertie.billing.reports.table import Page, Row
from intertie.cli.clients import call_api, open_reports
from intertie.cli.options import Format, reject_options
from intertie.cli.printing import print_document, print_notice, print_structured, print_table
from intertie.errors import invalid
from intertie.formats.text import format_decimal
from intertie.formats.times import parse_time
from intertie.model.days import day_of
from intertie.model.units import DAY_MS
from intertie.sdk.metering.reports import (
    ReportClient,
    ReportKind,
    for_spreadsheet,
    to_csv,
    write_parquet,
)

app = typer.Typer()


class ReportFormat(StrEnum):
    """An output format of reports."""

    TABLE = "table"
    CSV = "csv"
    JSON = "json"
    YAML = "yaml"


Output = Annotated[
    ReportFormat,
    typer.Option("-o", "--output", metavar="FORMAT", help="One of: table, csv, json, yaml."),
]
Month = Annotated[str, typer.Option(help="Billing period as YYYY-MM. Default: this month in UTC.")]
Payer = Annotated[str, typer.Option(help="Only this payer. Default: all that you may read.")]


@app.command()
def usage(
    ctx: typer.Context,
    month: Month = "",
    by: Annotated[
        list[str] | None,
        typer.Option(
            metavar="KEY,...",
            help="project (the default), user, name, task, region, model, reason, day or "
            "label:KEY. Repeatable. Alone, also hour or home.",
        ),
    ] = None,
    where: Annotated[
        list[str] | None,
        typer.Option(metavar="KEY=VALUE", help="Only this usage, such as model=H100. Repeatable."),
    ] = None,
    invoice: Annotated[
        str, typer.Option(metavar="NUMBER", help="The usage of this invoice. Replaces --month.")
    ] = "",
    since: Annotated[
        str,
        typer.Option(
            metavar="DATE", help="The first day in UTC, as 2026-11-01 or 14d. Replaces --month."
        ),
    ] = "",
    until: Annotated[
        str,
        typer.Option(metavar="DATE", help="The end, in the form of --since. Exclusive."),
    ] = "",
    payer: Payer = "",
    output: Output = ReportFormat.TABLE,
    out: Annotated[
        Path | None, typer.Option(help="File to write: Parquet if it ends in .parquet, else CSV.")
    ] = None,
) -> None:
    """Show a period's hours and cost by project, user, device model, label and other keys.

    By name, a sweep or a service is one row. By hour, the rows follow FOCUS 1.2, for FinOps tools.
    By home, it shows the device-hours that a lab has used at home, lent, borrowed and lost,
    with a row for each partner.
    By user, it adds the share of the time in which their devices were idle. The table is rounded.

    Example: intertie bill usage --by label:team,model --where region=eu

    Example: intertie bill usage --by home --since 14d

    Example: intertie bill usage --by label:team --since 2026-01-01 --until 2027-01-01 -o csv

    Example: intertie bill usage --month 2026-11 --by hour --out focus.parquet
    """
    keys = ",".join(dict.fromkeys(by or ["project"]))
    kind: ReportKind = "focus" if keys == "hour" else "usage"
    query: dict[str, str | Sequence[str]] = {
        "month": month,
        "payer": payer,
        "group_by": "" if kind == "focus" else keys,
        "where": where or (),
        "invoice": invoice,
    }
    if kind == "focus":
        reject_options(ctx, "--since", "--until", why="with --by hour, which exports one --month")
    else:
        query |= _whole_days(since, until)
    if out is None:
        _show(ctx, kind, output, **query)
    elif output is ReportFormat.TABLE:
        _export(ctx, kind, out, **query)
    else:
        raise invalid("--output", "cannot be combined with --out, whose name selects the format")


def _whole_days(since: str, until: str) -> dict[str, str]:
    """Widen a period to whole days in UTC. The rows of the report show the result."""
    now_ms = SystemClock().now().utc_ms
    return {
        "since": since and day_of(parse_time(since, "--since", now_ms)),
        "until": until and day_of(parse_time(until, "--until", now_ms) + DAY_MS - 1),
    }


def _export(ctx: typer.Context, kind: ReportKind, out: Path, **query: str | Sequence[str]) -> None:
    async def write(client: ReportClient, file: BinaryIO) -> None:
        pages = _with_notices(client.read(kind, **query))
        if out.suffix == ".parquet":
            await write_parquet(pages, file)
        else:
            async for text in for_spreadsheet(to_csv(pages)):
                file.write(text.encode())

    if lookup.exists(out) and not lookup.is_file(out):
        raise invalid("--out", f"{out} is not a regular file", remedy="Omit --out to use stdout.")
    partial = out.with_name(f".{out.name}.partial")  # A failed export must not look complete.
    try:
        with partial.open("wb") as file:
            try:
                call_api(open_reports(ctx), lambda client: write(client, file))
                file.flush()
                partial.replace(out)
            finally:
                partial.unlink(missing_ok=True)
    except OSError as exc:
        raise invalid("--out", f"cannot write {out}: {exc.strerror}") from None


@app.command()
def settlement(
    ctx: typer.Context,
    month: Month = "",
    by: Annotated[
        list[str] | None,
        typer.Option(
            metavar="GROUP",
            help="operator (the default), payer, pair (mutual lending), credit (notes) or month.",
        ),
    ] = None,
    region: Annotated[str, typer.Option(help="Default: all that you may read.")] = "",
    hardware_cost: Annotated[str, typer.Option(help="Price of the region's hardware.")] = "",
    monthly_cost: Annotated[str, typer.Option(help="Running cost, such as electricity.")] = "",
    output: Output = ReportFormat.TABLE,
) -> None:
    """Show each operator's earnings, the federation's fee, and the net payment.

    By month, it shows the idle hours that regions sold up to --month, and when the hardware is
    paid back.

    Example: intertie bill settlement --month 2026-11

    Example: intertie bill settlement --by month --region eu --hardware-cost '240000 EUR'
    """
    payback = {"region": region, "hardware_cost": hardware_cost, "monthly_cost": monthly_cost}
    group = ",".join(dict.fromkeys(by or ["operator"]))
    if group == "month":
        _show(ctx, "payback", output, month=month, **payback)
    elif any(payback.values()):
        raise invalid("--by", "must be month with --region, --hardware-cost or --monthly-cost")
    else:
        _show(ctx, "settlement", output, month=month, group_by=group)


@app.command()
def reconcile(ctx: typer.Context, month: Month = "", output: Output = ReportFormat.TABLE) -> None:
    """Compare tasks, metering logs and invoices. List each difference, and exit with 1 if any.

    Example: intertie bill reconcile --month 2026-11
    """
    if _show(ctx, "reconcile", output, month=month):
        raise typer.Exit(1)


def _show(
    ctx: typer.Context, kind: ReportKind, output: ReportFormat, **query: str | Sequence[str]
) -> int:
    """Print a report and return the number of its rows."""
    count = 0
    names = list[str]()
    rows = list[Row]()

    async def pages(client: ReportClient) -> AsyncIterator[Page]:
        nonlocal count
        async for page in _with_notices(client.read(kind, **query)):
            count += len(page.rows)
            yield page

    async def read(client: ReportClient) -> None:
        if output is ReportFormat.CSV:
            texts = to_csv(pages(client))
            async for text in texts if sys.stdout.isatty() else for_spreadsheet(texts):
                print_document(text)
            return
        async for page in pages(client):
            names[:] = page.columns
            rows.extend(page.rows)

    call_api(open_reports(ctx), read)
    if output is ReportFormat.TABLE and rows:
        used = [at for at in range(len(names)) if any(row[at] for row in rows)]
        titles = [names[at].upper().replace("_", " ") for at in used]
        print_table(titles, [[_readable(names[at], row[at]) for at in used] for row in rows])
    elif output in (ReportFormat.JSON, ReportFormat.YAML):
        objects = [{n: cell or None for n, cell in zip(names, row, strict=True)} for row in rows]
        print_structured({"rows": objects}, Format(output))
    if not count:
        print_notice("No differences." if kind == "reconcile" else "The report has no rows.")
    return count


def _readable(column: str, cell: str) -> str:
    """Round a cost or a quantity for a table. The other formats have the exact value."""
    is_amount = column in ("cost", "credits") or column.endswith(("_hours", "_kwh", "_gib", "_kg"))
    return format_decimal(cell) if is_amount and cell else cell


async def _with_notices(pages: AsyncIterator[Page]) -> AsyncIterator[Page]:
    async for page in pages:
        for line in page.notice.splitlines():
            print_notice(f"notice: {line}")
        yield page
