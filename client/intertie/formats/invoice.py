"""Render an invoice as a table, as JSON and as HTML."""

import json
from collections.abc import Sequence
from importlib.resources import files

from msgspec import to_builtins

from intertie.billing.pricing.invoice import Invoice
from intertie.formats.text import format_decimal, format_time, trim_zeros


def invoice_heading(of: Invoice) -> list[tuple[str, str]]:
    """Return the labels and values above the lines."""
    part = f", part {of.close.part}" if of.close.is_partial else ""
    heading = [
        ("credit note" if of.is_credit_note else "invoice", of.number),
        ("issuer", of.issuer),
        ("payer", of.payer),
        ("bill to", ", ".join(of.bill_to)),
        ("period", of.close.period + part),
        ("issued", format_time(of.close.closed_ms)),
    ]
    if of.voids_after is not None:
        heading += [("voids", f"documents of earlier series after serial number {of.voids_after}")]
    if (credit := of.credit) is not None:
        heading += [
            ("task", credit.task),
            ("since", format_time(credit.start_ms)),
            ("until", format_time(credit.end_ms)),
            ("reason", credit.reason),
            ("borne by", credit.borne_by.value),
            ("reference", credit.request_id),
        ]
    return heading


def line_table(of: Invoice, *, wide: bool) -> tuple[list[str], list[list[str]]]:
    """Return the column titles, and a row for each line."""
    titles = ["LINE", "PROJECT", "REGION", "MONTH", "KIND", "SKU", "QUANTITY", "UNIT", "PRICE"]
    titles += ["AMOUNT", "TARIFF", "RECORDS", "INDEXES"]
    rows = [
        [
            *(str(number), line.project, line.region, line.month, line.kind.value, line.sku),
            *(
                trim_zeros(line.pricing_quantity),
                line.pricing_unit,
                trim_zeros(line.price),
                line.amount,
            ),
            *(line.price_version, str(line.records)),
            f"{line.first_seq}-{line.last_seq}" if line.records else "",
        ]
        for number, line in enumerate(of.lines, 1)
    ]
    width = None if wide else -3
    return titles[:width], [row[:width] for row in rows]


def detail_table(usage: Sequence[dict[str, str]]) -> tuple[list[str], list[list[str]]]:
    """Return the titles and rows for an invoice's usage that has a device model or is a credit."""
    rows = [
        [
            *(row["project"], row["region"], row["model"], row["reason"]),
            row["device_hours"] and format_decimal(row["device_hours"]),
            format_decimal(row["cost"]),
        ]
        for row in usage
        if row["model"] or row["reason"]
    ]
    return ["PROJECT", "REGION", "DEVICE MODEL", "REASON OF CREDIT", "DEVICE HOURS", "COST"], rows


def invoice_totals(of: Invoice) -> list[tuple[str, str]]:
    """Return the labels and amounts below the lines."""
    amounts = [("before rounding", trim_zeros(of.exact)), ("total", of.total)]
    amounts += [("prepaid", of.prepaid)] if of.packages else []
    return [(name, f"{amount} {of.currency}") for name, amount in (*amounts, ("due", of.due))]


def document_of(of: Invoice, envelope: bytes) -> dict[str, object]:
    """Return the JSON document that `bill verify` reads."""
    return {"invoice": to_builtins(of), "envelope": json.loads(envelope)}


def render_html(of: Invoice, envelope: bytes, usage: Sequence[dict[str, str]] = ()) -> str:
    """Return a printable page. `usage` is the result of `ReportClient.invoice_usage`."""
    from jinja2 import Template  # slow to import

    source = files(__package__).joinpath("invoice.html.j2").read_text(encoding="utf-8")
    titles, rows = line_table(of, wide=False)
    (signature,) = json.loads(envelope)["signatures"]
    parts = {
        "heading": invoice_heading(of),
        "titles": titles,
        "rows": rows,
        "totals": invoice_totals(of),
        "detail": detail_table(usage),
    }
    return str(Template(source, autoescape=True).render(parts, invoice=of, signature=signature))
