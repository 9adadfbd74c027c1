"""`intertie admin identity ...`: list and revoke identities."""

from typing import Annotated

import typer

from intertie.cli.clients import fetch_all, open_admin, run
from intertie.cli.members import removal_lines
from intertie.cli.options import AuditReason, Format, Output
from intertie.cli.printing import Column, View, print_notice
from intertie.formats.text import format_time
from intertie.sdk.membership.values import Ban, IssuedIdentity
from intertie.sdk.protojson import json_of

app = typer.Typer(no_args_is_help=True, help="List and revoke identities.")

IDENTITIES: View[IssuedIdentity] = View(
    "identities",
    (
        Column("ID", lambda identity: identity.subject),
        Column("ISSUED", lambda identity: format_time(identity.issued_ms), wide=True),
        Column("EXPIRES", lambda identity: format_time(identity.expires_ms)),
        Column("BANNED", lambda identity: "yes" if identity.banned else "no"),
        Column("SERIAL", lambda identity: identity.serial),
        Column("LOCATION", lambda identity: identity.location, wide=True),
        Column("KEY", lambda identity: identity.key_sha256, wide=True),
    ),
    lambda identity: identity.subject,
    json_of,
)

BANS: View[Ban] = View(
    "bans",
    (
        Column("BANNED", lambda ban: ban.subject or f"serial {ban.serial}"),
        Column("SINCE", lambda ban: format_time(ban.created_ms)),
        Column("BY", lambda ban: ban.banned_by),
        Column("REASON", lambda ban: ban.reason),
    ),
    lambda ban: ban.subject or ban.serial,
    json_of,
)


@app.callback()
def root() -> None:
    """List and revoke identities."""


@app.command("list")
def list_(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List the identities that have joined, with their newest certificates.

    Example: intertie admin identity list
    """
    items = fetch_all(open_admin(ctx), lambda client: client.list_identities())
    IDENTITIES.print_list(items, output)


@app.command()
def revoke(
    ctx: typer.Context,
    target: Annotated[
        str,
        typer.Argument(
            metavar="ID|SERIAL",
            help="A SPIFFE ID to ban permanently, or a certificate serial in hex.",
        ),
    ],
    reason: AuditReason,
    output: Output = Format.TABLE,
) -> None:
    """Ban an identity. New calls are refused at once, and open streams close within seconds.

    A member of a project also loses their API keys. Their work continues, and is listed.

    Example: intertie admin identity revoke spiffe://example.org/project/vision/ann --reason left
    """
    is_id = target.startswith("spiffe://")

    async def call() -> Ban:
        async with open_admin(ctx) as client:
            subject, serial = (target, "") if is_id else ("", target)
            ban = await client.revoke(subject=subject, serial=serial, reason=reason)
            # Not an error: `admin ca issue` and regions issue certificates that are not listed.
            issued = [identity async for identity in client.list_identities()]
            if not any(ban.subject == i.subject or ban.serial == i.serial for i in issued):
                print_notice(
                    f"warning: {target} is not in `intertie admin identity list`; "
                    "check the spelling."
                )
            return ban

    ban = run(call())
    BANS.print_one(ban, output)
    if ban.removal is not None:
        *_, project, name = target.split("/")
        for line in removal_lines(ban.removal, project, name, end_work=False):
            print_notice(line)
