"""`intertie bill dispute`, `disputes`, `credit` and `reject` (docs/billing/disputes.md)."""

from operator import attrgetter
from typing import Annotated

import typer
from msgspec import to_builtins

from intertie.base.clock import SystemClock
from intertie.billing.pricing.invoice import CreditBearer
from intertie.cli.clients import call_api, fetch_all, open_client
from intertie.cli.options import Format, Output
from intertie.cli.printing import Column, View, print_notice
from intertie.errors import invalid
from intertie.formats.text import format_time
from intertie.formats.times import parse_time
from intertie.model.disputes import Dispute, DisputeState
from intertie.model.names import TASK_ID
from intertie.sdk.calls.names import find_task
from intertie.sdk.client import Client
from intertie.sdk.metering.client import IssuedCredit

app = typer.Typer()
Why = Annotated[str, typer.Option("--reason", help="Why. The other party reads it.")]
Region = Annotated[str, typer.Option(help="Only the charges of this region.")]

DISPUTES: View[Dispute] = View(
    "disputes",
    [
        *(
            Column(name.upper(), attrgetter(name))
            for name in ("task", "region", "state", "charge", "reason", "answer")
        ),
        Column("CREDIT NOTE", attrgetter("credit_note")),
        Column("PAYER", attrgetter("payer"), wide=True),
        Column("OPENED", lambda each: format_time(each.created_ms), wide=True),
    ],
    attrgetter("task"),
    to_builtins,
)
CREDITS: View[IssuedCredit] = View(
    "credits",
    [
        Column("CREDIT NOTE", attrgetter("number")),
        Column("AMOUNT", attrgetter("amount")),
        Column("BORNE BY", attrgetter("borne_by")),
    ],
    attrgetter("number"),
    to_builtins,
)


async def charged_task_id(client: Client, text: str) -> str:
    """Resolve a task's name. A full ID needs no lookup, because charges outlive their tasks."""
    if TASK_ID.fullmatch(id_ := text.rpartition("/")[2]):
        return id_
    return (await find_task(client, text)).id


@app.command()
def dispute(
    ctx: typer.Context,
    task: Annotated[str, typer.Argument(metavar="TASK", help="Name or ID of a task or array.")],
    reason: Why,
    region: Region = "",
    withdraw: Annotated[
        bool, typer.Option("--withdraw", help="Close your open dispute instead.")
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """Dispute the charge of a task with the regions that ran it.

    Example: intertie bill dispute train --reason 'the GPU was throttled on 3 November'
    """

    async def send(client: Client) -> list[Dispute]:
        call = client.metering.reject if withdraw else client.metering.dispute
        return await call(await charged_task_id(client, task), reason, region)

    DISPUTES.print_list(call_api(open_client(ctx), send), output)


@app.command()
def disputes(
    ctx: typer.Context,
    only_open: Annotated[
        bool, typer.Option("--open", help="Only those that are not closed.")
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """List disputes and their answers, oldest first.

    Example: intertie bill disputes --open
    """
    found = fetch_all(open_client(ctx), lambda client: client.metering.disputes())
    shown = [each for each in found if each.state is DisputeState.OPEN or not only_open]
    DISPUTES.print_list(sorted(shown, key=attrgetter("created_ms")), output)


@app.command()
def reject(
    ctx: typer.Context,
    task: Annotated[str, typer.Argument(metavar="TASK", help="ID from `bill disputes`.")],
    reason: Why,
    region: Region = "",
    output: Output = Format.TABLE,
) -> None:
    """Reject the open disputes of a task.

    If a region's operator runs this, it only records their answer, and the disputes stay open.

    Example: intertie bill reject TASK --reason 'the device ran at full speed'
    """
    rejected = call_api(
        open_client(ctx), lambda c: c.metering.reject(task.rpartition("/")[2], reason, region)
    )
    DISPUTES.print_list(rejected, output)


@app.command()
def credit(
    ctx: typer.Context,
    reason: Why,
    task: Annotated[
        str, typer.Argument(metavar="[TASK]", help="ID of a task or array. Omit it for goodwill.")
    ] = "",
    amount: Annotated[
        str, typer.Option(help="Such as '12.50 EUR'. Default: the whole charge.")
    ] = "",
    since: Annotated[
        str, typer.Option(help="Only charges from this date or full hour (UTC).")
    ] = "",
    until: Annotated[str, typer.Option(help="Only charges before this date or full hour.")] = "",
    region: Region = "",
    payer: Annotated[str, typer.Option(help="The account. Default: the task's payer.")] = "",
    borne_by: Annotated[
        CreditBearer | None, typer.Option(help="Who bears the credit. Default: your own side.")
    ] = None,
    id_: Annotated[
        str, typer.Option("--id", help="Your reference. It tells two equal credits apart.")
    ] = "",
    output: Output = Format.TABLE,
) -> None:
    """Issue a signed credit note. This cannot be undone, but is safe to repeat.

    Example: intertie bill credit TASK --since 2026-11-03 --until 2026-11-04 --reason throttled
    """
    issued = call_api(
        open_client(ctx),
        lambda client: client.metering.credit(
            task.rpartition("/")[2],
            reason,
            amount=amount,
            start_ms=_parse_date("--since", since),
            end_ms=_parse_date("--until", until),
            region=region,
            payer=payer,
            borne_by=borne_by,
            request_id=id_,
        ),
    )
    if issued.repeated:
        print_notice(f"{issued.number} was already issued. For another credit, give a new --id.")
    CREDITS.print_one(issued, output)


def _parse_date(option: str, text: str) -> int:
    """Refuse a duration, with which a repeated command would credit other hours."""
    if text and "-" not in text:
        raise invalid(option, f"{text[:40]!r} is not a date such as 2026-11-03 or 2026-11-03T08:00")
    return parse_time(text, option, SystemClock().now().utc_ms) if text else 0
