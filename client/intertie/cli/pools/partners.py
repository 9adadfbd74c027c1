"""`intertie pool partner ...`: the other federations that a region lends to."""

import asyncio
from typing import Annotated

import typer

from intertie.base.clock import SystemClock
from intertie.cli.clients import call_api, open_pool, run
from intertie.cli.options import Format, NoWait, Output, Yes, confirm
from intertie.cli.printing import Column, View, print_notice
from intertie.errors import Reason, error
from intertie.model.days import day_of
from intertie.model.partners import PartnerState, PartnerStatus
from intertie.model.units import format_size
from intertie.sdk.pool import PoolClient
from intertie.sdk.protojson import json_of

APPROVAL_POLL_S = 2.0

partners = typer.Typer(no_args_is_help=True, help="Lend your region to other federations.")

PartnerName = Annotated[
    str, typer.Argument(metavar="NAME", help="Your name for the other federation, such as east.")
]

PARTNERS: View[PartnerStatus] = View(
    "partners",
    (
        Column("PARTNER", lambda partner: partner.name),
        Column("STATE", lambda partner: partner.state.value),
        Column("CONNECTED", lambda partner: "yes" if partner.connected else "no"),
        Column("RUNS", lambda partner: str(partner.runs)),
        Column("STORED", lambda partner: format_size(partner.stored_bytes)),
        Column("OWES", lambda partner: ", ".join(partner.owes)),
        Column("ADDRESS", lambda partner: ", ".join(partner.endpoints)),
        Column("PROBLEM", lambda partner: partner.problem, brief=True),
        Column("REGION THERE", lambda partner: partner.region, wide=True),
        Column("TRUST DOMAIN", lambda partner: partner.trust_domain, wide=True),
    ),
    lambda partner: partner.name,
    json_of,
)


@partners.command("add")
def add_partner(
    ctx: typer.Context,
    name: PartnerName,
    token: Annotated[
        str, typer.Argument(metavar="TOKEN", help="A region join token of the other federation.")
    ],
    no_wait: NoWait = False,
    output: Output = Format.TABLE,
) -> None:
    """Join another federation as a region, and lend to it under your lending policy.

    Its tasks are always guests, and it sees only its own tasks, records and data. Your region only
    dials out, so it needs no open port. You can repeat the command with the same token.

    Example: intertie pool partner add east intertie1.region-...@east.example.net:7444
    """

    async def call() -> PartnerStatus:
        async with open_pool(ctx) as client:
            partner = await client.add_partner(name, token)
            if partner.state is PartnerState.JOINING and not no_wait:
                print_notice(partner.problem)
            while partner.state is PartnerState.JOINING and not no_wait:
                await asyncio.sleep(APPROVAL_POLL_S)
                partner = await client.add_partner(name, token)
            return partner

    PARTNERS.print_one(run(call(), lambda: "To continue, run the same command again."), output)


@partners.command("list")
def list_partners(
    ctx: typer.Context,
    month: Annotated[
        str, typer.Option(help="Show what each owes for this month. Default: this month in UTC.")
    ] = "",
    output: Output = Format.TABLE,
) -> None:
    """List the other federations that your region lends to, and what each says that it owes.

    Example: intertie pool partner list --month 2026-11
    """
    month = month or day_of(SystemClock().now().utc_ms)[:7]
    listed = call_api(open_pool(ctx), lambda client: client.list_partners(month))
    PARTNERS.print_list(listed, output)


@partners.command("remove")
def remove_partner(
    ctx: typer.Context,
    name: PartnerName,
    discard: Annotated[
        bool,
        typer.Option(
            "--discard", help="Do not wait for the partner. Its users lose the data kept only here."
        ),
    ] = False,
    yes: Yes = False,
    no_wait: NoWait = False,
    output: Output = Format.TABLE,
) -> None:
    """Stop lending to another federation, hand its data over to it, and leave it.

    Its runs get the notice of your lending policy. Your own tasks and data stay where they are.
    After Ctrl-C the region continues, and you can repeat the command.

    Example: intertie pool partner remove east
    """
    if discard:
        listed = call_api(open_pool(ctx), lambda client: client.list_partners())
        for partner in listed:
            if partner.name == name:
                print_notice(describe_loss(partner))
                confirm(f"Discard the data of {name}?", yes=yes)

    async def call() -> PartnerStatus:
        async with open_pool(ctx) as client:
            partner = await client.remove_partner(name, discard=discard)
            return partner if no_wait else await wait_for_removal(client, name)

    removed = run(call(), lambda: "The region continues to leave: intertie pool partner list")
    PARTNERS.print_one(removed, output)


def describe_loss(partner: PartnerStatus) -> str:
    """Return what discarding a partner destroys."""
    text = (
        f"Discarding {partner.name} stops its runs here ({partner.runs}), and deletes "
        f"{format_size(partner.stored_bytes)} of its checkpoints, results, logs and cached files."
    )
    if partner.unwitnessed_records:
        text += (
            f" It has not received {partner.unwitnessed_records} metering records, "
            "and cannot be billed for them."
        )
    return text


async def wait_for_removal(client: PoolClient, name: str) -> PartnerStatus:
    """Show progress until a partner is removed.

    Raises:
        IntertieError: WRONG_STATE if the region cannot finish without the operator or the partner.
    """
    last_text = ""
    async for partner in client.watch_partner_removal(name):
        if partner.problem:
            raise error(
                Reason.WRONG_STATE,
                f"The region has not left {name} yet, and keeps trying.",
                remedy=partner.problem,
            )
        text = _format_progress(partner)
        if partner.state is not PartnerState.REMOVED and text != last_text:
            print_notice(f"leaving {name}: {text}")
        last_text = text
    return partner


def _format_progress(partner: PartnerStatus) -> str:
    if partner.runs:
        return f"runs still to stop: {partner.runs}"
    if partner.handover_tasks:
        size = format_size(partner.handover_bytes)
        return f"tasks whose data is still to hand over: {partner.handover_tasks} ({size})"
    if partner.unwitnessed_records:
        return f"metering records still to send: {partner.unwitnessed_records}"
    return "no runs are left"
