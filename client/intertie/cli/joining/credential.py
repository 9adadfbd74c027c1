"""`intertie auth credential ...`: service accounts, and the credentials of users."""

from typing import Annotated

import typer

from intertie.cli.clients import call_api, fetch_all, open_admin
from intertie.cli.options import AuditReason, Format, Output, UserLocation
from intertie.cli.printing import Column, View, print_lines, print_notice
from intertie.formats.text import format_time
from intertie.identity.load import CREDENTIAL_VARIABLE
from intertie.model.units import parse_millis
from intertie.sdk.membership.values import Credential
from intertie.sdk.protojson import json_of

app = typer.Typer(no_args_is_help=True, help="Create service accounts; list and revoke logins.")

CREDENTIALS: View[Credential] = View(
    "credentials",
    (
        Column("ID", lambda credential: credential.name.removeprefix("credentials/")),
        Column("KIND", lambda credential: credential.kind),
        Column("SUBJECT", lambda credential: credential.subject),
        Column("STATE", lambda credential: credential.state),
        Column("LAST USED", lambda credential: format_time(credential.issued_ms), wide=True),
        Column("EXPIRES", lambda credential: format_time(credential.expires_ms)),
        Column("LOCATION", lambda credential: credential.location, wide=True),
        Column("CREATOR", lambda credential: credential.creator, wide=True),
        Column("REASON", lambda credential: credential.reason, wide=True),
    ),
    lambda credential: credential.secret or credential.name,
    json_of,
)


@app.command()
def create(
    ctx: typer.Context,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the program.")],
    role: Annotated[
        str, typer.Option(help="project/ID, billing-reader, billing (can spend) or admin.")
    ],
    ttl: Annotated[str, typer.Option(help="Lifetime of the secret.")] = "365d",
    location: UserLocation = "",
    output: Output = Format.TABLE,
) -> None:
    """Create a service account: one secret for jobs that run without a person.

    Example: intertie auth credential create nightly --role project/vision -o name
    """
    ttl_ms = parse_millis(ttl, "--ttl")
    created = call_api(
        open_admin(ctx), lambda c: c.create_service_account(name, role, ttl_ms, location=location)
    )
    CREDENTIALS.print_one(created, output)
    if output in (Format.TABLE, Format.WIDE):
        print_lines([f"{CREDENTIAL_VARIABLE}={created.secret}"])
        print_notice("The secret is shown only once. Set this variable in the job's environment.")


@app.command("list")
def list_(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List your computers and logins. A manager also sees service accounts and own invitations.

    Example: intertie auth credential list
    """
    CREDENTIALS.print_list(fetch_all(open_admin(ctx), lambda c: c.list_credentials()), output)


@app.command()
def revoke(
    ctx: typer.Context,
    id_: Annotated[str, typer.Argument(metavar="ID", help="ID of the credential.")],
    reason: AuditReason,
    output: Output = Format.TABLE,
) -> None:
    """Revoke a credential. Its certificates stop working at once, and its tasks keep running.

    The computers, invitations and service accounts that were added with it are revoked too, and so
    on. The credential that you are using stays, with all that it has added.

    Example: intertie auth credential revoke bdeec3add68dcdda --reason "the laptop was lost"
    """
    revoked = call_api(open_admin(ctx), lambda client: client.revoke_credential(id_, reason))
    CREDENTIALS.print_one(revoked, output)
    for subject in revoked.descendant_subjects:
        print_notice(f"also revoked what it has added for {subject}")
