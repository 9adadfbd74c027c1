"""`intertie bill ...`: the command group, and the statement of a payer's charges so far."""

import json
from base64 import b64encode
from datetime import UTC, datetime
from typing import Annotated, Any

import typer

from intertie.cli.billing import reports, tariff
from intertie.cli.billing.invoices import close, invoice, invoices, trace, verify
from intertie.cli.clients import call_api, open_client
from intertie.cli.formatting import format_time
from intertie.cli.options import Format, Output
from intertie.cli.printing import print_fields, print_lines, print_structured, print_table
from intertie.clock import SystemClock
from intertie.errors import invalid
from intertie.model.money import Money
from intertie.model.units import format_millis
from intertie.sdk.calls.names import quoted
from intertie.sdk.client import Client
from intertie.sdk.metering.client import SignedStatement

app = typer.Typer(no_args_is_help=True, help="Show statements, invoices and prices.")


app.command("prices")(tariff.show)
for _command in (close, invoices, invoice, verify, trace):
    app.command()(_command)


app.add_typer(reports.app)


@app.callback()
def bill() -> None:
    """Show statements, invoices and prices."""


@app.command()
def statement(
    ctx: typer.Context,
    payer: Annotated[str, typer.Option("--payer", help="The payer. Default: your project.")] = "",
    start: Annotated[
        str, typer.Option("--from", help="Start date or hour in UTC, such as 2026-11-01.")
    ] = "",
    end: Annotated[str, typer.Option("--to", help="End date or hour in UTC, exclusive.")] = "",
    service: Annotated[str, typer.Option(help="Only the replicas of this service.")] = "",
    output: Output = Format.TABLE,
) -> None:
    """Show the charges so far, whether or not they are invoiced.

    Example: intertie bill statement --from 2026-11-01 --to 2026-12-01
    """
    span = (_parse_time("--from", start), _parse_time("--to", end))
    if span[0] >= (span[1] if end else SystemClock().now().utc_ms):
        problem = f"is not before --to {end}" if end else "is in the future"
        raise invalid("--from", problem, remedy="The period includes --from and excludes --to.")

    async def fetch(client: Client) -> SignedStatement:
        query = f"kind = service AND display_name = {quoted(service)}"
        groups = [task.id async for task in client.list_tasks(query)] if service else []
        if service and not groups:
            raise invalid("--service", f"{client.project} has no revision of {service[:60]!r}")
        return await client.metering.statement(
            payer, start_ms=span[0], end_ms=span[1], groups=groups
        )

    signed = call_api(open_client(ctx, payer if service else ""), fetch)
    body = json.loads(signed.statement)
    if output in (Format.JSON, Format.YAML):
        envelope = b64encode(signed.envelope).decode()
        print_structured({"statement": body, "envelope": envelope}, output)
    else:
        _print(body, output)


def _parse_time(option: str, text: str) -> int:
    if not text:
        return 0
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        raise invalid(
            option, f"{text[:40]!r} is not a date", remedy="Use the format 2026-11-01."
        ) from None
    at = at if at.tzinfo else at.replace(tzinfo=UTC)
    return int(at.timestamp() * 1000)


def _money(amount: dict[str, Any]) -> Money:
    return Money(amount["currency"], amount["units"], amount["nanos"])


def _print(body: dict[str, Any], output: Format) -> None:
    digits = {t["amount"]["currency"]: int(t["minor_digits"]) for t in body["totals"]}
    totals = [_money(total["amount"]) for total in body["totals"]]
    if output is Format.NAME:
        print_lines([str(total) for total in totals])
        return
    total_rows = [("total", total.text(digits[total.currency])) for total in totals]
    print_fields(
        [
            ("payer", body["payer"]),
            ("project", body["project"]),
            ("only", ", ".join(body.get("groups", ()))),
            ("from", format_time(body["start_ms"]) or "the beginning"),
            ("to", format_time(body["end_ms"]) or "now"),
            *(total_rows or [("total", "nothing is billed")]),
        ]
    )
    print_lines([""])
    wide = output is Format.WIDE
    titles = ["PROJECT", "REGION", "MONTH", "KIND", "SKU", "QUANTITY", "UNIT", "PRICE", "AMOUNT"]
    rows = _rows(body, digits, wide=wide)
    print_table(titles + (["RECORDS", "SEQS", "PRICES"] if wide else []), rows)
    if body["times"]:
        print_lines([""])
        titles = ["PROJECT", "RUNS", "USEFUL", "LOST", "LOST TO RECLAIM"]
        print_table(titles, [_times(time) for time in body["times"]])
    _print_unbilled(body)


def _print_unbilled(body: dict[str, Any]) -> None:
    """Print the usage that regions recorded but that is not billed."""
    refused = sorted(body["refused_records"].items())
    messages = [f"{count} records are not billed: {reason}" for reason, count in refused]
    messages += [
        f"{meter}: {quantity} exceeds the grants and is not billed"
        for meter, quantity in sorted(body["over_grant"].items())
    ]
    messages += [
        f"{meter}: adjustments subtract {quantity} more than was recorded"
        for meter, quantity in sorted(body["below_zero"].items())
    ]
    if messages:
        print_lines(["", *messages])


def _rows(body: dict[str, Any], digits: dict[str, int], *, wide: bool) -> list[list[str]]:
    rows = []
    for line in body["lines"]:
        amount = _money(line["amount"])
        row = [line[name] for name in ("project", "region", "month", "kind", "sku")]
        row += [
            line["pricing_quantity"],
            line["pricing_unit"],
            line["price"],
            amount.text(digits[amount.currency]),
        ]
        if wide:
            span = f"{line['first_seq']}-{line['last_seq']}"
            row += [str(line["records"]), span, line["price_version"]]
        rows.append(row)
    return rows


def _times(time: dict[str, Any]) -> list[str]:
    spent = [format_millis(time[key]) for key in ("useful_ms", "lost_ms", "reclaimed_ms")]
    return [time["project"], str(time["ranks"]), *spent]
