"""The `intertie bill` commands for invoices (docs/billing/invoices.md)."""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer
from msgspec import DecodeError

from intertie.base.clock import SystemClock
from intertie.billing.metering.dsse import payload_of
from intertie.billing.metering.intervals import month_of
from intertie.billing.pricing.invoice import Invoice, decode_invoice
from intertie.cli.clients import call_api, fetch_all, open_client, open_reports
from intertie.cli.options import Format, Output
from intertie.cli.printing import (
    print_fields,
    print_lines,
    print_notice,
    print_structured,
    print_table,
)
from intertie.errors import IntertieError, invalid
from intertie.formats.invoice import (
    detail_table,
    document_of,
    invoice_heading,
    invoice_totals,
    line_table,
    render_html,
)
from intertie.formats.text import trim_zeros
from intertie.model.days import day_of
from intertie.sdk.client import Client
from intertie.sdk.metering.invoices import read_document


def close(
    ctx: typer.Context,
    month: Annotated[
        str,
        typer.Argument(metavar="[MONTH]", help="Default: last month, or this one with --early."),
    ] = "",
    early: Annotated[
        bool, typer.Option("--early", help="Invoice a month that has not ended, as far as it goes.")
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """Close a month (UTC) and issue its invoices. This cannot be undone, but is safe to repeat.

    Example: intertie bill close 2026-11
    """
    now_ms = SystemClock().now().utc_ms
    month = month or month_of(now_ms - (0 if early else int(day_of(now_ms)[-2:]) * 86_400_000))
    closed = call_api(open_client(ctx), lambda c: c.metering.close_period(month, early=early))
    if closed.is_new:
        print_notice(f"closed {month}{' so far' * early}; invoices issued: {len(closed.invoices)}")
    elif early:
        print_notice(f"{month} has no new usage. Usage arrives a few seconds after a task ends.")
    else:
        print_notice(f"{month} was already closed; nothing was changed.")
    for warning in closed.warnings:
        print_notice(f"warning: {warning}")
    extra = {"period": month, "closed": closed.is_new, "warnings": closed.warnings}
    _print_list(closed.invoices, output, extra)


def import_invoices(
    ctx: typer.Context,
    files: Annotated[
        list[Path], typer.Argument(metavar="FILE...", help="From `bill invoice NUMBER -o json`.")
    ],
    output: Output = Format.TABLE,
) -> None:
    """After a restore, import the invoices and credit notes that are newer than the backup.

    This is safe to repeat.

    Example: intertie bill import INV-000007.json CN-000008.json
    """
    documents = []
    for file in files:
        envelope, _ = read_document(file)
        try:
            documents.append((decode_invoice(payload_of(envelope)), envelope))
        except (DecodeError, IntertieError):
            raise invalid(str(file), "has a damaged envelope") from None
    documents.sort(key=lambda each: each[0].serial)

    async def send(client: Client) -> None:
        for document, envelope in documents:
            is_new = await client.metering.import_invoice(envelope)
            print_notice(f"{document.number}: {'imported' if is_new else 'already stored'}")

    call_api(open_client(ctx), send)
    _print_list([document for document, _ in documents], output, {})


def _print_list(found: Sequence[Invoice], output: Format, extra: dict[str, object]) -> None:
    names = ("number", "period", "payer", "currency", "total", "prepaid", "due", "exact")
    rows = [[getattr(each.close if n == "period" else each, n) for n in names] for each in found]
    if output.is_structured:
        print_structured(
            extra | {"invoices": [dict(zip(names, r, strict=True)) for r in rows]}, output
        )
    elif output is Format.NAME:
        print_lines(each.number for each in found)
    else:
        print_table([name.upper() for name in names], [[*r[:-1], trim_zeros(r[-1])] for r in rows])


def invoice(
    ctx: typer.Context,
    number: Annotated[str, typer.Argument(metavar="[NUMBER]", help="Such as INV-000001.")] = "",
    month: Annotated[str, typer.Option(help="List only this period, such as 2026-11.")] = "",
    payer: Annotated[str, typer.Option(help="List only this payer.")] = "",
    html: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Write a printable page to this file.")
    ] = None,
    output: Output = Format.TABLE,
) -> None:
    """List the invoices and credit notes, or show one.

    With a NUMBER, `-o json` includes the signature, for `bill verify`.

    Example: intertie bill invoice INV-000001 --html invoice.html
    """
    if not number:
        if html is not None:
            raise invalid("--html", "needs the NUMBER of one invoice")
        listed = fetch_all(open_client(ctx), lambda client: client.metering.invoices(month, payer))
        _print_list([each for each, _ in listed], output, {})
        return
    if month or payer:
        raise invalid("NUMBER", "cannot be combined with --month or --payer")
    ((found, envelope),) = fetch_all(open_client(ctx), lambda c: c.metering.invoices(number=number))
    usage = []
    if html is not None or output in (Format.TABLE, Format.WIDE):
        usage = call_api(open_reports(ctx), lambda client: client.invoice_usage(found.number))
    if html is not None:
        html.write_text(render_html(found, envelope, usage), encoding="utf-8")
        print_notice(f"wrote {html}")
    if output.is_structured:
        print_structured(document_of(found, envelope), output)
    elif output is Format.NAME:
        print_lines([found.number])
    elif html is None:
        print_fields(invoice_heading(found))
        print_lines([""])
        _print_lines(found, wide=output is Format.WIDE)
        print_lines([""])
        print_fields(invoice_totals(found))
        titles, rows = detail_table(usage)
        if rows:
            print_lines(["", "Devices and credits, included above:"])
            print_table(titles, rows, wide=output is Format.WIDE)


def _print_lines(of: Invoice, *, wide: bool) -> None:
    """Print the lines. Unless `wide`, omit the month and kind if all are usage of the period."""
    table = line_table(of, wide=wide)
    is_plain = all((line.month, line.kind.value) == (of.close.period, "usage") for line in of.lines)
    omitted = ("MONTH", "KIND") if is_plain and not wide else ()
    shown = [at for at, title in enumerate(table[0]) if title not in omitted]
    titles, *rows = ([row[at] for at in shown] for row in (table[0], *table[1]))
    print_table(titles, rows, wide=wide)
