"""`intertie bill ...`: the command group, and the statement of a payer's charges so far."""

import json
from base64 import b64encode
from decimal import Decimal
from operator import itemgetter
from typing import Annotated, Any

import typer

from intertie.base.clock import SystemClock
from intertie.cli import accounts
from intertie.cli.billing import disputes, metering, reports, tariff
from intertie.cli.billing.feed import feed
from intertie.cli.billing.invoices import close, import_invoices, invoice
from intertie.cli.billing.verify import verify
from intertie.cli.clients import call_api, open_client
from intertie.cli.options import Format, Output
from intertie.cli.printing import (
    Column,
    View,
    print_fields,
    print_lines,
    print_structured,
    print_table,
)
from intertie.errors import invalid
from intertie.formats.text import format_decimal, format_duration, format_time, trim_zeros
from intertie.formats.times import parse_time
from intertie.model.money import Money
from intertie.model.units import HOUR_MS
from intertie.sdk.calls.names import quoted
from intertie.sdk.client import Client
from intertie.sdk.metering.client import SignedStatement

app = typer.Typer(
    no_args_is_help=True,
    help="Show charges and invoices; manage accounts, tariffs and metering logs.",
)


for _command in (close, feed, invoice, verify):
    app.command()(_command)
app.command("import")(import_invoices)


app.add_typer(reports.app)
app.add_typer(disputes.app)
app.add_typer(accounts.app, name="account")
app.add_typer(tariff.app, name="tariff")
app.add_typer(metering.app, name="metering")


@app.command()
def statement(
    ctx: typer.Context,
    payer: Annotated[str, typer.Option("--payer", help="The payer. Default: your project.")] = "",
    start: Annotated[
        str,
        typer.Option(
            "--since",
            metavar="TIME",
            help="Start, as a date or full hour in UTC, or a duration ago: 7d.",
        ),
    ] = "",
    end: Annotated[
        str, typer.Option("--until", help="End, in the form of --since. Exclusive.")
    ] = "",
    service: Annotated[str, typer.Option(help="Only the replicas of this service.")] = "",
    task: Annotated[str, typer.Option(metavar="ID", help="Only this task or array.")] = "",
    output: Output = Format.TABLE,
) -> None:
    """Show the charges so far, whether or not they are invoiced.

    Example: intertie bill statement --since 2026-11-01 --until 2026-12-01
    """
    span = (_parse_hour("--since", start), _parse_hour("--until", end))
    if span[0] >= (span[1] if end else SystemClock().now().utc_ms):
        problem = f"is not before --until {end}" if end else "is in the future"
        raise invalid(
            "--since", problem, remedy="The period includes --since and excludes --until."
        )

    async def fetch(client: Client) -> SignedStatement:
        query = f"kind = service AND display_name = {quoted(service)}"
        groups = [each.id async for each in client.list_tasks(query)] if service else []
        if service and not groups:
            raise invalid("--service", f"{client.project} has no revision of {service[:60]!r}")
        if task:
            groups.append(await disputes.charged_task_id(client, task))
        return await client.metering.statement(
            payer, start_ms=span[0], end_ms=span[1], groups=groups
        )

    signed = call_api(open_client(ctx, payer if service else ""), fetch)
    body = json.loads(signed.statement)
    if output.is_structured:
        envelope = b64encode(signed.envelope).decode()
        print_structured({"statement": body, "envelope": envelope}, output)
    else:
        _print(body, output)


def _parse_hour(option: str, text: str) -> int:
    """Parse a bound of the period. Charges are hourly, so a duration is rounded to a full hour."""
    now_ms = SystemClock().now().utc_ms
    at_ms = parse_time(text, option, now_ms) if text else 0
    return at_ms if "-" in text else at_ms - at_ms % HOUR_MS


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
    _lines_view(body["lines"], digits).print_list(body["lines"], output)
    if body["times"]:
        print_lines([""])
        titles = ["PROJECT", "RUNS", "USEFUL", "BILLED STAGING", "LOST", "LOST TO RECLAIM"]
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


def _lines_view(lines: list[dict[str, Any]], digits: dict[str, int]) -> View[dict[str, Any]]:
    def amount(line: dict[str, Any]) -> str:
        return _money(line["amount"]).text(digits[line["amount"]["currency"]])

    columns: list[Column[dict[str, Any]]] = [
        Column("PROJECT", itemgetter("project")),
        Column("REGION", itemgetter("region")),
        Column("MONTH", itemgetter("month"), wide=len({line["month"] for line in lines}) < 2),
        Column("KIND", itemgetter("kind"), wide=all(line["kind"] == "usage" for line in lines)),
        Column("SKU", itemgetter("sku")),
        Column("AMOUNT", amount),
        Column("QUANTITY", lambda line: format_decimal(Decimal(line["pricing_quantity"]))),
        Column("UNIT", itemgetter("pricing_unit")),
        Column("PRICE", lambda line: trim_zeros(line["price"])),
        Column("RECORDS", lambda line: str(line["records"]), wide=True),
        Column("SEQS", lambda line: f"{line['first_seq']}-{line['last_seq']}", wide=True),
        Column("PRICES", itemgetter("price_version"), wide=True),
    ]
    return View("lines", columns, itemgetter("sku"), dict)


def _times(time: dict[str, Any]) -> list[str]:
    keys = ("useful_ms", "staging_ms", "lost_ms", "reclaimed_ms")
    spent = [format_duration(time[key]) or "0s" for key in keys]
    return [time["project"], str(time["ranks"]), *spent]
