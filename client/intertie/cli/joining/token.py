"""`intertie admin token ...`: manage join tokens for regions, users and nodes."""

import sys
from enum import StrEnum
from typing import Annotated

import typer

from intertie.base.clock import SystemClock
from intertie.cli.clients import call_api, fetch_all, open_admin, open_operator, region_of, run
from intertie.cli.name_warnings import confirm_warnings
from intertie.cli.options import AuditReason, Format, Output, UserLocation, reject_options
from intertie.cli.printing import (
    Column,
    View,
    print_fields,
    print_lines,
    print_notice,
    print_structured,
)
from intertie.errors import invalid
from intertie.formats.text import format_age, format_time
from intertie.identity.join_string import Purpose
from intertie.model.units import parse_millis
from intertie.sdk.client import Client
from intertie.sdk.membership.join_command import join_command
from intertie.sdk.membership.values import JoinToken
from intertie.sdk.protojson import json_of
from intertie.sdk.unmatched import unmatched_token

app = typer.Typer(no_args_is_help=True, help="Create and manage join tokens.")


class TokenRole(StrEnum):
    """The role that a token grants."""

    REGION = "region"
    NODE = "node"
    CLIENT = "client"
    MANAGER = "manager"
    ADMIN = "admin"
    BILLING = "billing"
    BILLING_READER = "billing-reader"

    @property
    def purpose(self) -> Purpose:
        """The kind of token. A manager and a reader are variants of another kind."""
        variants = {TokenRole.MANAGER: Purpose.CLIENT, TokenRole.BILLING_READER: Purpose.BILLING}
        return variants.get(self) or Purpose(self.value)


TOKENS: View[JoinToken] = View(
    "tokens",
    (
        Column("TOKEN", lambda token: token.id),
        Column("SUBJECT", lambda token: token.subject or "any node"),
        Column("USES", lambda token: f"{token.uses}/{token.max_uses}"),
        Column("EXPIRES", lambda token: format_time(token.expires_ms)),
        Column("STATE", lambda token: _state(token)),
        Column("NETWORKS", lambda token: ", ".join(token.networks)),
        Column("CREATOR", lambda token: token.creator, wide=True),
        Column("AGE", lambda token: format_age(token.created_ms), wide=True),
    ),
    lambda token: token.id,
    json_of,
)


def _state(token: JoinToken) -> str:
    if token.revoked:
        return "revoked"
    if token.expires_ms <= SystemClock().now().utc_ms:
        return "expired"
    return "used" if token.uses >= token.max_uses else "valid"


@app.callback()
def root() -> None:
    """Create and manage join tokens."""


@app.command()
def create(
    ctx: typer.Context,
    role: Annotated[TokenRole, typer.Option("--role", help="Role that the token grants.")],
    region: Annotated[str, typer.Option("--region", help="ID of the region that will join.")] = "",
    project: Annotated[str, typer.Option("--project", help="Project of a client or manager.")] = "",
    name: Annotated[
        str,
        typer.Option(
            "--name", help="Name of the client, admin or billing system, or the only node allowed."
        ),
    ] = "",
    location: UserLocation = "",
    ttl: Annotated[str, typer.Option("--ttl", help="Token lifetime, such as 15m or 1h.")] = "1h",
    pre_approved: Annotated[
        bool, typer.Option("--pre-approved", help="Let the region join without approval.")
    ] = False,
    max_uses: Annotated[
        int, typer.Option("--max-uses", help="Number of nodes that may use a node token.")
    ] = 1,
    networks: Annotated[
        list[str] | None,
        typer.Option(
            "--network", metavar="CIDR", help="CIDR that nodes may join from. Repeatable."
        ),
    ] = None,
    output: Output = Format.TABLE,
) -> None:
    """Create a join token. It is printed only once, because the server stores only its hash.

    Node tokens are issued by the region, so they need the operator's context.

    Example: intertie admin token create --role region --region eu --ttl 1h
    """
    ttl_ms = parse_millis(ttl, "--ttl")
    if pre_approved and role is not TokenRole.REGION:
        raise invalid(
            "--pre-approved", "applies only to region tokens; other roles need no approval."
        )
    if (max_uses != 1 or networks) and role is not TokenRole.NODE:
        raise invalid("--max-uses", "and --network apply only to node tokens.")
    if role is TokenRole.NODE:
        reject_options(ctx, "--project", "--location", why="for a node token")
        if region != region_of(ctx):
            reject_options(ctx, "--region", why="for a node token: --context selects the region")
        print_new_token(
            run(_create_node_token(ctx, max_uses, networks or [], ttl_ms, name)), output
        )
        return

    async def call() -> JoinToken:
        async with open_admin(ctx) as client:
            warnings = await unmatched_token(
                Client(client.connection), project=project, region=region
            )
            # A first token is how a script starts a project, so only a person is asked.
            confirm_warnings(warnings, "Create the token?", yes=not sys.stdin.isatty())
            return await client.create_token(
                role.purpose,
                read_only=role is TokenRole.BILLING_READER,
                manager=role is TokenRole.MANAGER,
                region=region,
                project=project,
                member=name,
                ttl_ms=ttl_ms,
                pre_approved=pre_approved,
                location=location,
            )

    print_new_token(run(call()), output)


async def _create_node_token(
    ctx: typer.Context, max_uses: int, networks: list[str], ttl_ms: int, node: str
) -> JoinToken:
    async with open_operator(ctx) as client:
        return await client.create_node_token(
            max_uses=max_uses, networks=networks, ttl_ms=ttl_ms, node=node
        )


@app.command("list")
def list_(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List the node tokens of the context's region.

    Example: intertie admin token list
    """
    items = fetch_all(open_operator(ctx), lambda client: client.list_node_tokens())
    TOKENS.print_list(items, output)


@app.command()
def revoke(
    ctx: typer.Context,
    token: Annotated[str, typer.Argument(metavar="ID", help="ID or full name of the node token.")],
    reason: AuditReason,
    output: Output = Format.TABLE,
) -> None:
    """Revoke a node token. Nodes that already joined with it are not affected.

    Example: intertie admin token revoke TOKEN_ID --reason "it was posted in a chat"
    """
    result = call_api(open_operator(ctx), lambda client: client.revoke_node_token(token, reason))
    TOKENS.print_one(result, output)
    if result.uses:
        print_notice(
            f"warning: the nodes that have joined with it stay ({result.uses}). For each in "
            "`intertie pool node list` that you do not know, run: "
            "intertie pool node revoke NODE --reason leaked"
        )


def print_new_token(token: JoinToken, output: Format) -> None:
    """Print a new token and the command that redeems it."""
    if token.warning:
        print_notice(f"warning: {token.warning}")
    match output:
        case Format.JSON | Format.YAML:
            print_structured(json_of(token), output)
        case Format.NAME:
            print_lines([token.token])
        case _:
            print_fields(
                [
                    ("TOKEN", token.token),
                    ("SUBJECT", token.subject or f"any node, up to {token.max_uses}"),
                    ("EXPIRES", format_time(token.expires_ms)),
                ]
            )
            print_notice(
                f"The token is shown only once. On the joining machine, run: {join_command(token)}"
            )
