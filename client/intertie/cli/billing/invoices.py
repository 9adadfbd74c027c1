"""The `intertie bill` commands for invoices (docs/billing/invoices.md)."""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer
from msgspec import DecodeError, to_builtins

from intertie.base.clock import SystemClock
from intertie.billing.charges.usage import Record
from intertie.billing.metering.dsse import payload_of
from intertie.billing.metering.intervals import month_of
from intertie.billing.metering.log.trust import parse_trust
from intertie.billing.pricing.charges import Charge
from intertie.billing.pricing.invoice import Invoice, Line, decode_invoice
from intertie.cli.clients import call_api, fetch_all, open_client, run
from intertie.cli.options import Format, Output, TrustFile
from intertie.cli.printing import (
    print_fields,
    print_json_line,
    print_lines,
    print_notice,
    print_structured,
    print_table,
    print_text,
    should_show_progress,
)
from intertie.errors import Exit, IntertieError, invalid
from intertie.formats.invoice import (
    document_of,
    invoice_heading,
    invoice_totals,
    line_table,
    render_html,
)
from intertie.formats.text import trim_zeros
from intertie.model.days import day_of
from intertie.sdk.client import Client
from intertie.sdk.metering.directory import TRUST, read_file
from intertie.sdk.metering.grants import KEYS, read_keys
from intertie.sdk.metering.invoices import InvoiceVerifier, read_document, read_invoice

File = Annotated[Path, typer.Argument(metavar="FILE", help="From `bill invoice NUMBER -o json`.")]
Logs = Annotated[Path, typer.Option("--logs", metavar="DIR", help="From `bill metering pull`.")]
Keys = Annotated[
    Path | None, typer.Option(metavar="FILE", help="Signing keys. Default: DIR/grant.keys.")
]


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


def invoices(
    ctx: typer.Context,
    month: Annotated[str, typer.Option(help="Only this period, such as 2026-11.")] = "",
    payer: Annotated[str, typer.Option(help="Only this payer.")] = "",
    output: Output = Format.TABLE,
) -> None:
    """List invoices and credit notes.

    Example: intertie bill invoices --month 2026-11
    """
    found = fetch_all(open_client(ctx), lambda client: client.metering.invoices(month, payer))
    _print_list([each for each, _ in found], output, {})


def import_invoices(
    ctx: typer.Context,
    files: Annotated[
        list[Path], typer.Argument(metavar="FILE...", help="From `bill invoice NUMBER -o json`.")
    ],
    output: Output = Format.TABLE,
) -> None:
    """Import signed invoices and credit notes that a restore lost. This is safe to repeat.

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
    number: Annotated[str, typer.Argument(metavar="NUMBER", help="Such as INV-000001.")],
    html: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Write a printable page to this file.")
    ] = None,
    output: Output = Format.TABLE,
) -> None:
    """Show an invoice or credit note. `-o json` includes the signature, for `bill verify`.

    Example: intertie bill invoice INV-000001 --html invoice.html
    """
    ((found, envelope),) = fetch_all(open_client(ctx), lambda c: c.metering.invoices(number=number))
    if html is not None:
        html.write_text(render_html(found, envelope), encoding="utf-8")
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


def _print_lines(of: Invoice, *, wide: bool) -> None:
    """Print the lines. Unless `wide`, omit the month and kind if all are usage of the period."""
    table = line_table(of, wide=wide)
    is_plain = all((line.month, line.kind.value) == (of.close.period, "usage") for line in of.lines)
    omitted = ("MONTH", "KIND") if is_plain and not wide else ()
    shown = [at for at, title in enumerate(table[0]) if title not in omitted]
    titles, *rows = ([row[at] for at in shown] for row in (table[0], *table[1]))
    print_table(titles, rows, wide=wide)


def verify(
    file: File,
    logs: Logs,
    policy: TrustFile = None,
    grant_keys: Keys = None,
    output: Output = Format.TABLE,
) -> None:
    """Recompute an invoice offline from the logs, grants and tariffs. Exits with 1 if it differs.

    Example: intertie bill verify invoice.json --logs ./logs
    """
    verifier = _verifier(file, logs, policy, grant_keys)
    verdict, of = run(verifier.verify()), verifier.invoice
    if output.is_structured:
        result = {"ok": not verdict.errors, "number": of.number, **to_builtins(verdict)}
        print_structured(result, output)
    else:
        confirmed = f"OK: {of.number} matches the logs; its total is {of.total} {of.currency}"
        print_text([*verdict.refused, *verdict.errors, "NOT OK" if verdict.errors else confirmed])
    raise typer.Exit(Exit.ERROR if verdict.errors else Exit.OK)


def trace(
    file: File,
    line: Annotated[int, typer.Argument(metavar="LINE", min=1, help="Number of the line.")],
    logs: Logs,
    policy: TrustFile = None,
    grant_keys: Keys = None,
) -> None:
    """Print the records behind a line of an invoice, one JSON object each, and verify the invoice.

    Example: intertie bill trace invoice.json 1 --logs ./logs
    """
    verifier = _verifier(file, logs, policy, grant_keys)
    of = verifier.invoice
    if line > len(of.lines):
        raise invalid("LINE", f"{of.number} has {len(of.lines)} lines")

    def key(each: Line | Charge) -> tuple[str, ...]:
        return each.project, each.region, each.month, each.kind, each.sku, each.price_version

    def on_record(seq: int, record: Record, charge: Charge) -> None:
        is_in_period = (charge.period, charge.part) == (of.close.period, of.close.part)
        if is_in_period and key(charge) == key(of.lines[line - 1]):
            print_json_line({**record, "seq": seq})

    verifier.on_record = on_record
    verdict = run(verifier.verify())
    for message in (*verdict.refused, *verdict.errors):
        print_notice(message)
    raise typer.Exit(Exit.ERROR if verdict.errors else Exit.OK)


def _verifier(
    file: Path, logs: Path, policy: Path | None, grant_keys: Path | None
) -> InvoiceVerifier:
    keys = read_keys(grant_keys or logs / KEYS)
    trust = parse_trust(read_file(policy or logs / TRUST).decode("utf-8", "replace"))

    def on_progress(region: str, done: int, size: int) -> None:
        if should_show_progress() and done < size:
            print_notice(f"{region}: {done} of {size} entries")

    return InvoiceVerifier(read_invoice(file, keys), logs, trust, keys, on_progress=on_progress)
